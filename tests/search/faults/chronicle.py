"""Decrypts the etcd changes recorded during a fault test, and writes them out in revision order.

This module runs as a separate process, with the unlock key on standard input: `python -m
tests.search.faults.chronicle SOCKET SEAL_FILE SEALED OUTPUT`

The output also shows which manager was elected to run background jobs, and which manager actually
ran them. Secret values are never decrypted.
"""

import asyncio
import base64
import contextlib
import itertools
import json
import sys
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.interface import Entry
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import OpenFailed, Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import open_record
from strongroom.cluster.seal.keyring import PREFIX_SIZE, Keyring
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.audit_chain import open_audit_record
from strongroom.cluster.store.key_epochs import KEYRING_KEY, load_wrapped_keyring
from strongroom.cluster.store.records.codec import decode
from strongroom.cluster.store.records.deliveries import (
    DeliveryRecord,
    RolloutRecord,
    RolloutStepRecord,
)
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.rollout_journal import with_step
from tests.search.faults.duties import AUDIT_RECORD, DUTY, DUTY_ACTIONS, DUTY_KEY
from tests.search.faults.entitlements import KINDS, Body, Event
from tests.search.faults.plain_records import to_plain

TIMEOUT_S: Final = 180.0


async def fetch_keyring(socket: Path, root_key: SecretBytes) -> Keyring:
    """Read the store's current keyring from etcd at `socket`, and decrypt it with `root_key`."""
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            try:
                engine = await EtcdEngine.connect(socket, Clock(), Entropy())
                try:
                    wrapped = await load_wrapped_keyring(engine)
                    assert wrapped is not None, "the store has no keyring"
                    return Keyring.unwrap(root_key, wrapped)
                finally:
                    await engine.close()
            except Unavailable:
                await asyncio.sleep(1)


def recover_destroyed_epochs(
    lines: Iterable[str], keyring: Keyring, root_key: SecretBytes
) -> Keyring:
    """Return a copy of `keyring` that also has the keys destroyed during the test.

    Those keys are needed to decrypt changes from before a key rotation. They are recovered from the
    old keyrings in `lines`, the recorded etcd changes. `root_key` is the current root key. Former
    root keys are found in `lines` too.
    """
    root_keys, wrapped = [root_key], []
    kind = Kind.ROOT_KEY
    for _, _, changes in map(json.loads, lines):
        for key, sealed in ((bytes.fromhex(key), _decode_value(value)) for key, value in changes):
            if sealed and key == KEYRING_KEY:
                wrapped.append(sealed)
            elif sealed and key.startswith(keyring.kind_prefix(kind)):
                with contextlib.suppress(OpenFailed):  # it was sealed again later
                    found = open_record(keyring, kind=kind.value, engine_key=key, sealed=sealed)
                    root_keys.append(decode(kind, found.plaintext).key)
    epochs = dict(keyring.epochs)
    for candidate, blob in itertools.product(root_keys, wrapped):
        with contextlib.suppress(OpenFailed):
            epochs |= Keyring.unwrap(candidate, blob).epochs
    return replace(keyring, epochs=epochs, audit_only_below=0)


def decrypt_events(lines: Iterable[str], keyring: Keyring) -> Iterator[Event]:
    """Decrypt the recorded etcd changes in `lines`, and yield them in revision order.

    Each item is (revision, time, changes). The changes also show when a manager was elected to run
    background jobs, and when such a job ran.
    """
    opener = _Opener(keyring)
    for moment, revision, changes in sorted(map(json.loads, lines), key=lambda line: line[1]):
        sealed = [(bytes.fromhex(key), _decode_value(value)) for key, value in changes]
        yield (
            revision,
            moment,
            [*opener.decrypt_records(sealed), *opener.extract_duty_events(sealed)],
        )


OpenedChange = tuple[str, str, Body | None]


