"""Tests searching, sorting and paging in the web UI's lists, also with older managers."""

import re

import pytest

from strongroom.cluster.features.ui import listing
from tests.unit.cli.canned import Canned, ReceivedRequest, Reply
from tests.unit.features.ui.browser import Browser
from tests.unit.features.ui.canned import SECRET, format_hour


def build_secret(name: str, hour: int = 1, **more: object) -> dict[str, object]:
    return {**SECRET, "name": name, "updated_at": format_hour(hour), **more}


def list_names(page: Browser, path: str) -> list[str]:
    return re.findall(r'<th scope="row"><a href="/\w+/(.*?)"', page.get(path).text)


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


def test_ui_searches_all_list_pages_itself_if_the_manager_is_too_old_to_search(
    page: Browser, manager: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    def serve_pages(request: ReceivedRequest) -> Reply:
        if "after=" not in request.path:
            return 200, {
                "secrets": [build_secret("a-Stripe", 2), build_secret("b", 3)],
                "next": "b",
            }
        stolen = build_secret("c-stripe", labels={"team": "blue"}, must_rotate="must be rotated")
        return 200, {"secrets": [stolen], "next": None}

    manager.on("GET /v1/secrets", serve_pages)
    assert list_names(page, "/secrets") == ["c-stripe", "a-Stripe", "b"]
    assert list_names(page, "/secrets?name=stripe&sort=name") == ["a-Stripe", "c-stripe"]
    assert list_names(page, "/secrets?label=team=blue") == list_names(page, "/secrets?attention=1")
    assert list_names(page, "/secrets?label=team=blue") == ["c-stripe"]
    assert list_names(page, "/secrets?sort=-changed") == ["b", "a-Stripe", "c-stripe"]
    assert "were searched" not in page.get("/secrets").text
    monkeypatch.setattr(listing, "OLD_PAGES", 1)
    assert "Only the first 2 secrets by name were searched" in page.get("/secrets?name=c").text
