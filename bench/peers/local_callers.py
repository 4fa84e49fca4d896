"""A load generator that reads one secret repeatedly through Vault's KV API on a unix socket.

Reads a `Job` as JSON on standard input, and prints its `Outcome`. Unlike `bench.generator`,
it runs as the service's user, checks every value, connects again when the server closes, and counts
failures instead of ending. It uses epoll directly, so that it needs far less time than any server.
"""

import os
import select
import socket
import sys
import time
from collections import Counter
from typing import Final

import httptools
import msgspec

TIMEOUT_S: Final = 10.0
"""How long after the round's end a missing response counts as a failure."""


class Job(msgspec.Struct, frozen=True):
    """The settings for one round of reads: the server, the load, and the expected value."""

    socket: str
    uid: int
    target: str
    token: str
    value: str
    callers: int
    keep_alive: bool
    seconds: float


class Outcome(msgspec.Struct, frozen=True):
    """The result of one round: the number of correct reads, and of failures by reason."""

    reads: int
    failures: dict[str, int]
    seconds: float
    processor_s: float


class _Version(msgspec.Struct):
    data: dict[str, str]


class _Secret(msgspec.Struct):
    data: _Version


_decode = msgspec.json.Decoder(_Secret).decode


class _Connection:
    """A connection and its response so far. httptools calls the methods that begin with `on_`."""

    def __init__(self) -> None:
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self.parser = httptools.HttpResponseParser(self)
        self.body = b""
        self.complete = self.stays_open = False

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self.complete, self.stays_open = True, self.parser.should_keep_alive()


class _Round:
    def __init__(self, job: Job) -> None:
        self._job = job
        self._expected = {"value": job.value}
        closing = "" if job.keep_alive else "Connection: close\r\n"
        # The headers of Vault's Go library.
        self._request = (
            f"GET {job.target} HTTP/1.1\r\nHost: localhost\r\nUser-Agent: Go-http-client/1.1\r\n"
            f"X-Vault-Request: true\r\nX-Vault-Token: {job.token}\r\nAccept-Encoding: gzip\r\n"
            f"{closing}\r\n"
        ).encode()
        self._poller = select.epoll()
        self._waiting: dict[int, _Connection] = {}
        self._reads = 0
        self._failures: Counter[str] = Counter()

    def run(self) -> Outcome:
        used, started = time.process_time(), time.perf_counter()
        end = started + self._job.seconds
        while (now := time.perf_counter()) < end or (self._waiting and now < end + TIMEOUT_S):
            for _ in range(self._job.callers - len(self._waiting) if now < end else 0):
                self._connect()
            for descriptor, _ in self._poller.poll(0.1):
                self._receive(self._waiting[descriptor], again=now < end)
        self._failures["no response"] += len(self._waiting)
        seconds = time.perf_counter() - started
        return Outcome(self._reads, dict(+self._failures), seconds, time.process_time() - used)

    def _connect(self) -> None:
        connection = _Connection()
        self._waiting[connection.socket.fileno()] = connection
        try:
            connection.socket.connect(self._job.socket)
            connection.socket.sendall(self._request)
            self._poller.register(connection.socket, select.EPOLLIN)
        except OSError as error:
            self._close(connection, type(error).__name__)

    def _receive(self, connection: _Connection, *, again: bool) -> None:
        try:
            received = connection.socket.recv(65_536)
            if not received:
                self._close(connection, "closed without a response")
                return
            connection.parser.feed_data(received)
            if not connection.complete:
                return
            self._count(connection)
            if again and connection.stays_open:
                connection.body, connection.complete = b"", False
                connection.socket.sendall(self._request)
            else:
                self._close(connection)
        except (OSError, httptools.HttpParserError, msgspec.DecodeError) as error:
            self._close(connection, type(error).__name__)

    def _count(self, connection: _Connection) -> None:
        if (status := connection.parser.get_status_code()) != 200:
            self._failures[f"status {status}"] += 1
        elif _decode(connection.body).data.data != self._expected:
            self._failures["wrong value"] += 1
        else:
            self._reads += 1

    def _close(self, connection: _Connection, failure: str = "") -> None:
        if failure:
            self._failures[failure] += 1
        del self._waiting[connection.socket.fileno()]
        connection.socket.close()


def main() -> None:
    """Read a `Job` from standard input, run it as the job's user, and print the `Outcome`."""
    job = msgspec.json.decode(sys.stdin.buffer.read(), type=Job)
    if job.uid != os.geteuid():
        os.setgroups([])
        os.setresgid(job.uid, job.uid, job.uid)
        os.setresuid(job.uid, job.uid, job.uid)
    sys.stdout.buffer.write(msgspec.json.encode(_Round(job).run()))


if __name__ == "__main__":
    main()
