"""Records store the id of the request that created them, at a small cost in size."""

from typing import Any

import msgspec
import pytest

from strongroom.cluster.control.operations.rollouts import RolloutActions
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.ids import is_id
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.aead import padded_size
from strongroom.cluster.store.records.codec import decode, encode
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.secrets import (
    RotationRecord,
    SecretRecord,
    VersionedRecord,
    VersionState,
)
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.steps import Write
from tests.unit.control.lab import ControlLab, build_service_draft
from tests.unit.control.rollout_lab import Fleet
from tests.unit.control.rotation_lab import EVERY_S, RotationLab

GROWTH = len(msgspec.msgpack.encode("request_id")) + len(msgspec.msgpack.encode("a" * 26))


def get_secret(lab: ControlLab, name: str = "db") -> VersionedRecord:
    stored = lab.view.secret_by_name(name)
    assert stored is not None
    return stored.record


def get_service(lab: ControlLab, name: str = "app") -> ServiceRecord:
    stored = lab.view.service_by_name(name)
    assert stored is not None
    return stored.record


def get_request_ids(lab: ControlLab) -> dict[int, str]:
    """Return a mapping from each version number of the secret `db` to the id of the request that
    created that version.
    """
    return {version.number: version.request_id for version in get_secret(lab).versions}


async def test_secret_version_records_the_id_of_the_request_that_made_it_current(
    lab: ControlLab,
):
    create, rotate, back = lab.context(), lab.context(), lab.context()
    await lab.secrets.create(create, "db", {}, SecretBytes(b"one"))
    await lab.secrets.rotate(rotate, "db", SecretBytes(b"two"))
    assert get_request_ids(lab) == {1: create.request_id, 2: rotate.request_id}
    await lab.run_rounds(lab.duty())
    assert get_secret(lab).versions[0].state is VersionState.RETIRED
    assert get_request_ids(lab) == {1: "", 2: rotate.request_id}
    await lab.versions.rollback(back, "db", Rollback())
    await lab.run_rounds(lab.duty())
    assert get_request_ids(lab) == {1: back.request_id, 2: ""}


async def test_service_stores_id_of_request_that_set_its_spec(lab: ControlLab) -> None:
    fleet = Fleet(lab)
    await fleet.set_up()
    await lab.create_secret("further")
    update = lab.context()
    await lab.services.update(update, "app", fleet.draft("db", "further"))
    assert get_service(lab).request_id == update.request_id
    await fleet.run_placement()
    (rollout,) = [
        stored for stored in lab.view.rollouts.values() if stored.record.finished_at is None
    ]
    back = lab.context()
    await RolloutActions(lab.requests).rollback(back, rollout.record.id)
    assert get_service(lab).request_id == back.request_id


async def test_manual_rollback_stores_its_request_id_in_the_restored_version(lab: ControlLab):
    fleet = Fleet(lab)
    await fleet.set_up()
    rollout, back = await fleet.rotate(), lab.context()
    await RolloutActions(lab.requests).rollback(back, rollout)
    assert get_secret(lab).primary.number == 1
    assert get_secret(lab).primary.request_id == back.request_id


async def test_automatic_rollback_stores_no_request_id(lab: ControlLab) -> None:
    fleet = Fleet(lab)
    await fleet.set_up()
    await fleet.rotate()
    await lab.report_mounted("app", fleet.find_canary(), {"db": 2}, error="refused")
    await fleet.run_placement()
    assert get_secret(lab).primary.number == 1
    assert get_secret(lab).primary.request_id == ""


class RequestIdRecorder:
    """Observes a background job's writes to the store, and collects the request ids from their
    audit entries. Tests use it to check which request the job's work is attributed to.
    """

    def __init__(self) -> None:
        self.request_ids: set[str] = set()

    def record_write(self, write: Write) -> Write:
        self.request_ids |= {entry.request_id for entry in write.audit}
        return write


@pytest.mark.parametrize("failing", [False, True])
async def test_request_id_of_a_rotation_is_stored_with_the_secret_and_in_the_audit_log(
    rotating: RotationLab, *, failing: bool
) -> None:
    if failing:
        rotating.party.refuses.add(HookAction.CONFIRM)
    context, recorder = rotating.control.context(), RequestIdRecorder()
    await rotating.scheduled.start(context, "db")
    duty = rotating.duty(recorder.record_write)
    for _ in range(60):
        await duty.round()
        await rotating.apply()
        rotating.control.clock.advance(10)
    assert rotating.secret.primary.number == (1 if failing else 2)
    assert rotating.secret.primary.request_id == context.request_id
    assert recorder.request_ids == {context.request_id}


async def test_scheduled_rotation_uses_its_own_id_as_request_id(rotating: RotationLab) -> None:
    rotating.control.clock.advance(EVERY_S)
    recorder = RequestIdRecorder()
    duty = rotating.duty(recorder.record_write)
    for _ in range(40):
        await duty.round()
        await rotating.apply()
        rotating.control.clock.advance(5)
    assert rotating.secret.primary.number == 2
    assert rotating.secret.primary.request_id == rotating.rotation.id
    assert is_id(rotating.rotation.id)
    assert recorder.request_ids == {rotating.rotation.id}


async def test_rotation_without_request_id_from_an_older_release_completes(rotating: RotationLab):
    await rotating.start()
    await rotating.control.write(msgspec.structs.replace(rotating.rotation, request_id=""))
    await rotating.carry_out()
    assert rotating.secret.primary.number == 2
    assert rotating.secret.primary.request_id == ""


def encode_without_request_ids(record: Record) -> bytes:
    """Serialise `record` without its `request_id` fields, as release 0.1.0 would have stored it."""
    tree: dict[str, Any] = msgspec.msgpack.decode(encode(record))
    tree.pop("request_id", None)
    for version in tree.get("versions", ()):
        version.pop("request_id")
    return msgspec.msgpack.encode(tree)


async def test_request_id_is_optional_in_records_and_adds_a_fixed_size(rotating: RotationLab):
    """Release 0.1.0 stored records without a request id, and they must remain readable. The id must
    also take little space: at most 64 more bytes per record, after padding for encryption.
    """
    await rotating.start()
    control = rotating.control
    await control.services.create(control.context(), build_service_draft("red", "db", uid=21_001))
    records: list[VersionedRecord | ServiceRecord | RotationRecord] = [
        get_secret(control), get_service(control, "red"), rotating.rotation,
    ]  # fmt: skip
    for record in records:
        old = encode_without_request_ids(record)
        read = decode(record.kind, old)
        assert isinstance(read, SecretRecord | ServiceRecord | RotationRecord)
        assert (read.versions[0] if isinstance(read, SecretRecord) else read).request_id == ""
        assert decode(record.kind, encode(record)) == record
        # Encoded as `old` is: with omitted defaults, the header of a map can be two bytes longer.
        new = msgspec.msgpack.encode(msgspec.msgpack.decode(encode(record)))
        assert len(new) - len(old) == GROWTH
        assert padded_size(len(encode(record))) - padded_size(len(old)) <= 64
