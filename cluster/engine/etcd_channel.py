"""The gRPC connection to the local etcd member, and what each of its errors means.

After an error, a sender needs to know one thing: can the request have been applied? gRPC's codes do
not say that, so `fate_of` translates them. One error misleads: a member may return "database space
exceeded" after it has applied a transaction. It is a refusal only if the record of the request id
is absent as well (see `etcd_calls`).

Silence is the second problem. A member forwards each write to the leader. If that leader has died,
the write is lost, and the member reports that only after 7 s, although a new leader is usually
elected within one. Raft numbers its elections, and calls that number the *term*. So while a reply
is late, `TermWatch` polls the member for the term. Once the member follows a leader of a newer
term, the request fails with `NewTerm`, and the caller sends it again. This is only for requests
that are safe to repeat: reads, and transactions with a request id.

Source: etcd's api/etcdserverpb/rpc.proto (service paths) and api/v3rpc/rpctypes/error.go (texts).
"""

import asyncio
import enum
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Generic, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import Message

from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.interface import Entry
from strongroom.cluster.protocol.addresses import short_address
from strongroom.cluster.protocol.errors import Unavailable

# Every key in etcd begins with one of these bytes, which keep three keyspaces apart: the store's
# keys, the records of request ids, and the elections for duties.
DATA = b"d"
REQUEST = b"r"
CAMPAIGN = b"c"

RECEIVE_BYTES = 256 << 20
"""The size limit of a gRPC message.

A failed transaction may return every compared value. A page may hold a hundred or more values of
the largest size, since its limit is estimated from earlier, smaller values.
"""

OPTIONS: tuple[tuple[str, int], ...] = (
    ("grpc.max_receive_message_length", RECEIVE_BYTES),
    ("grpc.max_send_message_length", RECEIVE_BYTES),
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    # a restarted member serves within 0.2 s; gRPC would wait 1 to 120 s
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 500),
    ("grpc.max_reconnect_backoff_ms", 250),
)
LATE_S: Final = 0.2
"""How long a request waits for its reply before polling for a new leader begins.

A busy member replies sooner, and an election takes longer.
"""
POLL_S: Final = 0.025
STATUS_S: Final = 0.5


class Fate(enum.Enum):
    """What an error says about the outcome of a request."""

    NOT_SENT = enum.auto()
    """The member was not reached."""
    REFUSED = enum.auto()
    """The request is invalid and will never be accepted."""
    FULL = enum.auto()
    """The quota is reached. Not a certain refusal: see the module docstring."""
    LEASE_GONE = enum.auto()
    """The lease has expired; nothing was applied."""
    COMPACTED = enum.auto()
    """The revision read was compacted."""
    UNKNOWN = enum.auto()
    """The request may have been applied, or may be applied later."""


def fate_of(error: grpc.aio.AioRpcError) -> Fate:
    """Return what a gRPC error means for the request's outcome; in doubt, UNKNOWN."""
    text = error.details() or ""
    match error.code():
        case grpc.StatusCode.INVALID_ARGUMENT | grpc.StatusCode.UNIMPLEMENTED:
            return Fate.REFUSED
        case grpc.StatusCode.RESOURCE_EXHAUSTED if "database space exceeded" in text:
            return Fate.FULL
        case grpc.StatusCode.NOT_FOUND if "lease not found" in text:
            return Fate.LEASE_GONE
        case grpc.StatusCode.OUT_OF_RANGE if "compacted" in text:
            return Fate.COMPACTED
        case grpc.StatusCode.OUT_OF_RANGE:
            return Fate.REFUSED
        case grpc.StatusCode.UNAVAILABLE if "failed to connect to all addresses" in text:
            return Fate.NOT_SENT
        case _:
            return Fate.UNKNOWN


def entry_of(kv: pb.KeyValue) -> Entry:
    """Return a stored key and value, without the keyspace prefix."""
    return Entry(kv.key[1:], kv.value, kv.create_revision, kv.mod_revision)


Request = TypeVar("Request", bound=Message)
Reply = TypeVar("Reply", bound=Message)


@dataclass(frozen=True, slots=True)
class Method(Generic[Request, Reply]):
    """One of etcd's RPCs: service path, request type and reply type."""

    path: str
    request: type[Request]
    reply: type[Reply]


