"""An HTTP load generator that runs in separate processes.

The generator shares the machine with the servers, so each round reports the generator's processor
usage. Above 0.9 of a core per process, the generator is the bottleneck.
"""

import base64
import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from bench.generator import PLACEHOLDER
from tests.harness.clusters.running import Credential

ROOT: Final = Path(__file__).parents[1]
FIRST_NUMBER: Final = 10_000_000
"""The first request's number. It is large, so that all requests have the same length."""
SATURATED: Final = 0.9


@dataclass(frozen=True, slots=True)
class Target:
    """The servers that receive the load, and the TLS settings and headers for calling them."""

    endpoints: tuple[str, ...]
    """The servers' addresses, as host:port or unix:PATH. Connections are spread evenly."""
    tls: dict[str, Any] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)

    @classmethod
    def with_credential(cls, endpoints: Sequence[str], credential: Credential) -> Target:
        """Return a target whose connections present the client certificate in `credential`."""
        tls = {
            "control": [_encode_base64(der) for der in credential.control],
            "chain": _encode_base64(credential.chain_pem),
            "key": _encode_base64(credential.key_pem),
        }
        return cls(tuple(endpoints), tls)


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request. `@number@` in its path and body becomes a unique number on each send."""

    method: str
    target: str
    body: bytes = b""


@dataclass(frozen=True, slots=True)
class RoundResult:
    """The throughput, latencies and processor usage of one round of requests."""

    rate: float
    """The number of requests per second."""
    latencies_ms: list[float]
    generator_cores: float
    """The share of a core that the load generator's busiest process used."""
    busy: float
    """The share of the machine's processor time that all processes together used."""


class Generator:
    """Worker processes that hold connections open, and send rounds of requests on demand."""

    def __init__(self, target: Target, request: Request, callers: int, processes: int) -> None:
        self._callers = callers
        self._next = FIRST_NUMBER
        self._children = [
            subprocess.Popen(
                [sys.executable, "-m", "bench.generator"], cwd=ROOT,
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True,
            )
            for _ in range(processes)
        ]  # fmt: skip
        for number, child in enumerate(self._children):
            chosen = [
                target.endpoints[caller % len(target.endpoints)]
                for caller in range(number, callers, processes)
            ]
            self._send_order(child, _build_job(target, request, chosen))
        for child in self._children:
            self._read_report(child)

    def run_round(self, count: int) -> RoundResult:
        """Send `count` requests, and wait for their responses."""
        before = _read_processor_times()
        share = -(-count // len(self._children))
        for child in self._children:
            self._send_order(child, {"first": self._next, "count": share})
            self._next += share
        reports = [self._read_report(child) for child in self._children]
        used, total = (
            now - then for now, then in zip(_read_processor_times(), before, strict=True)
        )
        refused = [text for report in reports for text in report["refused"]]
        if refused:
            raise AssertionError(f"a request was refused: {refused[0]}")
        latencies = [latency for report in reports for latency in report["latencies_ms"]]
        longest = max(report["seconds"] for report in reports)
        cores = max(report["cpu_s"] / report["seconds"] for report in reports)
        return RoundResult(len(latencies) / longest, latencies, cores, used / max(total, 1))

    def close(self) -> None:
        """Stop the worker processes."""
        for child in self._children:
            assert child.stdin is not None
            with contextlib.suppress(BrokenPipeError):
                child.stdin.close()
        for child in self._children:
            try:
                child.wait(5)
            except subprocess.TimeoutExpired:
                child.kill()
                child.wait()
            assert child.stdout is not None
            child.stdout.close()

    def _send_order(self, child: subprocess.Popen[str], order: dict[str, Any]) -> None:
        assert child.stdin is not None
        child.stdin.write(json.dumps(order) + "\n")
        child.stdin.flush()

    def _read_report(self, child: subprocess.Popen[str]) -> dict[str, Any]:
        assert child.stdout is not None
        line = child.stdout.readline()
        if not line:
            raise AssertionError("a process of the load generator ended; its error is above")
        report: dict[str, Any] = json.loads(line)
        return report


@contextlib.contextmanager
def start_generator(
    target: Target, request: Request, callers: int, processes: int = 1
) -> Iterator[Generator]:
    """Yield a load generator with `callers` open connections, and stop it afterwards."""
    generator = Generator(target, request, callers, min(processes, callers))
    try:
        yield generator
    finally:
        generator.close()


def describe_load(rounds: Sequence[RoundResult]) -> str:
    """Return a note that says how busy the load generator and the machine were in `rounds`."""
    cores = max(round_.generator_cores for round_ in rounds)
    busy = sum(round_.busy for round_ in rounds) / len(rounds)
    note = f"generator {cores:.2f} of a core a process, machine {busy:.0%} busy"
    return note if cores < SATURATED else f"{note}: the generator is the limit"


def _build_job(target: Target, request: Request, endpoints: list[str]) -> dict[str, Any]:
    return {
        **target.tls,
        "endpoints": endpoints,
        "headers": target.headers,
        "method": request.method,
        "target": request.target,
        "body": _encode_base64(request.body),
        "digits": len(str(FIRST_NUMBER)),
    }


def append_number(text: str) -> str:
    """Return `text` followed by the placeholder for the request's number."""
    return text + PLACEHOLDER.decode()


def _encode_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _read_processor_times() -> tuple[float, float]:
    """Return the machine's busy and total processor seconds since it booted."""
    with Path("/proc/stat").open() as stat:
        fields = [int(word) for word in stat.readline().split()[1:9]]
    idle = fields[3] + fields[4]
    hertz = os.sysconf("SC_CLK_TCK")
    return (sum(fields) - idle) / hertz, sum(fields) / hertz
