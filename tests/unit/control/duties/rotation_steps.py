"""Shared actions and assertions for tests of secret rotations that run a hook program to change a
password.
"""

import msgspec

from strongroom.cluster.protocol.api.secrets import Prune
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.lab import ADMIN, build_service_draft
from tests.unit.control.rotation_lab import RotationLab

HOUR_S = 3_600.0


async def pin(rotating: RotationLab, version: int = 1) -> None:
    references = (ReferenceDraft(source="db", version=version),)
    await rotating.control.create_service("old", references=references, uid=21_001)


async def unpin(rotating: RotationLab) -> None:
    await rotating.control.services.remove(rotating.control.context(), "old")
    await rotating.carry_out(moves=4)


async def rotate(rotating: RotationLab, **draft: object) -> None:
    await rotating.start(**draft)
    await rotating.carry_out()


async def assert_owed(rotating: RotationLab, version: int, state: str) -> None:
    """Assert that the password in this version of the secret `db` still has to be revoked in the
    external system, and that the revocation is reported with the status `state`. Also assert that
    pruning old versions does not delete the password.
    """
    control = rotating.control
    await control.versions.prune(control.context(), "db", Prune(keep=0))
    assert rotating.value(version) in rotating.party.accepted
    owed = {row["version"]: row["state"] for row in rotating.inspect_rotation()["revocations"]}
    assert owed[version] == state
    listed = control.versions.list(ADMIN, "db")["versions"]
    assert [row["revocation"] for row in listed if row["number"] == version] == ["owed"]
    named = f"version {version} of secret db must still be revoked"
    assert any(named in finding for finding in rotating.findings())


def assert_only_primary_is_valid(rotating: RotationLab) -> None:
    assert rotating.party.accepted == {rotating.value()}
    assert rotating.inspect_rotation()["revocations"] == []
    assert rotating.findings() == []


async def run_managers(rotating: RotationLab) -> None:
    """Run the background jobs for secret rotation and task placement ten times. No agent is
    simulated, so no node confirms that it has received a new version.
    """
    duty = rotating.duty()
    for _ in range(10):
        await duty.round()
        await rotating.control.run_rounds(rotating.control.duty())


async def rotate_without_node(rotating: RotationLab, **draft: object) -> None:
    await rotating.control.set_node_state(rotating.node_id, NodeState.DOWN)
    await rotating.start(**draft)
    await run_managers(rotating)


async def add_task(rotating: RotationLab) -> NodeId:
    control = rotating.control
    node_id = await control.join("n2")
    await control.services.update(
        control.context(), "web", build_service_draft("web", "db", global_=True)
    )
    await control.run_rounds(control.duty())
    await control.report_mounted("web", node_id, {"db": 1})
    return node_id


async def rotate_with_overlap(rotating: RotationLab, overlap_s: float = HOUR_S) -> None:
    """Rotate the secret `db` from version 1 to version 2. The external system keeps accepting the
    old password for `overlap_s` seconds.
    """
    await rotating.control.write(msgspec.structs.replace(rotating.secret, overlap_s=overlap_s))
    await rotating.start()
    await rotating.carry_out()
    assert rotating.party.accepted == {b"first", rotating.value(2)}
