"""Copies a program's output to the caller's streams, and reports output that did not arrive.

    program --pipe--> copier --> the standard output and error of `exec`

The program's writes succeed as long as the pipe has room, so it never learns of a full disk or a
closed reader. The copier therefore reports its first error to the supervisor, and `exec` fails in
the program's place. It also closes a job's pipe then, so that the job gets SIGPIPE. Any other
program continues: a server must not end with its log.

The copier is a process of root that outlives the program. Standard library only. Source:
docs/design/exec.md#standard-streams.
"""

import errno
import os
import select
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NoReturn

from strongroom.agent import linux
from strongroom.agent.programs.launch import BROKEN_PIPE, OUTPUT_LOST, Launch, complain
from strongroom.cluster.host import job_control, memory
from strongroom.cluster.host.system import Clock
from strongroom.cluster.host.tracebacks import report_uncaught

STALLED_S: Final = 10.0
"""How long a copier may make no progress after its program has ended."""
FINISH_S: Final = 120.0
"""The total time that a copier gets to finish. An outside process could write for ever."""
_TICK_MS: Final = 1_000
_CHUNK: Final = 65_536
_PROGRESS: Final = 255
"""The byte by which a copier reports progress. Its last byte is an errno instead, or 0."""


class Copier:
    """The loop of the copying process."""

    def __init__(self, targets: Mapping[int, int], reports: int, *, is_job: bool) -> None:
        """`targets`: each pipe's standard stream. `reports`: a non-blocking pipe to `Captured`."""
        self._targets = dict(targets)
        self._reports = reports
        self._is_job = is_job
        self._error = 0

    def run(
        self,
        observe: Callable[[int, bytes], None] = lambda _stream, _data: None,
        readers: Mapping[int, Callable[[], None]] | None = None,
        tick: Callable[[], object] | None = None,
    ) -> None:
        """Copy until all pipes are closed.

        `observe` gets a stream's number with its data, and with b"" at its end. `readers`: further
        descriptors, each with the function to call when it is readable. `tick` is called before
        each wait, which then lasts a second at most.
        """
        readers = readers or {}
        while self._targets:
            if tick:
                tick()
            ready = self._poll(readers, _TICK_MS if tick else None)
            for descriptor in ready & readers.keys():
                readers[descriptor]()
            for pipe, target in list(self._targets.items()):
                if pipe in ready:
                    data = os.read(pipe, _CHUNK)
                    observe(target, data)
                    is_over = not (data and self._pass_on(target, data))
                else:
                    is_over = target in ready
                if is_over:
                    os.close(pipe)
                    del self._targets[pipe]

    def report_result(self) -> None:
        """Tell the supervisor that the copy is complete, or why it is not."""
        with suppress(BrokenPipeError):  # the supervisor was killed
            write_all(self._reports, bytes([self._error]))

    def _poll(self, readers: Mapping[int, object], timeout_ms: int | None) -> set[int]:
        """Wait for readable descriptors, and for a job's streams whose reader has left."""
        poller = select.poll()
        for descriptor in (*self._targets, *readers):
            poller.register(descriptor, select.POLLIN)
        if self._is_job:
            for target in self._targets.values():
                poller.register(target, 0)  # errors and hangups are always reported
        return {descriptor for descriptor, _ in poller.poll(timeout_ms)}

    def _pass_on(self, target: int, data: bytes) -> bool:
        """Write data; return whether the program may write more."""
        try:
            write_all(target, data)
        except OSError as error:
            if self._error in {0, errno.EPIPE}:  # a closed reader must not hide a full disk
                self._error = error.errno or errno.EIO
            # Programs ignore a full disk behind standard error, so that ends no job here either.
            if self._is_job and (target == 1 or error.errno == errno.EPIPE):
                return False
        with suppress(OSError):  # the pipe may be full: it is read at the end only
            os.write(self._reports, bytes([_PROGRESS]))
        return True


