"""A worker process of the load generator, which sends requests over persistent connections.

`bench.load` starts the process and sends it lines of JSON. The first line describes the server and
the request. Each further line starts a round, after which the process reports the duration, its own
processor time and every latency.

It works with any HTTP/1.1 server, over TLS, plain TCP or a unix socket, so OpenBao and Swarm get
their load in the same way.
"""

import asyncio
import base64
import json
import re
import resource
import ssl
import sys
import time
from collections.abc import Iterator
from typing import Any, Final, cast

import uvloop

PLACEHOLDER: Final = b"@number@"
"""The placeholder in a request's path and body that is replaced by the request's number."""
_LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d+)\r\n", re.IGNORECASE)
_HEAD_ENDS: Final = b"\r\n\r\n"
_CHUNKS_END: Final = b"0\r\n\r\n"


class Round:
    """The queued requests and the results of one round, shared by this process's connections."""

    def __init__(self, request: bytes, first: int, count: int, callers: int) -> None:
        self.waiting: Iterator[bytes] = (
            request.replace(PLACEHOLDER, str(number).encode())
            for number in range(first, first + count)
        )
        self.latencies_ms: list[float] = []
        self.refused: list[str] = []
        self.done = asyncio.get_running_loop().create_future()
        self._busy = callers

    def finish_caller(self) -> None:
        """Record that a connection has no more requests to send. The last one ends the round."""
        self._busy -= 1
        if not self._busy:
            self.done.set_result(None)

    def fail(self, error: Exception | None) -> None:
        """End the round with an error, because a connection broke."""
        if not self.done.done():
            self.done.set_exception(error or ConnectionResetError("the server closed a connection"))


class Caller(asyncio.Protocol):
    """A persistent HTTP connection that sends requests one at a time, and times the responses."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport | None = None
        self._round: Round | None = None
        self._response = b""
        self._sent_at = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's own is no subclass

    @property
    def connected(self) -> bool:
        """Whether the connection is still open. Servers close idle connections."""
        return self._transport is not None and not self._transport.is_closing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if self._round is not None:
            self._round.fail(exc)

    def start(self, round_: Round) -> None:
        """Start sending the queued requests of `round_`."""
        self._round = round_
        self._send_next()

    def _send_next(self) -> None:
        assert self._round is not None
        assert self._transport is not None
        request = next(self._round.waiting, None)
        if request is None:
            round_, self._round = self._round, None
            round_.finish_caller()
            return
        self._response = b""
        self._sent_at = time.perf_counter()
        self._transport.write(request)

    def data_received(self, data: bytes) -> None:
        self._response += data
        if self._round is not None and is_complete(self._response):
            self._round.latencies_ms.append((time.perf_counter() - self._sent_at) * 1_000)
            if not self._response.startswith(b"HTTP/1.1 2"):
                self._round.refused.append(self._response[-300:].decode(errors="replace"))
            self._send_next()


def is_complete(response: bytes) -> bool:
    """Return whether the whole response has arrived."""
    end = response.find(_HEAD_ENDS)
    if end < 0:
        return False
    found = _LENGTH.search(response, 0, end + 2)
    if found is not None:
        return len(response) >= end + 4 + int(found.group(1))
    bodyless = response.startswith((b"HTTP/1.1 204", b"HTTP/1.1 304"))
    return bodyless or response.endswith(_CHUNKS_END)


def build_request(job: dict[str, Any]) -> bytes:
    """Return the raw HTTP request for `job`, with placeholders for the request's sequence number.

    The content length is that of the body after the placeholders have been replaced.
    """
    body = base64.b64decode(job["body"])
    digits = int(job["digits"])
    length = len(body) + body.count(PLACEHOLDER) * (digits - len(PLACEHOLDER))
    head = f"{job['method']} {job['target']} HTTP/1.1\r\nhost: localhost\r\n"
    head += "".join(f"{name}: {value}\r\n" for name, value in job["headers"].items())
    return f"{head}content-length: {length}\r\n\r\n".encode() + body


def build_tls_context(job: dict[str, Any]) -> ssl.SSLContext | None:
    """Return the TLS context a job needs, or None for plain HTTP."""
    if "control" in job:
        from strongroom.cluster.pki.tls import client_context

        control, chain, key = (
            [base64.b64decode(der) for der in job["control"]],
            base64.b64decode(job["chain"]),
            base64.b64decode(job["key"]),
        )
        return client_context(control, chain, key)
    if "authority" in job:
        context = ssl.create_default_context(cadata=job["authority"])
        context.check_hostname = False
        return context
    return None


async def connect(endpoint: str, context: ssl.SSLContext | None) -> Caller:
    """Return a connection to `host:port` or `unix:PATH`."""
    loop = asyncio.get_running_loop()
    if endpoint.startswith("unix:"):
        _, caller = await loop.create_unix_connection(Caller, endpoint.removeprefix("unix:"))
        return caller
    host, _, port = endpoint.rpartition(":")
    name = host if context is not None else None
    _, caller = await loop.create_connection(
        Caller, host, int(port), ssl=context, server_hostname=name
    )
    return caller


def read_cpu_s() -> float:
    """Return the processor time this process took."""
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


async def serve() -> None:
    """Connect to the servers, then run one round of requests for each line of standard input."""
    loop = asyncio.get_running_loop()
    job = json.loads(await loop.run_in_executor(None, sys.stdin.readline))
    context, request = build_tls_context(job), build_request(job)
    callers = [await connect(endpoint, context) for endpoint in job["endpoints"]]
    _print_report({"connected": len(callers)})
    while line := await loop.run_in_executor(None, sys.stdin.readline):
        order = json.loads(line)
        callers = [
            caller if caller.connected else await connect(endpoint, context)
            for caller, endpoint in zip(callers, job["endpoints"], strict=True)
        ]
        round_ = Round(request, order["first"], order["count"], len(callers))
        used, started = read_cpu_s(), time.perf_counter()
        for caller in callers:
            caller.start(round_)
        await round_.done
        _print_report(
            {
                "seconds": time.perf_counter() - started,
                "cpu_s": read_cpu_s() - used,
                "latencies_ms": round_.latencies_ms,
                "refused": round_.refused[:3],
            }
        )


def _print_report(report: dict[str, object]) -> None:
    sys.stdout.write(json.dumps(report) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    uvloop.run(serve())
