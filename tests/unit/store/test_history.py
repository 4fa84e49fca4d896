"""Tests detecting a rollback by comparing a record with its previously seen versions."""

import pytest

from strongroom.cluster.store import history
from strongroom.cluster.store.history import History
from strongroom.cluster.store.records.kinds import Kind

KEY = b"k"
RETURNING = {kind for kind in Kind if kind.reuses_ids}
LASTING = sorted(set(Kind) - RETURNING)


def build_history(kind: Kind, *states: tuple[int, bytes]) -> History:
    """Return a `History`, the store's replay detector, that has seen these states of one record.

    Each state is a pair of the record's write count and its ciphertext.
    """
    seen = History()
    for generation, sealed in states:
        assert seen.admit(kind, KEY, generation, sealed) is None
    return seen


@pytest.mark.parametrize("kind", Kind)
def test_rollback_detection_accepts_a_record_whose_version_number_increased(kind: Kind) -> None:
    assert build_history(kind, (1, b"a"), (2, b"b")).admit(kind, KEY, 3, b"c") is None


@pytest.mark.parametrize("kind", Kind)
def test_seeing_the_same_record_version_twice_is_not_a_rollback(kind: Kind) -> None:
    assert build_history(kind, (1, b"a"), (2, b"b")).admit(kind, KEY, 2, b"b") is None


@pytest.mark.parametrize("kind", Kind)
def test_record_with_a_lower_generation_number_is_reported_as_a_rollback(kind: Kind) -> None:
    assert (
        build_history(kind, (1, b"a"), (2, b"b")).admit(kind, KEY, 1, b"a")
        == "a generation went back"
    )


@pytest.mark.parametrize("kind", Kind)
def test_rollback_detection_rejects_changed_content_with_an_unchanged_version_number(kind: Kind):
    assert build_history(kind, (1, b"a")).admit(kind, KEY, 1, b"b") is not None


def test_rejecting_an_outdated_record_version_leaves_the_current_version_valid() -> None:
    seen = build_history(Kind.NODE, (5, b"a"))
    assert seen.admit(Kind.NODE, KEY, 4, b"b") is not None
    assert seen.admit(Kind.NODE, KEY, 5, b"a") is None


@pytest.mark.parametrize("kind", LASTING)
def test_removed_record_with_a_single_use_id_cannot_reappear(kind: Kind) -> None:
    seen = build_history(kind, (1, b"a"))
    seen.remove(KEY)
    assert seen.admit(kind, KEY, 99, b"b") == "a removed record came back"


@pytest.mark.parametrize("kind", sorted(RETURNING))
def test_deleted_record_with_a_reusable_id_can_be_recreated_with_a_higher_version_number(
    kind: Kind,
):
    seen = build_history(kind, (1, b"a"), (7, b"b"))
    seen.remove(KEY)
    assert seen.floor(KEY) == 7
    assert seen.admit(kind, KEY, 8, b"c") is None


@pytest.mark.parametrize("replayed", [(1, b"a"), (7, b"b")])
@pytest.mark.parametrize("kind", sorted(RETURNING))
def test_replay_of_a_removed_record_is_rejected(kind: Kind, replayed: tuple[int, bytes]) -> None:
    seen = build_history(kind, (1, b"a"), (7, b"b"))
    seen.remove(KEY)
    assert seen.admit(kind, KEY, *replayed) == "a removed record was replayed"


def test_record_recreated_by_a_lagging_manager_is_not_mistaken_for_a_rollback() -> None:
    # The manager saw revision 100, and missed generations 101 to 104 and the removal.
    seen = build_history(Kind.NAME, (101, b"a"), (104, b"b"))
    seen.remove(KEY)
    assert seen.admit(Kind.NAME, KEY, 101, b"c") is None
    # A state of the removed record is still a replay, although its generation is higher.
    assert seen.admit(Kind.NAME, KEY, 104, b"b") is not None


def test_recreated_record_is_accepted_only_if_its_type_allows_reusing_ids() -> None:
    assert (
        build_history(Kind.NODE, (1, b"a")).admit(Kind.NODE, KEY, 2, b"b", recreated=True)
        is not None
    )
    assert (
        build_history(Kind.NAME, (1, b"a")).admit(Kind.NAME, KEY, 2, b"b", recreated=True) is None
    )


def test_frequently_changed_record_cannot_be_recreated_with_an_old_version_number() -> None:
    """The record had more versions than rollback detection can remember individually."""
    states = [(number, b"%d" % number) for number in range(100, 100 + history.MAX_SEALS)]
    seen = build_history(Kind.NAME, *states)
    seen.remove(KEY)
    assert seen.admit(Kind.NAME, KEY, 100, b"new") is not None


def test_rollback_detection_remembers_only_a_limited_number_of_deleted_records(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(history, "MAX_REMOVED", 2)
    seen = History()
    for key in (b"1", b"2", b"3"):
        seen.admit(Kind.NAME, key, 5, key)
        seen.remove(key)
    assert [seen.floor(key) for key in (b"1", b"2", b"3")] == [0, 5, 5]
