"""The earlier values that secrets keep by default never block a rotation, and stay bounded."""

from contextlib import suppress

import pytest

from strongroom.cluster.control.operations.projects import Projects
from strongroom.cluster.control.rules.secrets import spare_values
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.projects import ProjectDraft, ProjectLimits
from strongroom.cluster.protocol.api.secrets import Rollback, VersionTerms
from strongroom.cluster.protocol.errors import QuotaReached
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import DEPLOYER
from tests.unit.control.operations.rotating import read_value, run_placement

RED = {"team": "red"}
QUOTA = 100


@pytest.fixture(autouse=True)
async def project(lab):
    draft = ProjectDraft(name="reds", label=RED, max_bytes=QUOTA)
    await Projects(lab.requests).create(lab.context(), draft)


async def rotate(lab, name, sizes):
    for number, size in enumerate(sizes):
        await lab.secrets.rotate(lab.context(DEPLOYER), name, SecretBytes(bytes([number]) * size))
        await run_placement(lab)


def list_stored_sizes(lab):
    secrets = (stored.record for stored in lab.view.secrets.values())
    return [v.size for secret in secrets for v in secret.versions if not v.destroyed]


async def hoard(lab, keep=None, **labels):
    """Try to store many large values, by replacing them with tiny ones."""
    with suppress(QuotaReached):
        for name in "abc":
            terms = VersionTerms(keep=keep)
            await lab.secrets.create(lab.context(), name, RED | labels, SecretBytes(b"x"), terms)
            await rotate(lab, name, [45] * 10 + [1])


async def test_project_with_room_for_two_values_rotates_without_end_and_keeps_ten(lab):
    await lab.create_secret("db", b"x" * 50, **RED)
    await rotate(lab, "db", [50] * 12)
    assert list_stored_sizes(lab) == [50] * 11


@pytest.mark.threat("T-104")
@pytest.mark.parametrize("labels", [{}, {"read-once": "key"}])
@pytest.mark.parametrize("keep", [None, 50])
async def test_project_stores_at_most_eleven_times_its_quota(lab, keep, labels):
    await hoard(lab, keep, **labels)
    assert sum(list_stored_sizes(lab)) <= 11 * QUOTA


@pytest.mark.control(
    "T-104", without="cluster/control/rules/secrets/spare_values.py::_count_excess"
)
async def test_allowance_is_what_bounds_the_retired_values_of_a_project(lab, monkeypatch):
    await hoard(lab)
    assert sum(list_stored_sizes(lab)) <= 11 * QUOTA
    for stored in list(lab.view.secrets.values()):
        await lab.secrets.remove(lab.context(), stored.record.name)
    monkeypatch.setattr(spare_values, "_count_excess", lambda *_: 0)
    await hoard(lab)
    assert sum(list_stored_sizes(lab)) > 11 * QUOTA


async def test_full_allowance_refuses_no_rotation_that_fits_with_one_earlier_value(lab):
    await hoard(lab)
    await lab.create_secret("db", b"x" * 30, **RED)
    await rotate(lab, "db", [30] * 5)
    assert read_value(lab, 5) == b"\x03" * 30


async def test_full_allowance_destroys_no_value_of_an_encryption_key(lab):
    await hoard(lab)
    await lab.create_secret("db", b"x" * 15, **RED, **{"read-once": "key"})
    await rotate(lab, "db", [15] * 4)
    assert read_value(lab, 1) == b"x" * 15


async def set_quota(lab, max_bytes):
    await Projects(lab.requests).update(lab.context(), "reds", ProjectLimits(max_bytes=max_bytes))


async def test_values_that_other_secrets_have_hoarded_block_no_rotation_of_a_key(lab):
    await hoard(lab)
    await lab.create_secret("db", b"x" * 30, **RED, **{"read-once": "key"})
    await rotate(lab, "db", [30] * 10)
    assert read_value(lab, 1) == b"x" * 30


async def test_lowered_quota_blocks_no_rotation_and_costs_only_oversized_secrets_a_value(lab):
    await lab.create_secret("large", b"x" * 40, **RED)
    await rotate(lab, "large", [40] * 9 + [1, 1])
    await lab.create_secret("db", b"x" * 2, **RED)
    await rotate(lab, "db", [2] * 5)
    await set_quota(lab, 10)
    await run_placement(lab)
    await lab.secrets.rotate(lab.context(DEPLOYER), "db", SecretBytes(b"zz"))
    assert read_value(lab, 1) == b"xx"
    assert sum(list_stored_sizes(lab)) <= 11 * 10


async def test_quota_that_leaves_no_room_for_any_rotation_destroys_nothing(lab):
    await lab.create_secret("db", b"x" * 80, **RED)
    await rotate(lab, "db", [2] * 3)
    await set_quota(lab, 1)
    await run_placement(lab)
    assert read_value(lab, 1) == b"x" * 80


async def test_label_brings_no_retired_values_into_a_project_beyond_its_allowance(lab):
    await lab.create_secret("db", b"x" * 12 * QUOTA)
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"x"))
    await run_placement(lab)
    with pytest.raises(QuotaReached):
        await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=RED))


async def test_full_project_allows_a_rollback_and_a_new_keep(lab):
    await lab.create_secret("db", b"x" * 50, **RED)
    await rotate(lab, "db", [50] * 3)
    await lab.create_secret("filler", b"x" * 50, **RED)
    await lab.versions.rollback(lab.context(DEPLOYER), "db", Rollback(version=1))
    await lab.versions.update(lab.context(DEPLOYER), "db", VersionTerms(keep=3))
    assert lab.view.secret_by_name("db").record.primary.number == 1
