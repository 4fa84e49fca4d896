"""Tests searching, sorting and paging in the web UI's lists."""

from strongroom.cluster.features.ui import listing
from tests.unit.cli.canned import Canned
from tests.unit.features.ui.browser import Browser
from tests.unit.features.ui.canned import SECRET, format_hour


def build_secret(name: str, hour: int = 1, **more: object) -> dict[str, object]:
    return {**SECRET, "name": name, "updated_at": format_hour(hour), **more}


def test_search_is_sent_to_manager_and_preserved_in_sort_and_page_links(
    page: Browser, manager: Canned
) -> None:
    found = {
        "found": 120,
        "attention": {"db": "rotation unfinished"},
        "secrets": [build_secret("db")],
    }
    manager.on("GET /v1/search", (200, found))
    text = page.get("/secrets?name=+d+&label=team=red,env&sort=-changed&from=50").text
    query = "contains=d&label=team%3Dred&label=env&sort=changed&reverse=true&skip=50"
    assert manager.get_only_request().path == f"/v1/search?{query}"
    assert "120 secrets found" in text
    assert "rotation unfinished</span>" in text
    search = "?name=d&amp;label=team%3Dred%2Cenv"
    assert f'aria-sort="descending"><a class="sort" href="{search}&amp;sort=changed"' in text
    assert f'href="{search}&amp;sort=-changed&amp;from=51">Next' in text
    assert page.get("/secrets?sort=size").status == 400


def test_short_list_is_filtered_and_sorted_by_the_page_itself() -> None:
    rows = [
        {"name": "a-Stripe", "hour": "2"},
        {"name": "b", "hour": "3"},
        {"name": "c-stripe", "hour": "1", "labels": {"team": "blue"}},
    ]
    searchable = listing.Searchable(
        "state", {"changed": lambda row: row["hour"]}, lambda row: "labels" in row
    )

    def list_names(**query: str) -> list[str]:
        return [row["name"] for row in searchable.select(rows, query).rows]

    assert list_names() == ["c-stripe", "a-Stripe", "b"]
    assert list_names(name="stripe", sort="name") == ["a-Stripe", "c-stripe"]
    assert list_names(label="team=blue") == list_names(attention="1") == ["c-stripe"]
    assert list_names(sort="-changed") == ["b", "a-Stripe", "c-stripe"]
