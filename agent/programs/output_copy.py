"""Copies a program's output to the standard streams of `exec`, and reports lost output.

    program --pipe--> copier --> the standard output and error of `exec`

The program writes only to the pipe, so it never learns of errors such as a full disk. The copier
therefore reports its first error to `exec`, which fails in the program's place.

After an error, a job (`exec --job`) gets SIGPIPE. Any other program continues, because a server
must not exit when its log fails.

The copier runs as root, and outlives the program. Standard library only. Source:
docs/design/exec.md#standard-streams.
"""

import errno
import os
import select
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NoReturn

from strongroom.agent.host import linux
from strongroom.agent.programs.launch import BROKEN_PIPE, OUTPUT_LOST, Launch, complain
from strongroom.cluster.host import job_control, memory
from strongroom.cluster.host.system import Clock
from strongroom.cluster.host.tracebacks import report_uncaught
from strongroom.cluster.protocol.dumps import forbid_dumps

STALLED_S: Final = 10.0
"""How long the copying of output may stall after the program has exited."""
FINISH_S: Final = 120.0
"""The total time allowed for copying the remaining output after the program has exited.

Without a limit, another process that has the pipe open could keep writing for ever.
"""
_TICK_MS: Final = 1_000
_CHUNK: Final = 65_536
_PROGRESS: Final = 255
"""The byte that the copying process sends to the supervisor after each chunk of output.

When copying ends, the process sends an errno instead, or 0 for success.
"""


class Copier:
    """Copies a program's output from pipes to standard output and standard error."""

    def __init__(self, targets: Mapping[int, int], reports: int, *, is_job: bool) -> None:
        """Prepare to copy from pipes to standard streams.

        `targets` maps the file descriptor of each pipe to its destination stream. `reports` is a
        non-blocking pipe on which progress and errors are reported to the supervisor.
        """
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
        """Copy the program's output until all pipes are closed.

        - `observe(stream, data)` is called for each chunk of output. Empty data means that the
          stream has ended.
        - `readers` maps extra file descriptors to callbacks, which run when there is input.
        - `tick` is called on each pass of the loop, and once a second while there is no output.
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
        """Send the supervisor 0 if all output was copied, or else the errno of the failure."""
        with suppress(BrokenPipeError):  # the supervisor was killed
            write_all(self._reports, bytes([self._error]))

    def _poll(self, readers: Mapping[int, object], timeout_ms: int | None) -> set[int]:
        """Wait for input, and return the file descriptors that are readable.

        A job (`exec --job`) must stop when nobody reads its output. So for a job, the result also
        includes the output streams that have lost their reader.
        """
        poller = select.poll()
        for descriptor in (*self._targets, *readers):
            poller.register(descriptor, select.POLLIN)
        if self._is_job:
            for target in self._targets.values():
                poller.register(target, 0)  # errors and hangups are always reported
        return {descriptor for descriptor, _ in poller.poll(timeout_ms)}

    def _pass_on(self, target: int, data: bytes) -> bool:
        """Write `data` to `target`; return False if the program's pipe should now be closed."""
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
    """The supervisor's handle on the process that copies the program's output.

    The supervisor's own output also goes through that process until `finish` is called.
    """

    def __init__(
        self, copier: int, reports: int, originals: Mapping[int, int], *, is_job: bool
    ) -> None:
        """Create a handle on the process that copies the output.

        - `copier` is the pid of that process.
        - `reports` is the pipe on which it reports progress and errors.
        - `originals` has duplicates of the original stdout (key 1) and stderr (key 2), to restore
          them.
        - `is_job` says whether the program runs under `exec --job`.
        """
        self._copier = copier
        self._reports = reports
        self._originals = originals
        self._is_job = is_job

    def finish(self, *, was_signalled: bool) -> int:
        """Restore standard output and error, and wait until the remaining output is copied.

        Return 0, or a non-zero exit code if output was lost.

        The wait normally has a timeout. A job (`exec --job`) has none, because a slow reader such
        as `less` may still want the output. `was_signalled` means that a signal killed the program;
        then even a job has the timeout.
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
        """Wait for the copying process to finish; return 0 for success, or else an errno.

        If `is_limited` is true, the process is killed after a timeout. Returns None if it ended
        without a result. Its exit status cannot be used, because the process may already have been
        reaped.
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
    """Redirect this process's output into pipes, and fork a process that copies from them.

    `groups` says which streams share a pipe. For example, `[[1, 2]]` puts stdout and stderr into
    one pipe, and `[[1], [2]]` gives each its own. The forked process calls `run`.

    The calling process must be single-threaded, and must not have changed its namespaces yet.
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
        forbid_dumps()
        with suppress(OSError):
            memory.lock_memory()
        run(copier)
        copier.report_result()
    except Exception as error:  # noqa: BLE001  # the top level of this process
        report_uncaught(error)
    finally:
        os._exit(0)


def write_all(target: int, data: bytes) -> None:
    """Write all of `data` to `target`, even if `target` is non-blocking. Raises OSError."""
    while data:
        try:
            data = data[os.write(target, data) :]
        except BlockingIOError:
            select.select((), (target,), ())
