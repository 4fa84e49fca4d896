"""Compares reads of a secret from the agent's socket with reads from OpenBao on a unix socket.

OpenBao gets its fastest setup: one server, storage in memory, no TLS and no audit device. Its token
may read that one secret. The agent audits no read either: the manager recorded the delivery to the
node once. Both get the same requests from `local_callers`, in alternating rounds. OpenBao keeps its
connections open, even when it is compared with the agent's default of closing each connection.
"""

import base64
import contextlib
import json
import os
import socket
import statistics
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from subprocess import check_output
from typing import Any, Final

import msgspec

from bench.peers import local_callers
from bench.peers.local_callers import Job, Outcome
from bench.peers.openbao import PROGRAM
from bench.peers.sides import AHEAD_OF, OPENBAO, CannotRun
from bench.rows import Row
from bench.testbed import SECRET, SERVICE, UID, VALUE_BYTES, read_processor_s
from tests.harness.clusters.running import Process, running_cluster, wait_until

TARGET: Final = f"/v1/secret/data/{SECRET}"
CALLERS: Final = (16, 64)
KEEP_ALIVE_SERVICE: Final = "kept-alive"
WARM_UP_S: Final = 0.3


@dataclass(frozen=True, slots=True)
class Server:
    """A server under test, which serves the secret `value` on a unix socket to the user `uid`."""

    name: str
    note: str
    pid: int
    socket: Path
    uid: int
    token: str
    value: str


@dataclass(frozen=True, slots=True)
class Sample:
    """The outcome of one round of reads, and the processor time that the server used for it."""

    outcome: Outcome
    server_s: float

    @property
    def rate(self) -> float:
        """The number of correct reads per second."""
        return self.outcome.reads / self.outcome.seconds


