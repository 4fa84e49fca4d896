"""Opens what the watches brought and writes down how the records changed, revision by revision.

A process of its own: `python -m tests.search.faults.chronicle SOCKET SEAL_FILE SEALED OUTPUT`, the
unlock key on standard input. No value of a secret is opened. Beside the records it tells who held
the duty, and the links of what was done under it.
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
from strongroom.cluster.store.audit_chain import open_link
from strongroom.cluster.store.key_epochs import KEYRING_KEY, load_wrapped_keyring
from strongroom.cluster.store.records.codec import decode
from strongroom.cluster.store.records.deliveries import (
    DeliveryRecord,
    RolloutRecord,
    RolloutStepRecord,
)
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.rollout_journal import with_step
from tests.search.faults.duties import DUTY, DUTY_ACTIONS, DUTY_KEY, LINK
from tests.search.faults.entitlements import KINDS, Body, Event
from tests.search.faults.plain_records import plain

PATIENCE_S: Final = 180.0


async def fetch_keyring(socket: Path, root_key: SecretBytes) -> Keyring:
    """Return the keyring that a manager's store has now."""
    async with asyncio.timeout(PATIENCE_S):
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


def with_destroyed_epochs(lines: Iterable[str], keyring: Keyring, root_key: SecretBytes) -> Keyring:
    """Return the present keyring with the epochs of every earlier one that the watches brought.

    The store retains the former root keys, which open these.
    """
    root_keys, wrapped = [root_key], []
    kind = Kind.ROOT_KEY
    for _, _, changes in map(json.loads, lines):
        for key, sealed in ((bytes.fromhex(key), _content(value)) for key, value in changes):
            if sealed and key == KEYRING_KEY:
                wrapped.append(sealed)
            elif sealed and key.startswith(keyring.kind_prefix(kind)):
                with contextlib.suppress(OpenFailed):  # it was sealed again later
                    found = open_record(keyring, kind=kind.value, engine_key=key, sealed=sealed)
                    root_keys.append(decode(kind, found.plaintext).key)
    epochs = dict(keyring.epochs)
    for one, blob in itertools.product(root_keys, wrapped):
        with contextlib.suppress(OpenFailed):
            epochs |= Keyring.unwrap(one, blob).epochs
    return replace(keyring, epochs=epochs)


def opened(lines: Iterable[str], keyring: Keyring) -> Iterator[Event]:
    """Yield the changes of records, of the duty and under it, in the order of the revisions."""
    opener = _Opener(keyring)
    for moment, revision, changes in sorted(map(json.loads, lines), key=lambda line: line[1]):
        sealed = [(bytes.fromhex(key), _content(value)) for key, value in changes]
        yield revision, moment, [*opener.records(sealed), *opener.duty(sealed)]


Told = tuple[str, str, Body | None]


class _Opener:
    """Opens what was stored, in the order of its revisions."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring
        kinds = (*KINDS, Kind.AUDIT_STREAM, Kind.DELIVERY, Kind.ROLLOUT_STEP)
        self._kinds = {keyring.kind_prefix(kind): Kind(kind) for kind in kinds}
        self._streams: dict[bytes, str] = {}
        self._known: dict[bytes, str] = {}
        """Engine key -> id, of every record."""
        self._rollouts: dict[str, RolloutRecord] = {}

    def records(self, changes: Iterable[tuple[bytes, bytes | None]]) -> Iterator[Told]:
        """Yield the changes of records; learn which chains there are."""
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
                    yield "receipt", f"{record.id}/{place}", plain(record.receipt(place))
                continue
            if isinstance(record, RolloutStepRecord):
                yield from self._stepped(record)
                continue
            if isinstance(record, RolloutRecord):
                self._rollouts[record.id] = record
            self._known[key] = record.id
            yield kind.value, record.id, plain(record)

    def _stepped(self, step: RolloutStepRecord) -> Iterator[Told]:
        """Yield a step as a change of its rollout, unless it was only sealed again."""
        rollout = self._rollouts.get(step.rollout_id)
        if rollout is not None and step.number > rollout.steps:
            self._rollouts[rollout.id] = after = with_step(rollout, step)
            yield Kind.ROLLOUT.value, after.id, plain(after)

    def duty(self, changes: Iterable[tuple[bytes, bytes | None]]) -> Iterator[Told]:
        """Yield who holds the duty from now on, and what was done under it."""
        for key, value in changes:
            stream = self._streams.get(key[:PREFIX_SIZE])
            if key == DUTY_KEY:
                yield DUTY, DUTY, None if value is None else {"holder": value.decode()}
            elif stream is not None and value is not None:
                link = open_link(self._keyring, stream, Entry(key, value, 0, 0))
                done = sorted(DUTY_ACTIONS & {one.action for one in link.entries if one.allowed})
                if done:
                    told = {"manager_id": link.manager_id, "actions": done}
                    yield LINK, f"{stream}/{link.sequence}", told


def _content(value: str | None) -> bytes | None:
    return None if value is None else base64.b64decode(value)


def _main(socket: Path, seal_file: Path, sealed: Path, output: Path) -> None:
    unlock_key = UnlockKey.parse(SecretBytes(sys.stdin.buffer.read().strip()))
    root_key = open_seal_file(seal_file, unlock_key)[0].root_key
    lines = sealed.read_text().splitlines()
    keyring = with_destroyed_epochs(lines, asyncio.run(fetch_keyring(socket, root_key)), root_key)
    with output.open("w") as out:
        for event in opened(lines, keyring):
            out.write(json.dumps(event) + "\n")


if __name__ == "__main__":
    _main(*map(Path, sys.argv[1:]))
