"""The gRPC connection to the local etcd member, and what each of its errors means.

After an error, the sender must know whether etcd may have applied the request. gRPC's status codes
do not say so directly, so `fate_of` classifies them. One error is misleading: a member may return
"database space exceeded" after it has applied a transaction. `etcd_calls` then looks up the real
outcome.

A missing reply is the second problem. A member forwards each write to the leader. If that leader
has died, the write is lost. The member reports the loss only after 7 seconds, although a new leader
is usually elected within one second. So while a reply is late, `TermWatch` polls the member for its
Raft *term*, the number of the latest election. Once there is a leader with a newer term, the
request fails with `NewTerm` and can be sent again. This is used only for requests that are safe to
repeat: reads, and transactions with a request id.

Source: etcd's api/etcdserverpb/rpc.proto (service paths) and api/v3rpc/rpctypes/error.go (texts).
"""

import asyncio
import enum
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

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
"""The size limit of a gRPC message to or from etcd.

The limit is high because one reply can contain a hundred or more values of the maximum size. This
happens when keys are listed, or when the keys of a failed transaction are read.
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
"""The time after which a reply from etcd counts as late.

While a reply is late, the manager polls etcd to see whether the leader has changed. The time is
longer than even a busy member needs to reply, but shorter than an election.
"""
POLL_S: Final = 0.025
STATUS_S: Final = 0.5


class Fate(enum.Enum):
    """What an error says about the outcome of a request."""

    NOT_SENT = enum.auto()
    """The request did not reach the etcd member."""
    REFUSED = enum.auto()
    """The request is invalid and will never be accepted."""
    FULL = enum.auto()
    """etcd's database has reached its size quota. The request may have been applied anyway."""
    LEASE_GONE = enum.auto()
    """The etcd lease named in the request has expired, so nothing was applied."""
    COMPACTED = enum.auto()
    """The request asked for an old revision that etcd has discarded by compaction."""
    UNKNOWN = enum.auto()
    """The request may have been applied, or may be applied later."""


def fate_of(error: grpc.aio.AioRpcError) -> Fate:
    """Classify a gRPC error by what happened to the request, such as not sent or refused.

    An unrecognised error gives `Fate.UNKNOWN`, because the request may have been applied.
    """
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
    """Convert a key-value pair from etcd into an `Entry`.

    The first byte of the key is removed. That byte is a namespace: it says whether the key is for
    data, a request id or an election.
    """
    return Entry(kv.key[1:], kv.value, kv.create_revision, kv.mod_revision)


@dataclass(frozen=True, slots=True)
class Method[Request: Message, Reply: Message]:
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
    """A gRPC channel to the local etcd member, over a unix socket."""

    def __init__(self, socket_path: Path) -> None:
        # Open while the channel lives, because it connects again after etcd restarted.
        self._address = ExitStack()
        address = self._address.enter_context(short_address(socket_path))
        self._channel = grpc.aio.insecure_channel(f"unix:{address}", options=OPTIONS)
        self._methods: dict[str, Any] = {}
        """A cache of gRPC callables by method path.

        The cache matters because a manager makes thousands of calls a second.
        """
        self.closed = False

    async def ask[Request: Message, Reply: Message](
        self, method: Method[Request, Reply], request: Request, *, timeout_s: float | None = None
    ) -> Reply:
        """Send a request to etcd and return the reply.

        Raises AioRpcError, or Unavailable if the channel is closed.
        """
        return await self.reply(self.begin(method, request, timeout_s=timeout_s))

    def begin[Request: Message, Reply: Message](
        self, method: Method[Request, Reply], request: Request, *, timeout_s: float | None = None
    ) -> grpc.aio.UnaryUnaryCall[Request, Reply]:
        """Send a request to etcd without waiting, and return the call to pass to `reply`.

        Raises Unavailable if the channel is closed.
        """
        self.check_open()
        if method.path not in self._methods:
            path = f"/etcdserverpb.{method.path}"
            self._methods[method.path] = self._channel.unary_unary(
                path, method.request.SerializeToString, method.reply.FromString
            )
        send = self._methods[method.path]
        call: grpc.aio.UnaryUnaryCall[Request, Reply] = send(request, timeout=timeout_s)
        return call

    async def reply[Request: Message, Reply: Message](
        self, call: grpc.aio.UnaryUnaryCall[Request, Reply]
    ) -> Reply:
        """Wait for etcd's reply to `call`, and return it.

        Raises AioRpcError, or Unavailable if the channel is closed.
        """
        try:
            return await call
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if self.closed and task is not None and not task.cancelling():
                # Nobody cancelled this task: the call was cancelled because the channel closed.
                self.check_open()
            raise

    def stream[Request: Message, Reply: Message](
        self, method: Method[Request, Reply], *, needs_leader: bool
    ) -> grpc.aio.StreamStreamCall[Request, Reply]:
        """Open a bidirectional gRPC stream to etcd.

        If `needs_leader` is true, the stream ends when the etcd member has no leader.
        """
        self.check_open()
        path = f"/etcdserverpb.{method.path}"
        call: grpc.aio.StreamStreamMultiCallable[Request, Reply] = self._channel.stream_stream(
            path, method.request.SerializeToString, method.reply.FromString
        )
        return call(metadata=(("hasleader", "true"),) if needs_leader else None)

    def check_open(self) -> None:
        """Raise Unavailable if this channel has been closed."""
        if self.closed:
            raise Unavailable("the storage engine is closed; restart the manager")

    async def close(self) -> None:
        """Cancel every call and close the socket."""
        self.closed = True
        await self._channel.close()
        self._address.close()


class NewTerm(Exception):  # noqa: N818  # an event, caught by the sender
    """Raised for a pending request when etcd elects a new leader. The request may be lost."""


@dataclass(slots=True, eq=False)
class _Outstanding:
    """A request without a reply yet."""

    call: grpc.aio.UnaryUnaryCall[Any, Any]
    term: int
    """The newest known Raft term (election number) when the request was sent.

    If no term was known then, this is 0 until polling finds one.
    """
    is_given_up: bool = False


class TermWatch:
    """Sends requests to etcd, and stops waiting for their replies if the leader changes.

    To detect a new leader, one shared asyncio task polls etcd. It runs only while some reply has
    taken longer than `LATE_S`.
    """

    def __init__(self, channel: EtcdChannel) -> None:
        self._channel = channel
        self._late: set[_Outstanding] = set()
        self._polling: asyncio.Task[None] | None = None
        self.term = 0
        """The newest Raft term that is known to have a leader, or 0 if none is known yet."""

    async def ask[Request: Message, Reply: Message](
        self, method: Method[Request, Reply], request: Request
    ) -> Reply:
        """Send a request to etcd and return the reply.

        Raises NewTerm if the leader changed, in which case the request should be sent again. Raises
        AioRpcError for other failures.
        """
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
        """Poll etcd's Raft term while replies are late, and cancel requests from older terms."""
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
        except grpc.aio.AioRpcError, Unavailable:
            return
        # During an election the term rises too, but there is no leader yet to send to.
        if status.leader:
            self.term = max(self.term, status.raftTerm)

    def close(self) -> None:
        """Stop polling etcd for a change of leader."""
        if self._polling is not None:
            self._polling.cancel()
