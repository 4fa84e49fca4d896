"""A value that an evicted node had is refused in a rotation, and marked in a new secret."""

from typing import Any

import msgspec
import pytest

from strongroom.cluster.control.operations import exposed_values
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.protocol.api.exposure import Eviction
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.secrets import Prune, Rollback
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import RotationSchedule
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER
from tests.unit.control.operations.deliveries import deliver
from tests.unit.dispatcher.lab import DispatchLab

NODE = "node-of-red"
STOLEN = b"stolen"
MARK = f"must be rotated: node {NODE} was evicted"


@pytest.fixture
async def lab(stores: StoreFixture) -> DispatchLab:
    """A cluster in which one node has received team blue's secret `db`."""
    lab = DispatchLab(stores, await stores.open("m1"))
    await lab.initialise()
    await lab.create_secret("db", STOLEN, team="blue")
    node_id = await lab.join(NODE)
    await lab.create_service("red", "db")
    await lab.run_rounds(lab.duty())
    await deliver(lab, node_id)
    return lab


async def evict(lab: DispatchLab) -> dict[str, Any]:
    return (await lab.evictions.evict(lab.context(), NODE, Eviction())).body


async def rotate(lab: DispatchLab, value: bytes, by: Principal = ADMIN) -> dict[str, Any]:
    return (await lab.secrets.rotate(lab.context(by), "db", SecretBytes(value))).body


async def assert_refused(lab: DispatchLab, value: bytes = STOLEN) -> None:
    before = lab.view.secret_by_name("db").record
    with pytest.raises(Conflict, match=NODE):
        await rotate(lab, value)
    assert lab.view.secret_by_name("db").record == before


async def create_secret(lab: DispatchLab, name: str, value: bytes, by: Principal) -> dict[str, Any]:
    labels = {"team": "red"}
    return (await lab.secrets.create(lab.context(by), name, labels, SecretBytes(value))).body


async def prune(lab: DispatchLab, keep: int = 0) -> object:
    """Destroy the old versions of the secret `db` except for the newest `keep`, and return the
    destroyed version numbers.
    """
    return (await lab.versions.prune(lab.context(), "db", Prune(keep=keep))).body["destroyed"]


def get_exposure_warning(lab: DispatchLab, name: str = "db") -> object:
    return lab.secrets.inspect(AUDITOR, name)["must_rotate"]


async def get_live_exposure(lab: DispatchLab) -> tuple[object, list[str]]:
    """Return what a thief would gain from the test's node, as a pair. The first item counts the
    secret versions that the node received and that are still valid. The second names the secrets
    that must be rotated if the node is evicted.
    """
    shown: dict[str, Any] = await lab.exposure.of_node(AUDITOR, NODE)
    assert sum(row["live"] for row in shown["receipts"]) == shown["live"]
    return shown["live"], [row["secret"] for row in shown["eviction"]]


@pytest.mark.threat("T-111")
@pytest.mark.parametrize("value", [STOLEN, STOLEN + b"\n", STOLEN + b"\r\n"])
async def test_secret_stays_flagged_as_compromised_if_a_rotation_reuses_the_leaked_value(
    lab: DispatchLab, value: bytes
) -> None:
    await evict(lab)
    for _ in range(2):
        await assert_refused(lab, value)
        assert get_exposure_warning(lab) == MARK
        assert await get_live_exposure(lab) == (1, ["db"])
    assert (await evict(lab))["must_rotate"] == 1


@pytest.mark.parametrize("value", [b"Stolen", STOLEN + b" ", b"\n" + STOLEN])
async def test_rotating_to_a_different_value_clears_the_warning_about_a_compromised_secret(
    lab: DispatchLab, value: bytes
) -> None:
    await evict(lab)
    assert "exposed_by" not in await rotate(lab, value)
    await prune(lab)
    assert get_exposure_warning(lab) == ""
    assert await get_live_exposure(lab) == (0, [])


async def test_leaked_value_is_still_recognised_after_the_store_encryption_key_is_rotated(
    lab: DispatchLab, stores: StoreFixture
) -> None:
    await evict(lab)
    await rotate(lab, b"fresh")
    assert await prune(lab) == [1]
    await lab.store.replace_keyring(lab.store.keyring.with_new_epoch(lab.entropy), ())
    other = DispatchLab(stores, await stores.open("m2"))
    await assert_refused(other)


