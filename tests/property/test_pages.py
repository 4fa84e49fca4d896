"""Paginated lists return every visible entry once, for any filter and any caller."""

from collections.abc import Sequence
from functools import partial

from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.control.pages import MAX_LIMIT, WHOLE, Page, Paging, page_of
from strongroom.cluster.control.policy import Principal, Role, in_reach, scopes_of
from strongroom.cluster.control.rules.secrets.versions import first_version
from strongroom.cluster.protocol.labels import carries
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import Level
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import Stored, View

NAMES = st.from_regex(r"[abAB0](?:[ab._-]{0,3}[abAB0])?", fullmatch=True)
LABELS = st.dictionaries(st.sampled_from(["team", "env"]), st.sampled_from("xy"))
FILTERS = st.lists(st.sampled_from(["team", "team=x", "env=y"]), max_size=2)
GRANTS = st.dictionaries(
    st.tuples(st.sampled_from(["team", "env"]), st.sampled_from("xy")), st.sampled_from(Level)
)
READERS = st.builds(
    lambda role, labels, grants: Principal(None, "reader", role, labels, grants),
    st.sampled_from([Role.ADMIN, Role.DEPLOYER, Role.MEMBER]),
    LABELS,
    GRANTS,
)
SECRETS = st.dictionaries(NAMES, LABELS, max_size=30)


def build_secret(name: str, labels: dict[str, str]) -> SecretRecord:
    return SecretRecord(
        id=f"id of {name}", name=name, labels=labels, versions=(first_version(1, 0.0, "test"),),
        next_number=2, created_at=0.0, updated_at=0.0,
    )  # fmt: skip


def build_view(secrets: dict[str, dict[str, str]]) -> View:
    view = View(str.encode)
    for name, labels in secrets.items():
        view.put(Stored(build_secret(name, labels), 1, 1))
    return view


def build_entry(stored: Stored[SecretRecord]) -> dict[str, object]:
    return {"name": stored.record.name}


def list_page(
    view: View, reader: Principal, filters: Sequence[str], prefix: str, paging: Paging
) -> Page:
    def is_visible(record: SecretRecord) -> bool:
        return in_reach(reader, record.labels) and carries(record.labels, filters)

    return page_of(view.secrets, paging, prefix, is_visible, build_entry, scopes_of(reader))


def get_names(page: Page) -> list[str]:
    return [str(entry["name"]) for entry in page.entries]


@given(SECRETS, READERS, FILTERS, st.sampled_from(["", "a", "A", "a."]), st.integers(1, 8))
def test_concatenated_pages_of_a_secret_list_equal_the_unpaginated_list(
    secrets: dict[str, dict[str, str]],
    reader: Principal,
    filters: list[str],
    prefix: str,
    limit: int,
) -> None:
    fetch_page = partial(list_page, build_view(secrets), reader, filters, prefix)
    whole = get_names(fetch_page(WHOLE))
    expected = [
        name for name, labels in sorted(secrets.items())
        if in_reach(reader, labels) and carries(labels, filters) and name.startswith(prefix)
    ]  # fmt: skip
    assert whole == expected
    found: list[str] = []
    after: str | None = ""
    while after is not None:
        page = fetch_page(Paging(limit, after))
        assert len(page.entries) == limit or page.next is None
        found += get_names(page)
        assert page.next in {None, found[-1] if found else None}
        after = page.next
    assert found == whole
    assert get_names(fetch_page(Paging(MAX_LIMIT))) == whole


@given(SECRETS, READERS, NAMES, st.integers(1, 8))
def test_pagination_cursor_does_not_reveal_secrets_that_the_caller_may_not_see(
    secrets: dict[str, dict[str, str]], reader: Principal, after: str, limit: int
) -> None:
    without = {name: labels for name, labels in secrets.items() if name != after}
    hidden = {**without, after: {"hidden": "yes"}}
    pages = [
        list_page(build_view(known), reader, ["team"], "", Paging(limit, after))
        for known in (without, hidden)
    ]
    assert pages[0] == pages[1]
    assert all(name > after for name in get_names(pages[0]))


CHANGES = st.lists(st.tuples(NAMES, st.booleans()), max_size=20)


@given(SECRETS, CHANGES, st.integers(1, 5))
def test_pagination_lists_each_unchanged_secret_once_while_other_secrets_change(
    secrets: dict[str, dict[str, str]], changes: list[tuple[str, bool]], limit: int
) -> None:
    view = build_view(secrets)
    fetch_page = partial(list_page, view, Principal(None, "reader", Role.ADMIN), (), "")
    stays = set(secrets) - {name for name, _ in changes}
    found: list[str] = []
    after: str | None = ""
    while after is not None:
        page = fetch_page(Paging(limit, after))
        found += get_names(page)
        after = page.next
        for name, comes in (changes.pop() for _ in range(min(len(changes), 2))):
            if comes:
                view.put(Stored(build_secret(name, {}), 1, 1))
            else:
                view.drop(Kind.SECRET, f"id of {name}")
    assert found == sorted(set(found))
    assert stays <= set(found)
