"""Tests the pagination of lists, and the size limits of a page."""

from typing import Any

import pytest

from strongroom.cluster.control.pages import (
    MAX_LIMIT,
    PAGE_BYTES,
    WHOLE,
    WHOLE_BYTES,
    WHOLE_ENTRIES,
    Paging,
    page_of,
)
from strongroom.cluster.protocol.errors import InvalidName, InvalidRequest
from strongroom.cluster.protocol.https_client import RESPONSE_LIMIT
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.records.secrets import SecretRecord, SecretVersion, VersionState
from strongroom.cluster.store.view import Stored, View
from tests.unit.control.lab import AUDITOR, DEPLOYER, ControlLab

ENTRY: dict[str, object] = {"text": "x" * 1_000_000}


def build_view_with_nodes(count: int) -> View:
    view = View(str.encode)
    for number in range(count):
        record = NodeRecord(id=f"n{number}", name=f"n{number:05}", created_at=0.0)
        view.put(Stored(record, 1, 1))
    return view


def build_small_entry(stored: Stored[NodeRecord]) -> dict[str, object]:
    return {"name": stored.record.name}


def build_large_entry(stored: Stored[NodeRecord]) -> dict[str, object]:
    return {"name": stored.record.name, **ENTRY}


def accept_all(_node: NodeRecord) -> bool:
    return True


@pytest.mark.parametrize("limit", [0, -1, MAX_LIMIT + 1, 10**15])
def test_page_limit_must_be_between_1_and_1000(limit: int) -> None:
    with pytest.raises(InvalidRequest, match="1 to 1,000"):
        Paging(limit).check()
    Paging(MAX_LIMIT, "a").check()


def test_page_cursor_needs_a_limit_and_must_be_a_valid_name() -> None:
    with pytest.raises(InvalidRequest, match="`limit`"):
        Paging(None, "a").check()
    for wrong in ("a" * 65, ".a", "a/b", "\0", "a\n"):
        with pytest.raises(InvalidName):
            Paging(1, wrong).check()


def test_unpaged_list_that_is_too_long_is_refused_not_truncated() -> None:
    view = build_view_with_nodes(WHOLE_ENTRIES)
    whole = page_of(view.nodes, WHOLE, "", accept_all, build_small_entry)
    assert len(whole.entries) == WHOLE_ENTRIES
    assert whole.continuation() == {}
    view.put(Stored(NodeRecord(id="more", name="more", created_at=0.0), 1, 1))
    with pytest.raises(InvalidRequest, match="pages"):
        page_of(view.nodes, WHOLE, "", accept_all, build_small_entry)
    # Entries that are hidden from the reader do not count toward the limit.
    assert (
        page_of(view.nodes, WHOLE, "", lambda node: node.id != "more", build_small_entry) == whole
    )


def test_list_response_stays_below_the_size_limit_of_the_client() -> None:
    """A client rejects responses above a fixed size. If list entries are large, the manager
    therefore returns fewer per page than requested. A request for the whole list at once fails with
    advice to use pages.
    """
    view = build_view_with_nodes(20)
    with pytest.raises(InvalidRequest, match="pages"):
        page_of(view.nodes, WHOLE, "", accept_all, build_large_entry)
    assert (
        len(
            page_of(
                view.nodes, WHOLE, "n0000", lambda n: n.name < "n00007", build_large_entry
            ).entries
        )
        == 7
    )
    first = page_of(view.nodes, Paging(10), "", accept_all, build_large_entry)
    assert [entry["name"] for entry in first.entries] == [f"n0000{n}" for n in range(4)]
    assert first.next == "n00003"
    assert PAGE_BYTES < WHOLE_BYTES < RESPONSE_LIMIT


def test_oversized_entry_gets_a_page_of_its_own() -> None:
    view = build_view_with_nodes(2)
    seen = []
    paging: Paging | None = Paging(5)
    while paging is not None:
        page = page_of(
            view.nodes,
            paging,
            "",
            accept_all,
            lambda stored: {**build_small_entry(stored), "text": "x" * PAGE_BYTES},
        )
        seen += [entry["name"] for entry in page.entries]
        paging = Paging(5, page.next) if page.next is not None else None
    assert seen == ["n00000", "n00001"]


async def test_node_list_pages_omit_removed_nodes(lab: ControlLab) -> None:
    for name in ("n1", "n2", "n3"):
        await lab.join(name)
    await lab.nodes.remove(lab.context(), "n2")
    await lab.join("n2")
    await lab.nodes.remove(lab.context(), "n3")
    first = lab.nodes.list(AUDITOR, limit=1)
    assert [node["name"] for node in first["nodes"]] == ["n1"]
    assert first["next"] == "n1"
    last = lab.nodes.list(AUDITOR, limit=1, after="n1")
    assert [node["name"] for node in last["nodes"]] == ["n2"]
    assert last["next"] is None


class CountedLabels(dict[str, str]):
    """A dictionary of labels that counts its lookups."""

    looks = 0

    def get(self, key: str, default: Any = None) -> Any:
        CountedLabels.looks += 1
        return super().get(key, default)


@pytest.mark.threat("T-67")
async def test_deployers_secret_list_does_not_scan_other_teams_secrets(lab: ControlLab) -> None:
    """Otherwise a team with very many secrets would slow down the lists of all other teams."""
    for number in range(200):
        labels = CountedLabels(team="blue") if number else CountedLabels(team="red")
        secret = SecretRecord(
            id=f"s{number}", name=f"s{number:03}", labels=labels, next_number=2,
            versions=(SecretVersion(VersionNumber(1), VersionState.PRIMARY, 1, 0.0, "test"),),
            created_at=0.0, updated_at=0.0,
        )  # fmt: skip
        lab.view.put(Stored(secret, 1, 1))
    assert [row["name"] for row in lab.secrets.list(DEPLOYER).entries] == ["s000"]
    CountedLabels.looks = 0
    for paging in (Paging(), Paging(limit=10)):
        assert [row["name"] for row in lab.secrets.list(DEPLOYER, paging).entries] == ["s000"]
    assert CountedLabels.looks < 10
