"""Tests the reconstruction of which version of a secret was primary at which time."""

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


def build_secret(primaries, overlap_s=None, keep=50):
    """Return the record of a secret that was rotated or rolled back every 10 seconds.

    `primaries` lists the number of the version that was current in each of those periods.
    """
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


def sample_history(secret, rollouts=()):
    """Reconstruct the secret's history; return which version was current at 5 s, 15 s, 25 s and so
    on.
    """
    history = derive_history(secret, rollouts)
    assert history[-1].version == secret.primary.number
    moments = range(5, secret.updated_at, 10)
    return [[change.version for change in history if change.at <= at][-1] for at in moments]


def generate_sequences(length):
    sequences = [[1]]
    for _ in range(length - 1):
        sequences = [[*s, n] for s in sequences for n in range(1, max(s) + 2) if n != s[-1]]
        yield from sequences


@pytest.mark.parametrize("overlap_s", [None, 0, 13])
def test_history_never_shows_a_wrong_version_after_rotations_and_rollbacks(overlap_s):
    for sequence in generate_sequences(7):
        secret = build_secret(sequence, overlap_s)
        rollouts = [Change(10 * turn, number) for turn, number in enumerate(sequence)][1:]
        assert sample_history(secret, rollouts) == sequence
        for retained in ([], rollouts[-2:], rollouts[::2]):
            sampled = zip(sample_history(secret, retained), sequence, strict=True)
            assert all(version in {real, None} for version, real in sampled), sequence


def test_version_history_of_a_secret_shows_rotations_and_rollbacks_in_order():
    """For these sequences, the secret's own record is enough to reconstruct the history."""
    sequences = [1, 2, 3], [1, 2, 1], [1, 2, 1, 3, 4], [1, 2, 1, 3, 1, 4, 1], [1, 2, 3, 2, 1]
    for sequence, overlap_s in product(sequences, (None, 13)):
        assert sample_history(build_secret(sequence, overlap_s)) == sequence


def test_version_history_is_partly_unknown_after_repeated_switches_between_two_versions():
    assert sample_history(build_secret([1, 2, 1, 2])) == [1, None, None, 2]


@pytest.mark.parametrize("overlap_s", [None, 13])
@pytest.mark.parametrize(
    "sequence",
    [[*range(1, 150), 148, 150], [number for new in range(2, 90) for number in (1, new)]],
    ids=["rotations", "failures"],
)
def test_recent_version_history_survives_the_deletion_of_old_secret_versions(sequence, overlap_s):
    sampled = sample_history(build_secret(sequence, overlap_s, keep=2))
    assert all(version in {real, None} for version, real in zip(sampled, sequence, strict=True))
    assert sampled[1] is None
    assert sampled[-12:] == sequence[-12:]


def test_version_history_omits_a_secret_version_that_never_became_current():
    secret = build_secret([1, 2])
    staged = replace(secret.primary, number=3, state=VersionState.RETIRED, created_at=12)
    assert sample_history(replace(secret, versions=(*secret.versions, staged))) == [1, 2]


async def test_version_history_shows_when_each_secret_version_became_current(lab):
    """After a backup is restored, the period just before the restore is shown as unknown."""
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
