"""The derived history of a secret against the changes that were really made."""

from itertools import product

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.features.ui.manager.primary_history import (
    Change,
    HistoryReader,
    derive_history,
)
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.store.records.secrets import SecretRecord, VersionState
from tests.unit.control.lab import AUDITOR
from tests.unit.control.operations.deliveries import lab
from tests.unit.features.ui.manager.views import mark_restored

__all__ = ["lab"]  # a fixture


def play(primaries, overlap_s=None, keep=50):
    """Return a secret that had these primary versions, each for 10 seconds."""
    first = versions.first_version(1, 0, "ada")
    secret = SecretRecord(
        id="s", name="db", versions=(first,), created_at=0, updated_at=0, next_number=2, keep=keep
    )
    for turn, number in enumerate(primaries[1:], 1):
        if number == secret.next_number:
            secret = versions.rotated(secret, 1, 10 * turn, "ada", overlap_s=overlap_s)
        else:
            secret = versions.made_primary(secret, number, 10 * turn, overlap_s=0, taken_back=True)
        secret = versions.retire_due(secret, 10 * turn, ()).record
    return replace(secret, updated_at=10 * len(primaries))  # a label was changed later


def derived(secret, rollouts=()):
    """Return the version that the history has in the middle of each 10 seconds."""
    history = derive_history(secret, rollouts)
    assert history[-1].version == secret.primary.number
    moments = range(5, secret.updated_at, 10)
    return [[change.version for change in history if change.at <= at][-1] for at in moments]


def all_stories(length):
    stories = [[1]]
    for _ in range(length - 1):
        stories = [[*s, n] for s in stories for n in range(1, max(s) + 2) if n != s[-1]]
        yield from stories


@pytest.mark.parametrize("overlap_s", [None, 0, 13])
def test_no_sequence_of_rotations_and_rollbacks_is_told_wrongly(overlap_s):
    for story in all_stories(7):
        secret = play(story, overlap_s)
        rollouts = [Change(10 * turn, number) for turn, number in enumerate(story)][1:]
        assert derived(secret, rollouts) == story
        for retained in ([], rollouts[-2:], rollouts[::2]):
            told = zip(derived(secret, retained), story, strict=True)
            assert all(version in {real, None} for version, real in told), story


def test_usual_rollbacks_are_known_without_their_rollouts():
    stories = [1, 2, 3], [1, 2, 1], [1, 2, 1, 3, 4], [1, 2, 1, 3, 1, 4, 1], [1, 2, 3, 2, 1]
    for story, overlap_s in product(stories, (None, 13)):
        assert derived(play(story, overlap_s)) == story


def test_an_overwritten_time_is_not_known():
    assert derived(play([1, 2, 1, 2])) == [1, None, None, 2]


@pytest.mark.parametrize("overlap_s", [None, 13])
@pytest.mark.parametrize(
    "story",
    [[*range(1, 150), 148, 150], [number for new in range(2, 90) for number in (1, new)]],
    ids=["rotations", "failures"],
)
def test_forgotten_versions_leave_the_newest_periods_known(story, overlap_s):
    told = derived(play(story, overlap_s, keep=2))
    assert all(version in {real, None} for version, real in zip(told, story, strict=True))
    assert told[1] is None
    assert told[-12:] == story[-12:]


def test_a_version_that_was_only_staged_has_no_period():
    secret = play([1, 2])
    staged = replace(secret.primary, number=3, state=VersionState.RETIRED, created_at=12)
    assert derived(replace(secret, versions=(*secret.versions, staged))) == [1, 2]


async def test_rollbacks_have_their_times_and_a_restore_leaves_a_gap(lab):
    await lab.create_secret("db")
    expected = [{"since": iso_time(lab.clock.now_s()), "version": 1}]
    for turn, number in enumerate((2, 1, 2, 1)):
        lab.clock.advance(60)
        if turn == 0:
            await lab.rotate("db", b"second")
        else:
            await lab.versions.rollback(lab.context(), "db", body=Rollback(version=number))
        expected.append({"since": iso_time(lab.clock.now_s()), "version": number})
    reader = HistoryReader(lab.requests)
    assert reader.read(AUDITOR, "db") == {"periods": expected, "restored_at": None}
    at = await mark_restored(lab)
    expected += [{**expected[-1], "version": None}, {"since": at, "version": 1}]
    assert reader.read(AUDITOR, "db") == {"periods": expected, "restored_at": at}