RANGE = Method("KV/Range", pb.RangeRequest, pb.RangeResponse)
TXN = Method("KV/Txn", pb.TxnRequest, pb.TxnResponse)
COMPACT = Method("KV/Compact", pb.CompactionRequest, pb.CompactionResponse)
WATCH = Method("Watch/Watch", pb.WatchRequest, pb.WatchResponse)
LEASE_GRANT = Method("Lease/LeaseGrant", pb.LeaseGrantRequest, pb.LeaseGrantResponse)
LEASE_REVOKE = Method("Lease/LeaseRevoke", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse)
LEASE_KEEP = Method("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse)
MEMBER_ADD = Method("Cluster/MemberAdd", pb.MemberAddRequest, pb.MemberAddResponse)
MEMBER_REMOVE = Method("Cluster/MemberRemove", pb.MemberRemoveRequest, pb.MemberRemoveResponse)
MEMBER_UPDATE = Method("Cluster/MemberUpdate", pb.MemberUpdateRequest, pb.MemberUpdateResponse)
MEMBER_PROMOTE = Method("Cluster/MemberPromote", pb.MemberPromoteRequest, pb.MemberPromoteResponse)
MEMBER_LIST = Method("Cluster/MemberList", pb.MemberListRequest, pb.MemberListResponse)
STATUS = Method("Maintenance/Status", pb.StatusRequest, pb.StatusResponse)
ALARM = Method("Maintenance/Alarm", pb.AlarmRequest, pb.AlarmResponse)
DEFRAGMENT = Method("Maintenance/Defragment", pb.DefragmentRequest, pb.DefragmentResponse)


class EtcdChannel:
    """One gRPC channel over the member's unix socket."""

    def __init__(self, socket_path: Path) -> None:
        # Open while the channel lives, because it connects again after etcd restarted.
        self._address = ExitStack()
        address = self._address.enter_context(short_address(socket_path))
        self._channel = grpc.aio.insecure_channel(f"unix:{address}", options=OPTIONS)
        self._methods: dict[str, Any] = {}
        """Callables by service path, cached because a manager makes thousands of calls a second."""
        self.closed = False

    async def ask(
        self, method: Method[Request, Reply], request: Request, *, timeout_s: float | None = None
    ) -> Reply:
        """Return the member's reply. Raises AioRpcError, Unavailable once closed."""
        return await self.reply(self.begin(method, request, timeout_s=timeout_s))

    def begin(
        self, method: Method[Request, Reply], request: Request, *, timeout_s: float | None = None
    ) -> "grpc.aio.UnaryUnaryCall[Request, Reply]":
        """Send a request; `reply` waits for its reply. Raises Unavailable once closed."""
        self.check_open()
        if method.path not in self._methods:
            path = f"/etcdserverpb.{method.path}"
            self._methods[method.path] = self._channel.unary_unary(
                path, method.request.SerializeToString, method.reply.FromString
            )
        send = self._methods[method.path]
        call: grpc.aio.UnaryUnaryCall[Request, Reply] = send(request, timeout=timeout_s)
        return call

    async def reply(self, call: "grpc.aio.UnaryUnaryCall[Request, Reply]") -> Reply:
        """Return the reply. Raises AioRpcError, Unavailable once closed."""
        try:
            return await call
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if self.closed and task is not None and not task.cancelling():
                # Nobody cancelled this task: the call was cancelled because the channel closed.
                self.check_open()
            raise

    def stream(
        self, method: Method[Request, Reply], *, needs_leader: bool
    ) -> "grpc.aio.StreamStreamCall[Request, Reply]":
        """Open a stream; with `needs_leader` it ends when the member has no leader."""
        self.check_open()
        path = f"/etcdserverpb.{method.path}"
        call: grpc.aio.StreamStreamMultiCallable[Request, Reply] = self._channel.stream_stream(
            path, method.request.SerializeToString, method.reply.FromString
        )
        return call(metadata=(("hasleader", "true"),) if needs_leader else None)

    def check_open(self) -> None:
        """Raise Unavailable once closed."""
        if self.closed:
            raise Unavailable("the storage engine is closed; restart the manager")

    async def close(self) -> None:
        """Cancel every call and close the socket."""
        self.closed = True
        await self._channel.close()
        self._address.close()


class NewTerm(Exception):  # noqa: N818  # an event, caught by the sender
    """The request may have been lost with an earlier leader."""


@dataclass(slots=True, eq=False)
class _Outstanding:
    """A request without a reply yet."""

    call: "grpc.aio.UnaryUnaryCall[Any, Any]"
    term: int
    """The Raft term when the request was sent, or the first term that became known later."""
    is_given_up: bool = False


class TermWatch:
    """Sends requests, and cancels those that still wait when a new leader is elected.

    One task polls the member for all late requests. A request that gets its reply within `LATE_S`
    costs only a timer.
    """

    def __init__(self, channel: EtcdChannel) -> None:
        self._channel = channel
        self._late: set[_Outstanding] = set()
        self._polling: asyncio.Task[None] | None = None
        self.term = 0
        """The newest term known to have a leader; 0 before the first reply."""

    async def ask(self, method: Method[Request, Reply], request: Request) -> Reply:
        """Send a request and return the reply. Raises AioRpcError, or NewTerm: send it again."""
        call = self._channel.begin(method, request)
        outstanding = _Outstanding(call, self.term)
        timer = asyncio.get_running_loop().call_later(LATE_S, self._note_late, outstanding)
        try:
            return await self._channel.reply(call)
        except asyncio.CancelledError:
            task = asyncio.current_task()
            # If `_poll` cancelled the call, and nobody cancelled this task, the caller goes on.
            if outstanding.is_given_up and task is not None and not task.cancelling():
                raise NewTerm from None
            raise
        finally:
            timer.cancel()
            self._late.discard(outstanding)

    def _note_late(self, outstanding: _Outstanding) -> None:
        self._late.add(outstanding)
        if self._polling is None or self._polling.done():
            self._polling = asyncio.create_task(self._poll(), name="etcd-term")

    async def _poll(self) -> None:
        """Poll the term while any request is late."""
        while self._late:
            await self._fetch_term()
            for outstanding in tuple(self._late):
                # A request that was sent before any term was known has the term 0. It is not given
                # up, but takes the first term that is learnt.
                if self.term > outstanding.term > 0:
                    outstanding.is_given_up = True
                    outstanding.call.cancel()
                outstanding.term = outstanding.term or self.term
            await asyncio.sleep(POLL_S)

    async def _fetch_term(self) -> None:
        try:
            status = await self._channel.ask(STATUS, pb.StatusRequest(), timeout_s=STATUS_S)
        except (grpc.aio.AioRpcError, Unavailable):
            return
        # During an election the term rises too, but there is no leader yet to send to.
        if status.leader:
            self.term = max(self.term, status.raftTerm)

    def close(self) -> None:
        """Stop polling."""
        if self._polling is not None:
            self._polling.cancel()
