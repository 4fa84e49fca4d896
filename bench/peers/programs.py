"""Compares `strongroom-agent get` with `bao kv get`, and `strongroom-agent exec` with `bao agent`.

The figures are those of the commands and their supervisors, without the servers that they call.
docs/design/benchmarks.md#the-agents-commands describes the method.
"""

import base64
import contextlib
import os
import re
import resource
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, NamedTuple

from bench import targets
from bench.installed import install_agent_commands
from bench.peers import openbao
from bench.peers.sides import AHEAD_OF, OPENBAO, OURS, CannotRun
from bench.published import ROOT
from bench.rows import Row
from bench.testbed import SECRET, SERVICE, UID, VALUE_BYTES
from strongroom.agent.programs.restart import PROBATION_S
from tests.harness.clusters.running import running_cluster
from tests.harness.host.processes import list_children

PROGRAMS: Final = 30
STARTS_BESIDE_PEER: Final = 5
IDLE_WINDOW_S: Final = 10.0
START_PAUSE_S: Final = 0.2
"""The pause between starting two programs. A burst can make the servers lose their leader."""
LOGGED_SERVICE: Final = "logged"
RESTARTABLE: Final = ("--secrets-as-env", "--restart-on-change")
STARTED: Final = "the-program-has-started"
SHORT_PROGRAM: Final = ("/bin/echo", STARTED)
IDLE_PROGRAM: Final = ("/bin/sh", "-c", f"echo {STARTED}; exec sleep 600")