class _Opener:
    """Decrypts recorded etcd changes, which must be passed in revision order."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring
        kinds = (*KINDS, Kind.AUDIT_STREAM, Kind.DELIVERY, Kind.ROLLOUT_STEP)
        self._kinds = {keyring.kind_prefix(kind): Kind(kind) for kind in kinds}
        self._streams: dict[bytes, str] = {}
        self._known: dict[bytes, str] = {}
        """Maps the etcd key of each record seen so far to the record's id."""
        self._rollouts: dict[str, RolloutRecord] = {}

    def decrypt_records(
        self, changes: Iterable[tuple[bytes, bytes | None]]
    ) -> Iterator[OpenedChange]:
        """Decrypt the records in `changes`, and yield them as (kind, id, record).

        `changes` has etcd's (key, value) pairs. For a deletion, `record` is None. A record that
        starts an audit chain is not yielded, but is noted for the method `extract_duty_events`.
        """
        for key, sealed in changes:
            kind = self._kinds.get(key[:PREFIX_SIZE])
            if kind is None:
                continue
            if sealed is None:
                if key in self._known:
                    yield kind.value, self._known[key], None
                continue
            opened = open_record(self._keyring, kind=kind.value, engine_key=key, sealed=sealed)
            record = decode(kind, opened.plaintext)
            if kind is Kind.AUDIT_STREAM:
                self._streams[self._keyring.stream_prefix(record.id)] = record.id
                continue
            if isinstance(record, DeliveryRecord):
                for place in range(len(record.states)):
                    yield "receipt", f"{record.id}/{place}", to_plain(record.receipt(place))
                continue
            if isinstance(record, RolloutStepRecord):
                yield from self._apply_step(record)
                continue
            if isinstance(record, RolloutRecord):
                self._rollouts[record.id] = record
            self._known[key] = record.id
            yield kind.value, record.id, to_plain(record)

    def _apply_step(self, step: RolloutStepRecord) -> Iterator[OpenedChange]:
        """Update a rollout with the progress recorded in `step`, and yield the rollout.

        A step that was already applied yields nothing. Such duplicates occur when the store is
        re-encrypted.
        """
        rollout = self._rollouts.get(step.rollout_id)
        if rollout is not None and step.number > rollout.steps:
            self._rollouts[rollout.id] = after = with_step(rollout, step)
            yield Kind.ROLLOUT.value, after.id, to_plain(after)

    def extract_duty_events(
        self, changes: Iterable[tuple[bytes, bytes | None]]
    ) -> Iterator[OpenedChange]:
        """Yield the events about background jobs, from one revision's etcd changes.

        A `DUTY` event says which manager is now elected to run the jobs, if any. An `AUDIT_RECORD`
        event says which manager has run one.
        """
        for key, value in changes:
            stream = self._streams.get(key[:PREFIX_SIZE])
            if key == DUTY_KEY:
                yield DUTY, DUTY, None if value is None else {"holder": value.decode()}
            elif stream is not None and value is not None:
                audit_record = open_audit_record(self._keyring, stream, Entry(key, value, 0, 0))
                done = sorted(
                    DUTY_ACTIONS & {entry.action for entry in audit_record.entries if entry.allowed}
                )
                if done:
                    body = {"manager_id": audit_record.manager_id, "actions": done}
                    yield AUDIT_RECORD, f"{stream}/{audit_record.sequence}", body


def _decode_value(value: str | None) -> bytes | None:
    return None if value is None else base64.b64decode(value)


def _main(socket: Path, seal_file: Path, sealed: Path, output: Path) -> None:
    unlock_key = UnlockKey.parse(SecretBytes(sys.stdin.buffer.read().strip()))
    root_key = open_seal_file(seal_file, unlock_key)[0].root_key
    lines = sealed.read_text().splitlines()
    keyring = recover_destroyed_epochs(
        lines, asyncio.run(fetch_keyring(socket, root_key)), root_key
    )
    with output.open("w") as out:
        for event in decrypt_events(lines, keyring):
            out.write(json.dumps(event) + "\n")


if __name__ == "__main__":
    _main(*map(Path, sys.argv[1:]))