class Captured:
    """The supervisor's handle on a copier, which receives its output until `finish`."""

    def __init__(
        self, copier: int, reports: int, originals: Mapping[int, int], *, is_job: bool
    ) -> None:
        """`originals`: copies of the streams as they were, by number."""
        self._copier = copier
        self._reports = reports
        self._originals = originals
        self._is_job = is_job

    def finish(self, *, was_signalled: bool) -> int:
        """Restore the streams and wait for the copier; return 0, or the exit code for lost output.

        A job waits for a slow reader, such as `less`, unless a signal has ended it.
        """
        for number, original in self._originals.items():
            os.dup2(original, number)
            os.close(original)
        with linux.closing(self._reports):
            error = self._await_result(is_limited=was_signalled or not self._is_job)
        with suppress(ChildProcessError):  # the supervisor reaps a copier that ends early
            os.waitpid(self._copier, 0)
        if error == 0:
            return 0
        if error == errno.EPIPE and self._is_job:
            return BROKEN_PIPE  # silently, as in any pipeline
        if select.select((), (2,), (), 0)[1]:  # it may be the stream that has stalled
            reason = "its copy was not completed" if error is None else os.strerror(error)
            complain(f"output of the program was lost: {reason}")
        return OUTPUT_LOST

    def _await_result(self, *, is_limited: bool) -> int | None:
        """Return the copier's errno or 0; None if it has died, or exceeded a limit and was killed.

        Its exit status cannot tell, because the supervisor may have reaped it with the program.
        """
        clock = Clock()
        until_s = clock.monotonic_s() + FINISH_S
        last = _PROGRESS
        while select.select((self._reports,), (), (), STALLED_S if is_limited else None)[0]:
            reports = os.read(self._reports, _CHUNK)
            if not reports:
                return None if last == _PROGRESS else last
            last = reports[-1]
            if is_limited and last == _PROGRESS and clock.monotonic_s() >= until_s:
                break
        # Its pipe is open or it has just reported, so it was not reaped and the pid is still its.
        os.kill(self._copier, signal.SIGKILL)
        return None


def capture(
    launch: Launch, groups: Sequence[Sequence[int]], run: Callable[[Copier], None] = Copier.run
) -> Captured:
    """Start a copier, and replace each group of standard streams with one pipe to it.

    Call it in a single-threaded process, before its namespaces change.
    """
    pipes = [(*os.pipe(), streams) for streams in groups]
    reports, reporting = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    child = os.fork()
    if child == 0:
        for descriptor in (reports, *(write for _, write, _ in pipes)):
            os.close(descriptor)
        targets = {read: streams[0] for read, _, streams in pipes}
        _run_copier(Copier(targets, reporting, is_job=launch.is_job), run)
    os.close(reporting)
    originals = {}
    for read, write, streams in pipes:
        with suppress(OSError):
            os.fchown(write, launch.uid, -1)  # so that the service can open it by name
        for stream in streams:
            originals[stream] = os.dup(stream)
            os.dup2(write, stream)
        os.close(read)
        os.close(write)
    return Captured(child, reports, originals, is_job=launch.is_job)


def _run_copier(copier: Copier, run: Callable[[Copier], None]) -> NoReturn:
    """Run a copier in a forked child, and exit without the parent's cleanup."""
    try:
        for number in job_control.CATCHABLE:
            # It must outlive the program, to pass on its last output.
            signal.signal(number, signal.SIG_IGN)
        linux.prctl(linux.PR_SET_DUMPABLE, 0)
        with suppress(OSError):
            memory.lock_memory()
        run(copier)
        copier.report_result()
    except Exception as error:  # noqa: BLE001  # the top level of this process
        report_uncaught(error)
    finally:
        os._exit(0)


def write_all(target: int, data: bytes) -> None:
    """Write all data, also to a non-blocking descriptor. Raises OSError."""
    while data:
        try:
            data = data[os.write(target, data) :]
        except BlockingIOError:
            select.select((), (target,), ())
