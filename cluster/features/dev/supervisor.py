"""Runs a dev cluster for as long as one command or shell runs, and leaves nothing behind.

    strongroom dev               waits, and forwards signals
      supervisor                 starts everything; gets SIGTERM if its parent is killed
        manager, agent, page     in sessions of their own; killed when the supervisor ends
        the command or shell     in the caller's process group, so the terminal treats it as usual

No process can clean up after its own SIGKILL, so there are two, and each cleans up after the other.
If both are killed, the cluster's processes die with them, and the next start removes the directory.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from strongroom.cluster.client.failures import explain
from strongroom.cluster.client.output import ExitCode, complain, warn
from strongroom.cluster.features.dev import kernel
from strongroom.cluster.features.dev.cluster import DevCluster, DevSettings
from strongroom.cluster.features.dev.directory import create_directory, remove_directory
from strongroom.cluster.features.dev.processes import STOP_TIMEOUT_S, end_descendants, prepare_child
from strongroom.cluster.features.dev.shell import build_environment, link_programs, prepare_shell
from strongroom.cluster.system import Clock

CANNOT_EXECUTE: Final = 126
NOT_FOUND: Final = 127
_SIGNALLED: Final = 128
_SENT_BY_KERNEL: Final = 0x80
_ENDING: Final = frozenset({signal.SIGTERM, signal.SIGHUP})
_FROM_KEYBOARD: Final = frozenset({signal.SIGINT, signal.SIGQUIT})


class _Stopped(BaseException):
    """A signal arrived while the cluster was starting."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


def run_in_dev_cluster(
    command: Sequence[str], announce: Callable[[DevCluster], None], settings: DevSettings
) -> int:
    """Run a command, or without one the user's shell; return its exit code.

    `announce` is called when the cluster is ready. Call this in a process without threads.
    """
    # A signal that the caller ignores, as nohup does, stays ignored.
    watched = {one for one in _ENDING | _FROM_KEYBOARD if signal.getsignal(one) != signal.SIG_IGN}
    watched |= {signal.SIGTERM, signal.SIGCHLD}
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_BLOCK, watched)
    kernel.adopt_orphans()
    directory, parent = create_directory(), os.getpid()
    try:
        supervisor = os.fork()
        if supervisor == 0:
            _run_supervisor(parent, DevCluster(directory, settings), command, announce, watched)
        while (code := _reap_children().get(supervisor)) is None:
            received = signal.sigwaitinfo(watched)
            if _should_forward(received):
                os.kill(supervisor, received.si_signo)
        return code
    finally:
        _clean_up(directory, report=True)


def _run_supervisor(
    parent: int,
    cluster: DevCluster,
    command: Sequence[str],
    announce: Callable[[DevCluster], None],
    watched: set[signal.Signals],
) -> NoReturn:
    code: int = ExitCode.FAILED
    try:
        kernel.set_parent_death_signal(signal.SIGTERM)
        kernel.adopt_orphans()
        if os.getppid() == parent:
            link_programs(cluster.directory)
            _start_interruptibly(cluster, watched)
            announce(cluster)
            code = _run_command(parent, cluster, command, watched)
    except _Stopped as stopped:
        code = _SIGNALLED + stopped.number
    except Exception as error:  # noqa: BLE001  # the top level of this process
        code = explain(error)
    finally:
        try:
            cluster.stop()
            _clean_up(cluster.directory, report=os.getppid() != parent)
        finally:
            os._exit(code)


def _start_interruptibly(cluster: DevCluster, watched: set[signal.Signals]) -> None:
    def stop(number: int, _frame: object) -> None:
        if not stopped:  # a second signal must not interrupt the cleanup
            stopped.append(number)
            raise _Stopped(number)

    stopped: list[int] = []
    for number in watched - {signal.SIGCHLD}:
        signal.signal(number, stop)
    try:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, watched)
        cluster.start()
    finally:
        signal.pthread_sigmask(signal.SIG_BLOCK, watched)
    if stopped:  # Python discards an exception that is raised in a finaliser
        raise _Stopped(stopped[0])


