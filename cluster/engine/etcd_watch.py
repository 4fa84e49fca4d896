"""Follows etcd's stream of changes, and yields each revision complete, once, and in order.

A manager updates its in-memory copy of the records from this stream. A single missed change, such
as a revocation, would leave the copy wrong. But the stream breaks whenever the etcd member restarts
or loses its leader. There are four pitfalls:

- A reply without events may announce a revision whose events have not arrived yet (etcd issue
  15220). So a broken stream resumes after the last event that did arrive.
- If etcd has compacted its history up to the first wanted revision, that revision's deletions are
  silently missing. So a stream starts one revision earlier, and the extra revision is discarded.
- etcd may split a revision into fragments. They are joined before the revision is yielded.
- A stopped or isolated member is as silent as an idle member. So the member is pinged regularly,
  and the stream ends if no reply comes.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from typing import Any, Final

import grpc
import grpc.aio
import structlog

from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_channel import WATCH, EtcdChannel, entry_of
from strongroom.cluster.engine.interface import Change, WatchBatch, prefix_end
from strongroom.cluster.protocol.errors import Compacted

log = structlog.get_logger()

ASK_EVERY_S: Final = 2.0
SILENCE_S: Final = 6.0
FIRST_BACKOFF_S: Final = 0.05
LAST_BACKOFF_S: Final = 2.0


class StreamEnded(ConnectionError):  # noqa: N818  # caught by the loop below
    """Raised when etcd ends a watch stream, or sends nothing on it for too long."""


async def watch(
    channel: EtcdChannel, prefix: bytes, from_revision: int
) -> AsyncGenerator[WatchBatch]:
    """Yield the changes to keys that start with `prefix`, one batch per revision.

    The changes start at `from_revision`. `prefix` must begin with a namespace byte, such as
    `etcd_channel.DATA`.

    A broken stream is reopened for as long as the channel is open. Raises Compacted if etcd has
    discarded a needed revision.
    """
    following = from_revision  # the first revision that has not been yielded
    backoff_s = FIRST_BACKOFF_S
    while True:
        try:
            async with contextlib.aclosing(_follow_stream(channel, prefix, following)) as batches:
                async for batch in batches:
                    if batch.revision >= following:
                        following = batch.revision + 1
                        yield batch
                    backoff_s = FIRST_BACKOFF_S
        except (grpc.aio.AioRpcError, OSError, asyncio.InvalidStateError) as error:
            channel.check_open()
            log.debug("engine.watch_reconnects", reason=type(error).__name__)
        await asyncio.sleep(backoff_s)
        backoff_s = min(backoff_s * 2, LAST_BACKOFF_S)


async def _follow_stream(
    channel: EtcdChannel, prefix: bytes, from_revision: int
) -> AsyncGenerator[WatchBatch]:
    """Open one etcd watch stream, and yield its changes by revision until the stream fails."""
    call = channel.stream(WATCH, needs_leader=True)
    silence = _Silence(call)
    asking: asyncio.Task[None] | None = None
    try:
        async with asyncio.timeout(SILENCE_S):
            await call.write(_build_watch_request(prefix, from_revision))
        asking = asyncio.create_task(_ask_for_progress(call), name="etcd-watch-progress")
        gathered: dict[int, list[Change]] = {}
        while True:
            reply = await _read_reply(channel, call, silence)
            for event in reply.events:
                kv = event.kv
                change = Change(entry_of(kv), event.type == pb.Event.DELETE)
                gathered.setdefault(change.entry.mod_revision, []).append(change)
            if gathered and not reply.fragment:
                for revision in sorted(gathered):
                    yield WatchBatch(revision, tuple(gathered[revision]))
                gathered = {}
    finally:
        silence.end()
        if asking is not None:
            asking.cancel()
        call.cancel()


class _Silence:
    """Cancels a gRPC stream if it stays silent for `SILENCE_S` seconds during a read.

    One timer serves many reads, which is cheaper than a timeout for each read.
    """

    def __init__(self, call: grpc.aio.StreamStreamCall[Any, Any]) -> None:
        self._call = call
        self._loop = asyncio.get_running_loop()
        self._since_s: float | None = None
        """When the current read began, by the event loop's clock; None between reads."""
        self._timer = self._loop.call_later(SILENCE_S, self._check_silence)
        self.was_too_long = False

    def begin_read(self) -> None:
        """Start timing a read from the watch stream."""
        self._since_s = self._loop.time()

    def end_read(self) -> None:
        """Stop timing the read from the watch stream, because a reply has arrived."""
        self._since_s = None

    def _check_silence(self) -> None:
        now_s = self._loop.time()
        left_s = SILENCE_S if self._since_s is None else self._since_s + SILENCE_S - now_s
        if left_s <= 0:
            self.was_too_long = True
            self._call.cancel()
        else:
            self._timer = self._loop.call_later(left_s, self._check_silence)

    def end(self) -> None:
        """Cancel the timer that enforces the stream's read timeout."""
        self._timer.cancel()


def _build_watch_request(prefix: bytes, from_revision: int) -> pb.WatchRequest:
    create = pb.WatchCreateRequest(
        key=prefix,
        # To etcd, a zero byte here means "all following keys".
        range_end=prefix_end(prefix) or b"\0",
        start_revision=max(from_revision - 1, 1),
        fragment=True,
    )
    return pb.WatchRequest(create_request=create)


async def _ask_for_progress(
    call: grpc.aio.StreamStreamCall[pb.WatchRequest, pb.WatchResponse],
) -> None:
    """Ping etcd periodically on the watch stream, so that even an idle stream gets replies.

    etcd calls such a ping a progress request. Errors are ignored here, because the code that reads
    the stream detects them too.
    """
    request = pb.WatchRequest(progress_request=pb.WatchProgressRequest())
    with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
        while True:
            await asyncio.sleep(ASK_EVERY_S)
            await call.write(request)


async def _read_reply(
    channel: EtcdChannel,
    call: grpc.aio.StreamStreamCall[pb.WatchRequest, pb.WatchResponse],
    silence: _Silence,
) -> pb.WatchResponse:
    silence.begin_read()
    try:
        reply = await call.read()
    except asyncio.CancelledError:
        task = asyncio.current_task()
        # If nobody cancelled this task, only the call was cancelled: by the channel or by
        # `silence`.
        if task is not None and not task.cancelling():
            if channel.closed:
                channel.check_open()
            if silence.was_too_long:
                raise StreamEnded from None
        raise
    silence.end_read()
    if not isinstance(reply, pb.WatchResponse):  # the end of the stream
        raise StreamEnded
    if reply.canceled:
        if reply.compact_revision:
            raise Compacted(reply.compact_revision)
        raise StreamEnded
    return reply
