"""A value that an evicted node had keeps its mark, however it is stored again."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from strongroom.cluster.control.operations import exposed_values
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.protocol.api.exposure import Eviction
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.secrets import Prune, Rollback
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import FORMAT_2, FORMAT_3
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import RotationSchedule
from tests.harness.components.stores import StoreLab, sqlite_lab
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER
from tests.unit.control.operations.deliveries import deliver
from tests.unit.dispatcher.lab import DispatchLab

NODE = "node-of-red"
STOLEN = b"stolen"
MARK = f"must be rotated: node {NODE} was evicted"
both_formats = pytest.mark.parametrize("stores", [FORMAT_2, FORMAT_3], indirect=True)
format_2 = pytest.mark.parametrize("stores", [FORMAT_2], indirect=True)


@pytest.fixture
async def stores(
    request: pytest.FixtureRequest, tmp_path: Path, seed: int
) -> AsyncIterator[StoreLab]:
    async with sqlite_lab(tmp_path, seed, getattr(request, "param", FORMAT_3)) as lab:
        yield lab


@pytest.fixture
async def lab(stores: StoreLab) -> DispatchLab:
    """A node that has the secret `db` of team blue."""
    lab = DispatchLab(stores, await stores.open("m1"))
    await lab.initialise()
    await lab.secret("db", STOLEN, team="blue")
    node_id = await lab.join(NODE)
    await lab.service("red", "db")
    await lab.settle(lab.duty())
    await deliver(lab, node_id)
    return lab


async def evict(lab: DispatchLab, *, rotate: bool = True) -> dict[str, Any]:
    return (await lab.evictions.evict(lab.context(), NODE, Eviction(rotate=rotate))).body


async def rotate(lab: DispatchLab, value: bytes, by: Principal = ADMIN) -> dict[str, Any]:
    return (await lab.secrets.rotate(lab.context(by), "db", SecretBytes(value))).body


async def create(lab: DispatchLab, name: str, value: bytes, by: Principal) -> dict[str, Any]:
    labels = {"team": "red"}
    return (await lab.secrets.create(lab.context(by), name, labels, SecretBytes(value))).body


async def prune(lab: DispatchLab, keep: int = 0) -> object:
    """Retire what is not primary, and return the destroyed versions."""
    return (await lab.versions.prune(lab.context(), "db", Prune(keep=keep))).body["destroyed"]


def mark(lab: DispatchLab, name: str = "db") -> object:
    return lab.secrets.inspect(AUDITOR, name)["must_rotate"]


def in_use(lab: DispatchLab) -> tuple[object, list[str]]:
    """Return the count of `node exposure`, and the secrets that it says to rotate."""
    shown: dict[str, Any] = lab.exposure.of_node(AUDITOR, NODE)
    assert sum(row["live"] for row in shown["receipts"]) == shown["live"]
    return shown["live"], [row["secret"] for row in shown["eviction"]]


@both_formats
@pytest.mark.threat("T-111")
@pytest.mark.parametrize("value", [STOLEN, STOLEN + b"\n", STOLEN + b"\r\n"])
async def test_the_same_value_keeps_the_mark_and_says_so(lab: DispatchLab, value: bytes) -> None:
    await evict(lab)
    for _ in range(2):
        answer = await rotate(lab, value)
        assert answer["exposed_by"] == NODE
        assert answer["must_rotate"] == MARK
        assert await prune(lab)
        assert mark(lab) == MARK
        assert in_use(lab) == (1, ["db"])
    assert (await evict(lab))["must_rotate"] == 1


@both_formats
@pytest.mark.parametrize("value", [b"Stolen", STOLEN + b" ", b"\n" + STOLEN])
async def test_another_value_ends_the_mark(lab: DispatchLab, value: bytes) -> None:
    await evict(lab)
    await rotate(lab, STOLEN)
    assert "exposed_by" not in await rotate(lab, value)
    await prune(lab)
    assert mark(lab) == ""
    assert in_use(lab) == (0, [])


async def test_a_destroyed_value_is_recognised_by_another_manager_after_a_new_key(
    lab: DispatchLab, stores: StoreLab
) -> None:
    await evict(lab)
    await rotate(lab, b"fresh")
    assert await prune(lab) == [1]
    await lab.store.replace_keyring(lab.store.keyring.with_new_epoch(lab.entropy), ())
    other = DispatchLab(stores, await stores.open("m2"))
    assert (await rotate(other, STOLEN))["must_rotate"] == MARK
    assert in_use(other) == (1, ["db"])


@format_2
async def test_a_mark_from_before_the_upgrade_gets_its_digest_before_a_prune(
    lab: DispatchLab,
) -> None:
    await evict(lab)
    await rotate(lab, b"fresh")
    assert not lab.view.exposed_values.values()
    await lab.store.replace_keyring(replace(lab.store.keyring, format=FORMAT_3), ())
    assert await prune(lab) == [1]
    assert (await rotate(lab, STOLEN))["must_rotate"] == MARK


@both_formats
async def test_an_equal_version_that_the_node_never_got_is_marked_too(lab: DispatchLab) -> None:
    """Also without a mark, `node exposure` counts it. A rollback to it says so."""
    await rotate(lab, STOLEN + b"\n")
    await prune(lab, keep=5)
    await evict(lab, rotate=False)
    assert mark(lab) == ""
    assert in_use(lab) == (1, ["db"])
    assert (await evict(lab))["must_rotate"] == 1
    await rotate(lab, b"fresh")
    answer = await lab.versions.rollback(lab.context(), "db", Rollback(version=2))
    assert answer.body["exposed_by"] == NODE
    assert mark(lab) == MARK


async def test_a_new_secret_with_the_value_is_marked_also_after_the_removal(
    lab: DispatchLab,
) -> None:
    """As Docker's clients rotate: they create another secret."""
    await evict(lab)
    await lab.services.remove(lab.context(), "red")
    await lab.settle(lab.duty())
    await lab.secrets.remove(lab.context(), "db")
    for _ in range(5):
        assert (await create(lab, "db", STOLEN, ADMIN))["must_rotate"] == MARK
        assert in_use(lab) == (1, ["db"])
        await lab.secrets.remove(lab.context(), "db")
    assert len(lab.view.exposed_values.values()) == 2, "repetitions do not add up"