def compare_local_reads(*, full: bool) -> list[Row]:
    """Compare the read rates of an agent and OpenBao. Raises CannotRun if either cannot start."""
    if PROGRAM is None:
        raise CannotRun("OpenBao is not installed; run `make bench-peers`")
    if os.geteuid() != 0:
        raise CannotRun("an agent needs root")
    rounds, seconds = (7, 1.0) if full else (3, 0.5)
    value = base64.b64encode(os.urandom(VALUE_BYTES * 3 // 4)).decode()
    found: list[Row] = []
    outcomes: dict[str, list[Outcome]] = defaultdict(list)
    with _start_agent(value) as (default, persistent), _start_openbao(PROGRAM, value) as peer:
        for server in (default, persistent, peer):
            measure_reads(server, 16, WARM_UP_S, keep_alive=True)
        for ours, suffix, keep_alive in (
            (default, "", True),
            (persistent, ", --keep-alive", True),
            (default, ", a connection each read", False),
        ):
            for callers in CALLERS:
                work = f"read 1 KB on the local socket, {callers} callers{suffix}"
                measure = partial(
                    measure_reads, callers=callers, seconds=seconds, keep_alive=keep_alive
                )
                samples = _take_turns(ours, peer, measure, rounds)
                found += _compare(work, samples)
                for server, taken in samples.items():
                    outcomes[server.name] += [round_.outcome for round_ in taken]
    return found + [_count_failures(name, taken) for name, taken in outcomes.items()]


def measure_reads(server: Server, callers: int, seconds: float, *, keep_alive: bool) -> Sample:
    """Read from `server` for `seconds` over `callers` connections, and return the results.

    Without `keep_alive`, each request has the header `Connection: close`.
    """
    job = Job(
        str(server.socket), server.uid, TARGET, server.token, server.value,
        callers, keep_alive, seconds,
    )  # fmt: skip
    before = read_processor_s(server.pid)
    printed = check_output(
        [sys.executable, "-I", local_callers.__file__], input=msgspec.json.encode(job)
    )
    return Sample(msgspec.json.decode(printed, type=Outcome), read_processor_s(server.pid) - before)


def _take_turns(
    ours: Server, peer: Server, measure: Callable[[Server], Sample], rounds: int
) -> dict[Server, list[Sample]]:
    samples: dict[Server, list[Sample]] = {ours: [], peer: []}
    for turn in range(rounds):
        for server in (peer, ours) if turn % 2 else (ours, peer):
            samples[server].append(measure(server))
            sys.stderr.write(f"local reads: {server.name} {samples[server][-1].rate:.0f}\n")
    return samples


def _compare(work: str, samples: dict[Server, list[Sample]]) -> Iterator[Row]:
    for server, found in samples.items():
        note = f"{server.note}; {_describe_cost(found)}"
        yield Row.of(f"{work}: {server.name}", "1/s", [round_.rate for round_ in found], note=note)
    ahead = [mine.rate / other.rate for mine, other in zip(*samples.values(), strict=True)]
    yield Row.of(f"{work}{AHEAD_OF}{OPENBAO}", "times", ahead)


def _count_failures(side: str, outcomes: Sequence[Outcome]) -> Row:
    failures = sum((Counter(outcome.failures) for outcome in outcomes), Counter())
    reads = sum(outcome.reads for outcome in outcomes) + failures.total()
    note = "; ".join([f"of {reads}", *(f"{why}: {n}" for why, n in failures.items())])
    name = f"failed reads in all of these rounds: {side}"
    return Row.of(name, "count", [failures.total()], note=note)


def _describe_cost(samples: Sequence[Sample]) -> str:
    reads = max(sum(round_.outcome.reads for round_ in samples), 1)
    each_ms = sum(round_.server_s for round_ in samples) / reads * 1_000
    generator = statistics.mean(
        round_.outcome.processor_s / round_.outcome.seconds for round_ in samples
    )
    return f"{each_ms:.3f} ms of processor time each; generator {generator:.2f} of a core"


@contextlib.contextmanager
def _start_agent(value: str) -> Iterator[list[Server]]:
    """Start an agent; yield two sockets that serve `value`, without and with HTTP keep-alive."""
    note = "by the caller's uid; the delivery to the node is audited, a read is not"
    with running_cluster() as cluster:
        agent = cluster.add_agent(flags=("--keep-alive", KEEP_ALIVE_SERVICE))
        cluster.create_secret(SECRET, value.encode())
        servers = []
        for uid, service in enumerate((SERVICE, KEEP_ALIVE_SERVICE), UID):
            cluster.create_service(service, uid, SECRET)
            path = agent.run_dir / "workload" / service / "workload.sock"
            wait_until(path.exists, "the service has its socket")
            servers.append(Server("Strongroom", note, agent.pid, path, uid, "none", value))
        yield servers


@contextlib.contextmanager
def _start_openbao(program: Path, value: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="sr-bao-") as base:
        path, config = Path(base, "bao.sock"), Path(base, "server.hcl")
        config.write_text(f'storage "inmem" {{}}\nlistener "unix" {{\n  address = "{path}"\n}}\n')
        argv = [str(program), "server", f"-config={config}"]
        process = Process("bao", argv, Path(base, "log"), {"HOME": base})
        process.start()
        try:
            token = _fill_openbao(path, value)
            note = "in memory; by a token for this one path; no audit device"
            yield Server("OpenBao", note, process.pid, path, os.geteuid(), token, value)
        except BaseException:
            sys.stderr.write(f"--- OpenBao\n{process.text()[-3000:]}\n")
            raise
        finally:
            process.kill()


def _fill_openbao(path: Path, value: str) -> str:
    """Initialise and unseal the server, store the secret, and return a token that can read it."""

    def post(route: str, token: str = "", **body: object) -> dict[str, Any]:
        def attempt() -> bytes:  # a new server or mount refuses at first
            with contextlib.closing(HTTPConnection("localhost")) as connection:
                connection.sock = socket.socket(socket.AF_UNIX)
                connection.sock.settimeout(30)
                connection.sock.connect(str(path))
                headers = {"x-vault-token": token}
                connection.request("POST", f"/v1/{route}", json.dumps(body), headers)
                response = connection.getresponse()
                content = response.read()
            if response.status >= 300:
                raise OSError(f"status {response.status}: {content!r}")
            return content or b"{}"

        return dict(json.loads(wait_until(attempt, f"OpenBao takes {route}")))

    made = post("sys/init", secret_shares=1, secret_threshold=1)
    post("sys/unseal", key=made["keys"][0])
    root = made["root_token"]
    post("sys/mounts/secret", root, type="kv", options={"version": "2"})
    post(f"secret/data/{SECRET}", root, data={"value": value})
    policy = f'path "secret/data/{SECRET}" {{ capabilities = ["read"] }}'
    post("sys/policies/acl/reader", root, policy=policy)
    created = post("auth/token/create", root, policies=["reader"], no_default_policy=True)
    return str(created["auth"]["client_token"])