def _run_command(
    parent: int, cluster: DevCluster, command: Sequence[str], watched: set[signal.Signals]
) -> int:
    environment = build_environment(cluster.directory)
    is_shell = not command
    if is_shell:
        command, environment = prepare_shell(cluster.directory, environment)
    try:
        process = subprocess.Popen(  # noqa: S603  # the user's own command
            command,
            env=environment,
            close_fds=False,  # descriptors of the caller, as for `<(...)`; ours close by themselves
            preexec_fn=prepare_child(),  # noqa: PLW1509  # this process has no threads
        )
    except FileNotFoundError:
        complain(f"{command[0]}: not found")
        return NOT_FOUND
    except OSError as error:
        complain(f"{command[0]}: {error.strerror}")
        return CANNOT_EXECUTE
    # From now on a signal to the caller's process group, even SIGKILL, leaves this process alone.
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    with suppress(PermissionError):
        os.setpgid(0, 0)
    return _wait_for_command(parent, process.pid, cluster, watched, is_shell=is_shell)


def _wait_for_command(
    parent: int, pid: int, cluster: DevCluster, watched: set[signal.Signals], *, is_shell: bool
) -> int:
    """Forward signals until the command ends; after SIGTERM or SIGHUP it has a few seconds."""
    clock = Clock()
    deadline_s: float | None = None
    while pid not in (ended := _reap_children()):
        for name, process in cluster.processes.items():
            if process.pid in ended:
                process.returncode = ended[process.pid]
                with suppress(OSError):
                    warn(f"{cluster.describe_end(name)}; exit, and start `strongroom dev` again")
        if deadline_s is None:
            received = signal.sigwaitinfo(watched)
        elif timely := signal.sigtimedwait(watched, max(deadline_s - clock.monotonic_s(), 0)):
            received = timely
        else:
            _send_signal(pid, signal.SIGKILL)
            return _SIGNALLED + signal.SIGKILL
        if received.si_signo in _ENDING:
            deadline_s = deadline_s or clock.monotonic_s() + STOP_TIMEOUT_S
            _send_signal(pid, _choose_shell_signal(parent) if is_shell else received.si_signo)
            _send_signal(pid, signal.SIGCONT)
        elif _should_forward(received):
            _send_signal(pid, received.si_signo)
    return ended[pid]


def _choose_shell_signal(parent: int) -> int:
    """Return the signal that ends an interactive shell, which ignores SIGTERM.

    If `strongroom dev` was killed, the caller's shell has the terminal again. A shell that exits in
    order would take it away, and so end the caller's shell too.
    """
    return signal.SIGHUP if os.getppid() == parent else signal.SIGKILL


def _should_forward(received: signal.struct_siginfo) -> bool:
    """The terminal sends Ctrl-C to the whole process group, so the command has it already."""
    is_typed = received.si_signo in _FROM_KEYBOARD and received.si_code == _SENT_BY_KERNEL
    return received.si_signo != signal.SIGCHLD and not is_typed


def _send_signal(pid: int, number: int) -> None:
    with suppress(PermissionError):  # the command is sudo, for example
        os.kill(pid, number)


def _reap_children() -> dict[int, int]:
    """Return the children that have ended, adopted ones too, with their exit codes."""
    ended: dict[int, int] = {}
    with suppress(ChildProcessError):
        while (found := os.waitpid(-1, os.WNOHANG))[0]:
            code = os.waitstatus_to_exitcode(found[1])
            ended[found[0]] = code if code >= 0 else _SIGNALLED - code
    return ended


def _clean_up(directory: Path, *, report: bool) -> None:
    end_descendants()
    try:
        remove_directory(directory)
    except OSError as error:
        if report:
            warn(f"{error.filename}: {error.strerror}; remove {directory} yourself")
    with suppress(OSError):
        sys.stderr.flush()