async def test_reuse_of_a_value_that_an_early_release_marked_without_a_digest_is_detected(
    lab: DispatchLab,
):
    await rotate(lab, b"fresh")
    await rotate(lab, b"fresher")  # an open rollout needs the version before the primary
    secret = lab.view.secret_by_name("db").record
    stolen, *later = secret.versions
    marked = msgspec.structs.replace(stolen, exposed_at=lab.clock.now_s(), exposed_by=NODE)
    await lab.write(msgspec.structs.replace(secret, versions=(marked, *later)))
    assert not lab.view.exposed_values.values()
    assert await prune(lab) == [1]
    await assert_refused(lab)


async def test_secret_version_that_repeats_a_leaked_value_counts_as_compromised(
    lab: DispatchLab,
):
    """A new secret version may repeat a value that was stolen from a node. The thief then knows it,
    although that version never reached the node. So `node exposure` must count the version, and a
    rollback to it must give a warning.
    """
    await rotate(lab, STOLEN + b"\n")
    await prune(lab, keep=5)
    await lab.nodes.remove(lab.context(), NODE)
    assert get_exposure_warning(lab) == ""
    assert await get_live_exposure(lab) == (1, ["db"])
    assert (await evict(lab))["must_rotate"] == 1
    await rotate(lab, b"fresh")
    response = await lab.versions.rollback(lab.context(), "db", Rollback(version=2))
    assert response.body["exposed_by"] == NODE
    assert get_exposure_warning(lab) == MARK


async def test_new_secret_that_reuses_a_compromised_value_is_flagged_as_compromised(
    lab: DispatchLab,
):
    """Docker clients replace a secret by creating a new one instead of adding a version. If only
    new versions were checked, a stolen value could come back into use without a warning.
    """
    await evict(lab)
    await lab.services.remove(lab.context(), "red")
    await lab.run_rounds(lab.duty())
    await lab.secrets.remove(lab.context(), "db")
    for _ in range(5):
        assert (await create_secret(lab, "db", STOLEN, ADMIN))["must_rotate"] == MARK
        assert await get_live_exposure(lab) == (1, ["db"])
        await lab.secrets.remove(lab.context(), "db")
    assert len(lab.view.exposed_values.values()) == 2, "repetitions do not add up"


@pytest.mark.control(
    "T-111", without="cluster/control/operations/exposed_values.py::_may_set_value"
)
async def test_another_team_cannot_use_compromised_value_warnings_to_guess_a_secret(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await evict(lab)
    with pytest.raises(PermissionDenied):
        await rotate(lab, STOLEN, DEPLOYER)
    assert "exposed_by" not in await create_secret(lab, "guess", STOLEN, DEPLOYER)
    await evict(lab)
    assert get_exposure_warning(lab, "guess") == ""
    monkeypatch.setattr(exposed_values, "_may_set_value", lambda *_: True)
    assert (await create_secret(lab, "second-guess", STOLEN, DEPLOYER))["exposed_by"] == NODE


@pytest.mark.threat("T-111")
async def test_deployer_is_warned_of_reusing_a_leaked_value_unless_a_rotation_hook_manages_it(
    lab: DispatchLab,
):
    await evict(lab)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"team": "red"}))
    assert (await create_secret(lab, "copy", STOLEN, DEPLOYER))["exposed_by"] == NODE
    await lab.secrets.remove(lab.context(), "copy")
    (stored,) = lab.view.secrets.values()
    schedule = RotationSchedule(0.0, "password", hook="party")
    await lab.write(msgspec.structs.replace(stored.record, schedule=schedule))
    assert "exposed_by" not in await create_secret(lab, "guess", STOLEN, DEPLOYER)


async def test_node_eviction_records_all_leaked_values_even_if_they_exceed_one_transaction(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exposed_values, "RECORDS_PER_WRITE", 2)
    (node,) = lab.view.nodes.values()
    names = [f"s{number}" for number in range(4)]
    for name in names:
        await lab.create_secret(name, name.encode())
    await lab.create_service("more", *names, uid=23_002, gid=23_002)
    await lab.run_rounds(lab.duty())
    for number in range(3):
        await rotate(lab, b"%d" % number)
        await deliver(lab, node.record.id)
    await evict(lab)
    assert len(lab.view.exposed_values.values()) == 8


async def test_rotation_succeeds_even_if_the_records_of_leaked_values_are_damaged(lab: DispatchLab):
    await evict(lab)
    lab.view.table(Kind.EXPOSED_VALUE).poison("damaged")
    await assert_refused(lab)
    assert "exposed_by" not in await rotate(lab, b"fresh")