@dataclass(frozen=True, slots=True)
class Command:
    """A command, and the line of output that shows that it has done its work."""

    argv: Sequence[str | Path]
    expected: str = field(default=STARTED, repr=False)
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    uid: int | None = None

    def start(self) -> subprocess.Popen[str]:
        """Start the command, with both output streams in one pipe."""
        return subprocess.Popen(
            self.argv, env=self.environment, user=self.uid, group=self.uid, cwd="/", text=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip

    def wait_for_output(self, process: subprocess.Popen[str]) -> None:
        """Read output until the line that signals success, so that a quick failure is not timed."""
        assert process.stdout is not None
        if not any(line.strip() == self.expected for line in process.stdout):
            raise AssertionError(f"{self} ended without its output")


class Timings(NamedTuple):
    """The latency to the expected output, and the processor time, of each run of one command."""

    until_output_ms: list[float]
    processor_ms: list[float]


@dataclass(frozen=True, slots=True)
class Installation:
    """A virtual environment with `strongroom-agent`, and the run directory of a running agent."""

    scripts: Path
    run_dir: Path

    def build_get(self, value: str, *flags: str) -> Command:
        """Return a `strongroom-agent get` command that is expected to print `value`."""
        socket = self.run_dir / "workload" / SERVICE / "workload.sock"
        words = ("get", *flags, SECRET, "--socket", str(socket))
        return Command((self.scripts / "strongroom-agent", *words), value, uid=UID)

    def build_exec(self, program: Sequence[str], *flags: str, service: str = SERVICE) -> Command:
        """Return a `strongroom-agent exec` command that runs `program`."""
        words = ("exec", "--run-dir", str(self.run_dir), "--service", service, *flags)
        return Command((self.scripts / "strongroom-agent", *words, "--", *program))


def compare_commands(*, full: bool) -> list[Row]:
    """Compare the agent's commands with OpenBao's. Raises CannotRun if either cannot start."""
    if os.geteuid() != 0:
        raise CannotRun("an agent needs root")
    rounds = 25 if full else 5
    value = base64.b64encode(os.urandom(VALUE_BYTES * 3 // 4)).decode()
    with openbao.start_servers(openbao.PRODUCTION_TIMING) as bao, running_cluster() as cluster:
        bao.call(bao.find_leader(), "POST", f"secret/data/{SECRET}", {"data": {"value": value}})
        run_dir = cluster.add_agent().run_dir
        cluster.create_secret(SECRET, value.encode())
        cluster.create_service(SERVICE, UID, SECRET)
        cluster.create_service(LOGGED_SERVICE, UID + 1, SECRET, logs=True)
        short, idle = (
            Command(argv, environment={"HOME": str(bao.base)})
            for argv in openbao.configure_supervisors(bao, SHORT_PROGRAM, IDLE_PROGRAM)
        )
        words = ("kv", "get", "-mount=secret", "-field=value", SECRET)
        get = Command((bao.program, *words), value, bao.client_environment())
        with install_agent_commands(ROOT) as scripts:
            ours = Installation(scripts, run_dir)
            return [
                *_measure_get(ours, get, rounds),
                *_measure_start(ours, short, STARTS_BESIDE_PEER),
                _compare_with_baseline(ours, rounds),
                *_measure_idle(ours, idle),
            ]


def _measure_get(ours: Installation, peer: Command, rounds: int) -> Iterator[Row]:
    commands = ours.build_get(peer.expected), ours.build_get(peer.expected, "-n")
    plain, newline, theirs = take_turns([*commands, peer], rounds)
    yield from _compare("get, until the value", "ms", plain.until_output_ms, theirs.until_output_ms)
    for work, own in zip(targets.GET_PROCESSOR, (plain, newline), strict=True):
        yield from _compare(work, "ms", own.processor_ms, theirs.processor_ms)
    if (valgrind := shutil.which("valgrind")) is None:
        yield Row.missing("instructions of get", "valgrind is not installed")
        return
    # `get` skips the interpreter's shutdown, so the bare Python does too.
    python = Command((ours.scripts / "python", "-I", "-c", "import os; os._exit(0)"))
    bare = _count_instructions(valgrind, python)
    for work, command in zip(targets.GET_INSTRUCTIONS, commands, strict=True):
        count = _count_instructions(valgrind, command)
        yield Row.of(f"{work}: {OURS}", "ratio", [count / bare], note=f"{count:,} over {bare:,}")


def _measure_start(ours: Installation, peer: Command, rounds: int) -> Iterator[Row]:
    own, theirs = take_turns([ours.build_exec(SHORT_PROGRAM, *RESTARTABLE), peer], rounds)
    work = "exec of a restartable program"
    yield from _compare(f"{work}, until it runs", "ms", own.until_output_ms, theirs.until_output_ms)
    yield from _compare(f"{work}, processor time", "ms", own.processor_ms, theirs.processor_ms)


def _compare_with_baseline(ours: Installation, rounds: int) -> Row:
    export = ["git", "-C", str(ROOT), "archive", targets.EXEC_BASELINE]
    try:
        archive = subprocess.check_output(export)
    except OSError, subprocess.CalledProcessError:
        return Row.missing(targets.EXEC_OVER_BASELINE, "this checkout lacks that commit")
    with tempfile.TemporaryDirectory(prefix="sr-baseline-") as source:
        subprocess.run(["tar", "-xC", source], input=archive, check=True)
        with install_agent_commands(Path(source)) as scripts:
            sides = ours, replace(ours, scripts=scripts)
            new, old = take_turns([side.build_exec(SHORT_PROGRAM) for side in sides], rounds)
    ratios = _divide(new.processor_ms, old.processor_ms)
    return Row.of(f"{targets.EXEC_OVER_BASELINE}: {OURS}", "ratio", ratios)


def _measure_idle(ours: Installation, peer: Command) -> Iterator[Row]:
    for kind, service in (("programs", SERVICE), ("programs with --logs", LOGGED_SERVICE)):
        with _run_many(ours.build_exec(IDLE_PROGRAM, service=service)) as pids:
            yield Row.of(f"memory for {PROGRAMS} {kind}: {OURS}", "MB", [_read_memory_mb(pids)])
    with _run_many(ours.build_exec(IDLE_PROGRAM, *RESTARTABLE)) as own, _run_many(peer) as theirs:
        time.sleep(PROBATION_S + 5)
        own_before_s, their_before_s = _read_processor_s(own), _read_processor_s(theirs)
        time.sleep(IDLE_WINDOW_S)
        own_share = (_read_processor_s(own) - own_before_s) / IDLE_WINDOW_S
        their_share = (_read_processor_s(theirs) - their_before_s) / IDLE_WINDOW_S
        work = f"memory for {PROGRAMS} restartable programs"
        yield from _compare(work, "MB", [_read_memory_mb(own)], [_read_memory_mb(theirs)])
    yield from _compare(targets.IDLE_PROGRAMS, "%", [100 * own_share], [100 * their_share])


def take_turns(commands: Sequence[Command], rounds: int) -> list[Timings]:
    """Time the commands in turn, `rounds` times each, after a round that warms the disk cache."""
    timings = [Timings([], []) for _ in commands]
    for turn in range(rounds + 1):
        for command, samples in zip(commands, timings, strict=True):
            used_s, started_s = _read_children_processor_s(), time.perf_counter()
            with command.start() as process:
                command.wait_for_output(process)
                waited_s = time.perf_counter() - started_s
                process.communicate()
            if turn:
                samples.until_output_ms.append(waited_s * 1_000)
                samples.processor_ms.append((_read_children_processor_s() - used_s) * 1_000)
    return timings


def _compare(work: str, unit: str, own: Sequence[float], theirs: Sequence[float]) -> Iterator[Row]:
    yield Row.of(f"{work}: {OURS}", unit, own)
    yield Row.of(f"{work}: {OPENBAO}", unit, theirs)
    yield Row.of(f"{work}{AHEAD_OF}{OPENBAO}", "times", _divide(theirs, own))


def _divide(samples: Sequence[float], divisors: Sequence[float]) -> list[float]:
    return [sample / divisor for sample, divisor in zip(samples, divisors, strict=True)]


@contextlib.contextmanager
def _run_many(command: Command) -> Iterator[list[int]]:
    """Run `PROGRAMS` idle programs; yield the ids of all processes that supervise them."""
    with contextlib.ExitStack() as stack:
        processes = []
        for _ in range(PROGRAMS):
            processes.append(stack.enter_context(command.start()))
            stack.callback(processes[-1].terminate)
            time.sleep(START_PAUSE_S)
        for process in processes:
            command.wait_for_output(process)
        yield [pid for process in processes for pid in _list_supervisors(process.pid)]


def _list_supervisors(pid: int) -> Iterator[int]:
    if Path(f"/proc/{pid}/comm").read_text().strip() not in {"sh", "sleep"}:
        yield pid
        for child in list_children(pid):
            yield from _list_supervisors(child)


def _read_memory_mb(pids: Sequence[int]) -> float:
    """Return the processes' total memory (PSS) in MB, which counts shared pages only once."""
    reports = "".join(Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids)
    return sum(map(int, re.findall(r"^Pss: +(\d+)", reports, re.MULTILINE))) * 1_024 / 1e6


def _read_processor_s(pids: Sequence[int]) -> float:
    """Return the processes' processor seconds, more precisely than /proc/PID/stat would."""
    threads = (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def _read_children_processor_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _count_instructions(valgrind: str, command: Command) -> int:
    flags = ("--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null", "--vgdb=no")
    with replace(command, argv=(valgrind, *flags, *command.argv)).start() as process:
        count = re.search(r"I +refs: +([\d,]+)", process.communicate()[0])
    if process.returncode or count is None:
        raise AssertionError(f"{command} failed under valgrind")
    return int(count[1].replace(",", ""))
