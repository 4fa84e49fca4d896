"""Checks whether an etcd member votes twice in one Raft term if it is restarted in between.

Two simulated candidates ask the member for its vote with `POST /raft`. The member sends each reply
as a new request, so the candidates are also HTTP servers.

The message format is from etcd 3.4, raftpb/raft.proto. `votes.py` has the same check for raftos.
"""

import asyncio
import http.client
import json
import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, ClassVar

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from strongroom.lab.machine.layout import HOST
from strongroom.lab.raftos.checks import LIMIT_S, Observed
from strongroom.lab.raftos.etcd_cluster import Member, command_line
from strongroom.lab.raftos.ports import reserve_port
from strongroom.lab.raftos.votes import TERM, count_votes

_VOTE, _VOTE_REPLY = 5, 6
_FIELDS = {"type": 1, "to": 2, "from": 3, "term": 4, "logTerm": 5, "index": 6, "reject": 10}
_PERIOD_S = 0.1
_REPLY_TIMEOUT_S = 2.0
_UINT64 = descriptor_pb2.FieldDescriptorProto.TYPE_UINT64


def _message_type() -> Any:  # noqa: ANN401  # a class made at run time
    """Build a protobuf class for Raft messages, with only the fields that voting needs."""
    file = descriptor_pb2.FileDescriptorProto(name="raft_vote.proto", package="exhibit")
    message = file.message_type.add(name="Message")
    for name, number in _FIELDS.items():
        optional = descriptor_pb2.FieldDescriptorProto.LABEL_OPTIONAL
        message.field.add(name=name, number=number, type=_UINT64, label=optional)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("exhibit.Message"))


Message = _message_type()


class _Peer(BaseHTTPRequestHandler):
    """A simulated etcd peer, which queues vote replies and ignores other messages."""

    replies: ClassVar[asyncio.Queue[Any]]
    loop: ClassVar[asyncio.AbstractEventLoop]

    def do_POST(self) -> None:
        message = Message.FromString(self.rfile.read(int(self.headers["Content-Length"])))
        if message.type == _VOTE_REPLY:
            with suppress(RuntimeError):  # the exhibit has ended
                self.loop.call_soon_threadsafe(self.replies.put_nowait, message)
        self._respond(204)

    def do_GET(self) -> None:
        self._respond(404)

    def _respond(self, status: int) -> None:
        self.send_response(status)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002
        """Suppress the request log, which etcd's constant stream requests would flood."""


class _Voter:
    """A client for the voter: the etcd member whose votes are being checked.

    The voter listens on `port`. This client pretends to be another member, with the etcd version
    given in `version`.
    """

    def __init__(self, port: int, version: str) -> None:
        self._port = port
        self._version = version
        self.cluster_id = ""
        self.ids: dict[str, int] = {}

    async def fetch_ids(self) -> None:
        """Fetch the ids of the cluster and its members, retrying until the member responds."""
        while True:
            with suppress(OSError, ValueError):
                headers, body = await asyncio.to_thread(self._call, "GET", "/members", b"")
                self.cluster_id = headers["X-Etcd-Cluster-ID"] or ""
                self.ids = {member["name"]: member["id"] for member in json.loads(body)}
                return
            await asyncio.sleep(_PERIOD_S)

    async def request_vote(self, candidate: str) -> bool:
        """Request a vote for `candidate` in Raft term `TERM`; return whether etcd grants it."""
        request = Message(type=_VOTE, to=self.ids["n1"], term=TERM, logTerm=TERM - 1, index=1_000)
        setattr(request, "from", self.ids[candidate])
        while True:
            with suppress(OSError, TimeoutError):
                await asyncio.to_thread(self._call, "POST", "/raft", request.SerializeToString())
                async with asyncio.timeout(_REPLY_TIMEOUT_S):
                    while (reply := await _Peer.replies.get()).to != self.ids[candidate]:
                        pass
                return reply.term == TERM and not reply.reject
            await asyncio.sleep(_PERIOD_S)

    def _call(self, method: str, path: str, body: bytes) -> tuple[http.client.HTTPMessage, bytes]:
        connection = http.client.HTTPConnection(HOST, self._port, timeout=_REPLY_TIMEOUT_S)
        headers = {
            "Content-Type": "application/protobuf",
            "X-Etcd-Cluster-ID": self.cluster_id,
            "X-Server-From": f"{self.ids.get('n2', 0):x}",
            "X-Server-Version": self._version,
            "X-Min-Cluster-Version": "3.0.0",
        }
        try:
            connection.request(method, path, body, headers)
            reply = connection.getresponse()
            return reply.headers, reply.read()
        finally:
            connection.close()


async def etcd_votes(program: Path, version: str, directory: Path) -> Observed:
    """Check whether a restart lets an etcd member vote twice in the same election.

    `program` is the etcd executable, and `version` is its version number. Returns the vote counts
    from `count_votes`.
    """
    _Peer.replies = asyncio.Queue()
    _Peer.loop = asyncio.get_running_loop()
    peers = [ThreadingHTTPServer((HOST, 0), _Peer) for _ in range(2)]
    for peer in peers:
        threading.Thread(target=peer.serve_forever, daemon=True).start()
    with reserve_port(socket.SOCK_STREAM) as holder:
        _, port = holder.getsockname()
    urls = [f"{HOST}:{port}", *(f"{HOST}:{peer.server_port}" for peer in peers)]
    initial = ",".join(f"n{number}=http://{url}" for number, url in enumerate(urls, 1))
    member = Member("n1", command_line(program, "n1", port, urls[0], initial), directory)
    voter = _Voter(port, version)
    try:
        async with asyncio.timeout(LIMIT_S):
            await member.start()
            await voter.fetch_ids()
            before = [await voter.request_vote(candidate) for candidate in ("n2", "n3")]
            await member.kill()
            await member.start()
            after = [await voter.request_vote("n3")]
    finally:
        await member.kill()
        for peer in peers:
            await asyncio.to_thread(peer.shutdown)
            peer.server_close()
    return count_votes(before, after)
