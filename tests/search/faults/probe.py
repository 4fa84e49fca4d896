"""A fake node that logs the messages from managers, so that deliveries can be checked later.

It runs as a separate process:
`python -m tests.search.faults.probe DATA_DIR OUTPUT SEED ADDRESS ...`

The fake node acknowledges every delivery as mounted. OUTPUT gets one line per message, without
secret values.

Every few seconds, the node reconnects to a random manager. It stays longer if that manager is cut
off from the majority, because only then could it be sent stale data.
"""

import asyncio
import contextlib
import json
import random
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, TextIO

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import WebSocketException

from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.membership.joining import renew_expired
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.pki.trust_bundle import TrustBundle
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import ClusterError
from tests.harness.fakes.agent_messages import build_agent_hello, respond_as_agent

STAY_S: Final = (0.5, 10.0)
STAY_WITHOUT_MAJORITY_S: Final = 10.0
ASK_S: Final = (0.2, 1.2)
OPEN_S: Final = 5.0


class Probe:
    """A fake node that logs the messages it receives, and tracks the versions it holds."""

    def __init__(self, data: Path, output: TextIO, draw: random.Random) -> None:
        self._data = DataDirectory(data)
        self._identity = self._data.fetch_identity()
        self._keys = NodeKeys.generate(self._identity.id.subject).public_keys()
        """The public keys with which managers encrypt values. The probe decrypts nothing."""
        self._output = output
        self._random = draw
        self._session = 0
        self._highest: wire.RevisionPair | None = None
        self._held: set[wire.VersionKey] = set()
        self._snapshot_received = asyncio.Event()
        """Set when the most recently requested snapshot has arrived."""

    async def run(self, addresses: Sequence[str]) -> None:
        """Open sessions with randomly chosen managers, one after another, for ever."""
        while True:
            # Like an agent, renew a certificate that a manager with a fast clock has post-dated.
            if self._identity.validity[0].timestamp() > time.time():
                with contextlib.suppress(ClusterError):
                    self._identity = renew_expired(self._identity, self._data)
            try:
                await self._visit(self._random.choice(addresses))
            except OSError, TimeoutError, WebSocketException:
                await asyncio.sleep(self._random.uniform(0.1, 1.0))

    async def _visit(self, address: str) -> None:
        identity = self._identity
        context = client_context(identity.bundle.control, identity.chain_pem, identity.key_pem)
        async with connect(
            f"wss://{address}/v1/session", ssl=context, compression=None,
            max_size=wire.MAX_MESSAGE_BYTES, open_timeout=OPEN_S, close_timeout=1, proxy=None,
        ) as connection:  # fmt: skip
            self._session += 1
            # Half of the sessions start without any state, as after a disk was replaced.
            highest = self._highest
            if self._random.random() < 0.5:
                self._held.clear()
                highest = None
            self._write("hello", manager=address, highest=_get_revision_number(highest))
            held = self._list_held()
            hello = build_agent_hello(held=held, highest=highest, envelope_keys=self._keys)
            await connection.send(wire.encode(hello))
            self._snapshot_received.clear()
            asking = asyncio.create_task(self._request_snapshots(connection))
            try:
                async with asyncio.timeout(self._random.uniform(*STAY_S)) as stay:
                    await self._listen(connection, stay)
            except TimeoutError:
                return
            finally:
                asking.cancel()

    def _list_held(self) -> tuple[wire.VersionKey, ...]:
        return tuple(sorted(self._held, key=lambda key: (key.secret_id, key.version)))

    async def _request_snapshots(self, connection: ClientConnection) -> None:
        """Ask the manager for this node's full assignments at random intervals, one request at a
        time.

        Each response must reflect every write that was acknowledged before its request.
        """
        with contextlib.suppress(WebSocketException, OSError):
            while True:
                await self._snapshot_received.wait()
                await asyncio.sleep(self._random.uniform(*ASK_S))
                self._snapshot_received.clear()
                self._write("resync")
                await connection.send(wire.encode(wire.Resync(self._list_held())))

    async def _listen(self, connection: ClientConnection, stay: asyncio.Timeout) -> None:
        services: dict[str, wire.ServiceAssignment] = {}
        async for frame in connection:
            assert isinstance(frame, bytes)
            match wire.decode_from_manager(frame):
                case wire.Values(values=values):
                    keys = [wire.VersionKey(value.secret_id, value.version) for value in values]
                    self._held.update(keys)
                    self._write("values", keys=[[*_pair(key)] for key in keys])
                case wire.Snapshot() as snapshot:
                    dropped = tuple(
                        services.keys() - {service.service_id for service in snapshot.services}
                    )
                    services = {service.service_id: service for service in snapshot.services}
                    self._log_manifest("snapshot", snapshot.revision, None, services)
                    self._snapshot_received.set()
                    await self._ack(connection, snapshot.revision, services.values(), dropped)
                case wire.Delta() as delta:
                    services.update({service.service_id: service for service in delta.changed})
                    for gone in delta.removed:
                        services.pop(gone, None)
                    self._log_manifest("delta", delta.revision, delta.base, services)
                    await self._ack(connection, delta.revision, delta.changed, delta.removed)
                case wire.MajorityState(is_lost=True):
                    stay.reschedule(asyncio.get_running_loop().time() + STAY_WITHOUT_MAJORITY_S)
                case wire.RenewEarly() as renewal:
                    await self._request_certificates(connection, renewal)
                case wire.Certificate() as certificate:
                    self._store_certificate(certificate)
                case wire.Wipe() | wire.Refusal() as end:
                    self._write(type(end).__name__.lower())
                case request:
                    await _respond(connection, request)

    async def _request_certificates(
        self, connection: ClientConnection, renewal: wire.RenewEarly
    ) -> None:
        """Request the new certificates that `renewal` asks for, as a real agent would.

        A CA rotation cannot finish until every node, including the probe, has renewed.
        """
        if renewal.node:
            await connection.send(
                wire.encode(wire.SigningRequest(self._data.pending_request().csr))
            )
        for service_id in renewal.service_ids:
            request = wire.ServiceSigningRequest(service_id, make_csr(new_key()))
            await connection.send(wire.encode(request))

    def _store_certificate(self, sent: wire.Certificate) -> None:
        bundle = TrustBundle(roots=sent.roots, control=sent.control, workload=sent.workload)
        key = self._data.pending_request().key
        self._identity = self._identity.with_certificate(key, sent.chain, bundle)
        self._data.remove_pending_request()

    async def _ack(
        self,
        connection: ClientConnection,
        revision: wire.RevisionPair,
        changed: Any,
        dropped: tuple[str, ...],
    ) -> None:
        self._highest = revision
        results = tuple(
            wire.ServiceResult(
                service.service_id,
                tuple({wire.VersionKey(file.secret_id, file.version) for file in service.files}),
                "",
                service.spec_number,
            )
            for service in changed
        )
        await connection.send(wire.encode(wire.Ack(revision, results, dropped)))

    def _log_manifest(
        self,
        kind: str,
        revision: wire.RevisionPair,
        base: wire.RevisionPair | None,
        services: dict[str, wire.ServiceAssignment],
    ) -> None:
        files = [
            (service.service_id, file.secret_id, file.version)
            for service in services.values()
            for file in service.files
        ]
        missing = [
            [secret_id, version]
            for _, secret_id, version in files
            if wire.VersionKey(secret_id, version) not in self._held
        ]
        # Drop unassigned versions, so that the manager must resend any that it assigns again.
        self._held &= {wire.VersionKey(secret_id, version) for _, secret_id, version in files}
        self._write(
            kind,
            revision=revision.number,
            base=_get_revision_number(base),
            files=files,
            missing=missing,
        )

    def _write(self, kind: str, **more: object) -> None:
        line = {"at": time.monotonic(), "session": self._session, "kind": kind, **more}
        self._output.write(json.dumps(line) + "\n")
        self._output.flush()


def _get_revision_number(pair: wire.RevisionPair | None) -> int | None:
    return pair.number if pair is not None else None


async def _respond(connection: ClientConnection, request: wire.FromManager) -> None:
    if (response := respond_as_agent(request)) is not None:
        await connection.send(wire.encode(response))


def _pair(key: wire.VersionKey) -> tuple[str, int]:
    return key.secret_id, key.version


async def _main(data: Path, output: Path, seed: str, addresses: Sequence[str]) -> None:
    with output.open("w") as lines:
        await Probe(data, lines, random.Random(seed)).run(addresses)


if __name__ == "__main__":
    asyncio.run(_main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3], sys.argv[4:]))
