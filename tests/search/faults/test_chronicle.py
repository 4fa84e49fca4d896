"""Tests that `chronicle.py` decrypts the changes logged from etcd, and sorts them by revision."""

import base64
import json
import random

import msgspec

from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import seal_record
from strongroom.cluster.seal.keyring import new_keyring
from strongroom.cluster.store.audit_chain import AUDIT_KIND, ChainHead
from strongroom.cluster.store.key_epochs import KEYRING_KEY
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.cluster import RootKeyRecord
from strongroom.cluster.store.records.codec import encode
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.records.secrets import SecretRecord
from tests.harness.components.stores import build_node_record, build_secret_record
from tests.harness.fakes.entropy import SeededEntropy
from tests.search.faults.chronicle import decrypt_events, recover_destroyed_epochs
from tests.search.faults.duties import AUDIT_RECORD, DUTY, DUTY_KEY
from tests.search.faults.nemesis import ALONE, CATEGORIES, FAULTS, Nemesis
from tests.search.faults.plain_records import to_plain


def test_logged_etcd_changes_are_decrypted_in_revision_order() -> None:
    """The decrypted history is sorted, includes deletions, and omits irrelevant record types."""
    entropy = SeededEntropy(1)
    keyring = new_keyring(entropy)

    def line(revision: int, record: SecretRecord | NodeRecord, *, gone: bool = False) -> str:
        kind = record.kind.value
        key = keyring.engine_key(kind, record.id)
        sealed = seal_record(
            keyring,
            kind=kind,
            engine_key=key,
            generation=1,
            plaintext=encode(record),
            entropy=entropy,
        )
        value = None if gone else base64.b64encode(sealed).decode()
        other = keyring.engine_key(Kind.REQUEST.value, "r").hex()
        return json.dumps([0.5, revision, [[key.hex(), value], [other, "AAAA"]]])

    stored = build_secret_record("s", 1)
    lines = [line(9, stored, gone=True), line(4, stored), line(5, build_node_record("n"))]
    events = list(decrypt_events(lines, keyring))
    assert [(revision, kind, body is None) for revision, _, ((kind, _, body),) in events] == [
        (4, "secret", False),
        (5, "node", False),
        (9, "secret", True),
    ]
    assert events[0][2][0][2] == to_plain(stored)


def test_destroyed_encryption_keys_are_recovered_from_logged_etcd_changes() -> None:
    entropy = SeededEntropy(3)
    first, old_root = new_keyring(entropy), SecretBytes(entropy.token(32))
    present = first.with_new_epoch(entropy).without_epoch(1)
    former = RootKeyRecord(id="r", key=old_root, replaced_at=0.0)
    key = present.engine_key(former.kind.value, former.id)
    sealed = seal_record(
        present, kind=former.kind.value, engine_key=key, generation=1, plaintext=encode(former),
        entropy=entropy,
    )  # fmt: skip
    stored = ((KEYRING_KEY, first.wrap(old_root, entropy)), (key, sealed))
    line = json.dumps([0, 1, [[at.hex(), base64.b64encode(blob).decode()] for at, blob in stored]])
    found = recover_destroyed_epochs([line], present, SecretBytes(entropy.token(32)))
    assert dict(found.epochs) == {**first.epochs, **present.epochs}


def test_decrypted_history_shows_which_manager_was_elected_and_which_ran_a_background_job() -> None:
    """A job's audit record belongs to an audit chain, which identifies the manager that ran the
    job.

    That lookup must work even if the chain and the record were created in the same revision.
    """
    entropy = SeededEntropy(2)
    keyring = new_keyring(entropy)
    head = ChainHead(ManagerId("i1"), "b", 0)

    def entry(action: str, *, allowed: bool = True) -> AuditEntry:
        return AuditEntry(at=0, caller="c", action=action, resource="r", allowed=allowed)

    def sealed(kind: str, key: bytes, generation: int, content: bytes) -> list[str]:
        stored = seal_record(
            keyring,
            kind=kind,
            engine_key=key,
            generation=generation,
            plaintext=content,
            entropy=entropy,
        )
        return [key.hex(), base64.b64encode(stored).decode()]

    registration = head.registration(0.0)
    known = keyring.engine_key(Kind.AUDIT_STREAM.value, registration.id)
    lines = [
        json.dumps([0.5, 1, [[DUTY_KEY.hex(), base64.b64encode(b"i1").decode()]]]),
        json.dumps([0.5, 4, [[DUTY_KEY.hex(), None]]]),
    ]
    done = [("rollout.update", True), ("secret.create", True), ("rollout.update", False)]
    for sequence, (action, allowed) in enumerate(done, 1):
        audit_record = head.build_next_record((entry(action, allowed=allowed),), ())
        key = keyring.stream_key(head.stream, sequence)
        changes = [sealed(AUDIT_KIND, key, sequence, encode(audit_record))]
        if sequence == 1:
            changes.append(sealed(Kind.AUDIT_STREAM.value, known, 1, encode(registration)))
        lines.append(json.dumps([0.5, 4 + sequence, changes]))
        head = head.after(audit_record)
    events = [
        (revision, changes) for revision, _, changes in decrypt_events(lines, keyring) if changes
    ]
    assert events == [
        (1, [(DUTY, DUTY, {"holder": "i1"})]),
        (4, [(DUTY, DUTY, None)]),
        (
            5,
            [(AUDIT_RECORD, "audit/i1/b/0/1", {"manager_id": "i1", "actions": ["rollout.update"]})],
        ),
    ]


def test_to_plain_converts_records_to_json_compatible_values() -> None:
    class Row(msgspec.Struct, array_like=True):
        kind: Kind
        data: bytes

    assert to_plain((Row(Kind.NODE, b"\x01"), {"a": None})) == [
        {"kind": "node", "data": "01"},
        {"a": None},
    ]
    json.dumps(to_plain(build_secret_record("s", 1, 2)))


def test_simultaneous_faults_come_from_different_categories() -> None:
    """If two faults shared a category, such as network faults, healing one could heal the other.

    A fault that needs a responsive cluster is always injected alone.
    """
    nemesis = Nemesis.__new__(Nemesis)
    nemesis.random = random.Random(1)
    for kind in FAULTS:
        seconds = {nemesis.choose_second_fault(kind) for _ in range(50)}
        if kind in ALONE:
            assert seconds == {None}
        else:
            assert seconds <= set(FAULTS)
            assert not any(kind in sort and seconds & set(sort) for sort in CATEGORIES)