@pytest.mark.control(
    "T-111", without="cluster/control/operations/exposed_values.py::_may_set_value"
)
async def test_another_team_cannot_test_a_guess(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await evict(lab)
    with pytest.raises(PermissionDenied):
        await rotate(lab, STOLEN, DEPLOYER)
    assert "exposed_by" not in await create(lab, "guess", STOLEN, DEPLOYER)
    await evict(lab)
    assert mark(lab, "guess") == ""
    monkeypatch.setattr(exposed_values, "_may_set_value", lambda *_: True)
    assert (await create(lab, "second-guess", STOLEN, DEPLOYER))["exposed_by"] == NODE


@pytest.mark.threat("T-111")
async def test_a_deployer_compares_with_their_own_secrets_unless_a_hook_sets_them(
    lab: DispatchLab,
) -> None:
    await evict(lab)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"team": "red"}))
    assert (await create(lab, "copy", STOLEN, DEPLOYER))["exposed_by"] == NODE
    await lab.secrets.remove(lab.context(), "copy")
    (stored,) = lab.view.secrets.values()
    schedule = RotationSchedule(0.0, "password", hook="party")
    await lab.write(msgspec.structs.replace(stored.record, schedule=schedule))
    assert "exposed_by" not in await create(lab, "guess", STOLEN, DEPLOYER)


async def test_more_values_than_fit_into_one_write_are_recorded(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exposed_values, "RECORDS_PER_WRITE", 2)
    (node,) = lab.view.nodes.values()
    names = [f"s{number}" for number in range(4)]
    for name in names:
        await lab.secret(name, name.encode())
    await lab.service("more", *names, uid=23_002, gid=23_002)
    await lab.settle(lab.duty())
    for number in range(3):
        await rotate(lab, b"%d" % number)
        await deliver(lab, node.record.id)
    await evict(lab)
    assert len(lab.view.exposed_values.values()) == 8


async def test_damaged_digests_stop_no_rotation(lab: DispatchLab) -> None:
    await evict(lab)
    lab.view.table(Kind.EXPOSED_VALUE).poison("damaged")
    assert (await rotate(lab, STOLEN))["must_rotate"] == MARK
    assert "exposed_by" not in await rotate(lab, b"fresh")
