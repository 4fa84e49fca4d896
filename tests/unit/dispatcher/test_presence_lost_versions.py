"""After a restore, operators see of which secrets a node has versions that the store lacks."""

import msgspec
import pytest

from strongroom.cluster.backup.lost import LostVersions, findings
from strongroom.cluster.dispatcher import presence
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.ids import NodeId
from tests.unit.control.duties.test_rotations_urgent import in_overlap
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER
from tests.unit.control.operations.test_nodes_evict_rotate import FakeRotations, schedule
from tests.unit.control.rotation_lab import RotationLab
from tests.unit.dispatcher.lab import DispatchLab, hello_of

OLD = wire.RevisionPair(0, "old", 7)
"""A revision of the lost store."""
GONE = "a" * 26


async def report(lab: DispatchLab, node_id: NodeId, *held: wire.VersionKey, **names: str) -> None:
    """Connect as an agent that has these versions and followed the lost store."""
    keys = NodeKeys.generate(node_id).public_keys()
    hello = hello_of(*held, highest=OLD, envelope_keys=keys)
    hello = msgspec.structs.replace(hello, renders=True, names=names)
    async with lab.talk(node_id, hello=hello) as talk:
        await talk.link.next(wire.Snapshot)


def recorded(lab: DispatchLab, node_id: NodeId) -> list[tuple[str, int]]:
    stored = lab.view.node_statuses.get(node_id)
    assert stored is not None
    return [(lost.name, lost.version) for lost in stored.record.lost]


@pytest.mark.threat("T-97")
async def test_what_has_a_schedule_rotates_and_the_rest_is_named(lab: DispatchLab) -> None:
    node_id = await lab.running("db", "api", "same")
    await schedule(lab, "db")
    held = {
        "db": lab.key_of("db", 2),
        "api": lab.key_of("api", 3),
        "same": lab.key_of("same"),
        "late": wire.VersionKey(GONE, 1),
    }
    names = {key.secret_id: name for name, key in held.items()}
    await report(lab, node_id, *held.values(), **names)
    assert recorded(lab, node_id) == [("db", 2), ("api", 3), ("late", 1)]
    (finding,) = findings(lab.view, AUDITOR)
    assert "api 3 on node-of-red; db 2 on node-of-red; late 1 on node-of-red; see" in finding
    assert list(findings(lab.view, DEPLOYER)) == [], "it names secrets of others"

    lost = LostVersions(lab.requests, FakeRotations(lab))
    assert [row["outcome"] for row in lost.list(ADMIN)][:2] == ["must be rotated"] * 2
    with pytest.raises(PermissionDenied):
        await lost.rotate(lab.context(AUDITOR))
    rows = (await lost.rotate(lab.context())).body["lost"]
    assert isinstance(rows, list)
    assert {row["secret"]: row["outcome"] for row in rows} == {
        "api": "must be rotated", "db": "rotating", "late": "not in this store",
    }  # fmt: skip


async def test_rotation_settles_a_report_that_another_session_keeps(lab: DispatchLab) -> None:
    """The agent reports once: then it follows the new store."""
    node_id = await lab.running("db")
    await report(lab, node_id, lab.key_of("db", 2), **{lab.key_of("db").secret_id: "db"})
    async with lab.talk(node_id) as talk:
        await talk.link.next(wire.Snapshot)
    lost = LostVersions(lab.requests, FakeRotations(lab))
    assert [row["versions"] for row in lost.list(ADMIN)] == [[2]]
    await lab.rotate("db", b"2")
    assert [row["versions"] for row in lost.list(ADMIN)] == [[2]], "it may be another version 2"
    await lab.rotate("db", b"3")
    assert lost.list(ADMIN) == []


async def test_agent_of_this_store_lost_nothing(lab: DispatchLab) -> None:
    node_id = await lab.running("db")
    async with lab.talk(node_id, lab.key_of("db", 2)) as talk:
        await talk.link.next(wire.Snapshot)
    assert recorded(lab, node_id) == []


@pytest.mark.control("T-97", without="cluster/dispatcher/presence.py::lost_versions")
async def test_invented_versions_fill_nothing(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the limit, each of a node's reports makes its record, and `status`, longer."""
    node_id = await lab.running("db")
    held = [wire.VersionKey(lab.entropy.id(), 1) for _ in range(300)]
    names = {key.secret_id: "\x1b[2J" for key in held}
    await report(lab, node_id, *held, **names)
    assert recorded(lab, node_id) == [("", 1)] * 100
    assert not lab.view.rotations.values()
    monkeypatch.setattr(presence, "MAX_LOST", 1000)
    await report(lab, node_id, *held, **names)
    assert len(recorded(lab, node_id)) == 300


async def test_rotation_behind_an_overlap_of_the_backup_is_called_queued(lab: DispatchLab) -> None:
    rotating = RotationLab(lab)
    await rotating.initialise()
    await in_overlap(rotating)
    await report(lab, rotating.node_id, lab.key_of("db", 3), **{rotating.secret.id: "db"})
    lost = LostVersions(lab.requests, rotating.scheduled)
    assert [row["outcome"] for row in lost.list(ADMIN)] == ["must be rotated"]
    (row,) = (await lost.rotate(lab.context())).body["lost"]
    assert row["outcome"] == "queued"
    assert "secret rotate db --generate --overlap 0s" in row["detail"]
    assert b"first" in rotating.party.accepted
    await rotating.start(overlap_s=0.0)
    assert [row["outcome"] for row in lost.list(ADMIN)] == ["rotating"]
