"""Runs a dev cluster for as long as one command or shell runs, and then removes the cluster.

The process tree is:

    strongroom dev               forwards signals, and suspends itself when the command does
      supervisor                 starts everything; gets SIGTERM if its parent is killed
        manager, agent, page     in their own process sessions; killed when the supervisor ends
        the command or shell     in the original process group, so job control works as usual

A process cannot clean up after SIGKILL. So if either `strongroom dev` or the supervisor is killed,
the survivor cleans up. If both are killed, the cluster's processes die with them, and the next
`strongroom dev` removes the cluster's directory.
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
from strongroom.cluster.features.dev.hook_passwords import warn_of_hook_passwords
from strongroom.cluster.features.dev.processes import STOP_TIMEOUT_S, end_descendants, prepare_child
from strongroom.cluster.features.dev.shell import build_environment, link_programs, prepare_shell
from strongroom.cluster.host import job_control

CANNOT_EXECUTE: Final = 126
NOT_FOUND: Final = 127
_SIGNALLED: Final = 128
_ENDING: Final = frozenset({signal.SIGTERM, signal.SIGHUP})
_FROM_KEYBOARD: Final = frozenset({signal.SIGINT, signal.SIGQUIT})
_OTHERS: Final = job_control.CATCHABLE - _ENDING
"""The signals that are just forwarded to the user's command, without starting a shutdown.

These are all catchable signals except SIGTERM and SIGHUP. Even ignored signals are forwarded,
because the command may install its own handler.
"""


class _Stopped(BaseException):
    """A signal arrived while the cluster was starting."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


def run_in_dev_cluster(
    command: Sequence[str], announce: Callable[[DevCluster], None], settings: DevSettings
) -> int:
    """Start a temporary cluster, run `command`, and return the command's exit code.

    If `command` is empty, the user's shell is run. `announce` is called when the cluster is ready.
    This function forks, so the process must have no other threads.
    """
    # A signal that the caller ignores, as nohup does, stays ignored.
    watched = {
        number for number in _ENDING | _FROM_KEYBOARD if signal.getsignal(number) != signal.SIG_IGN
    }
    watched.add(signal.SIGTERM)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_BLOCK, watched | _OTHERS)
    if not kernel.adopt_orphans():
        warn("this system cannot track programs whose parent has ended; they may keep running")
    directory, parent = create_directory(), os.getpid()
    stops = job_control.StopReports()
    was_interrupted = False
    try:
        supervisor = os.fork()
        if supervisor == 0:
            _run_supervisor(
                parent, DevCluster(directory, settings), command, announce, watched, stops
            )
        os.close(stops.writer)
        while (code := _reap_children().get(supervisor)) is None:
            stops.follow()
            received = signal.sigwaitinfo(watched | _OTHERS)
            if received.si_signo in _ENDING or _should_forward(received):
                os.kill(supervisor, received.si_signo)
            elif received.si_signo == signal.SIGINT:
                was_interrupted = True
    finally:
        _clean_up(directory, report=True)
    if was_interrupted and code == job_control.INTERRUPTED and job_control.is_called_by_shell():
        job_control.die_of_interrupt()
    return code


def _run_supervisor(
    parent: int,
    cluster: DevCluster,
    command: Sequence[str],
    announce: Callable[[DevCluster], None],
    watched: set[signal.Signals],
    stops: job_control.StopReports,
) -> NoReturn:
    code: int = ExitCode.FAILED
    try:
        kernel.set_parent_death_signal(signal.SIGTERM)
        kernel.adopt_orphans()
        if os.getppid() == parent:
            link_programs(cluster.directory)
            _start_interruptibly(cluster, watched)
            announce(cluster)
            code = _run_command(parent, cluster, command, watched, stops)
            warn_of_hook_passwords(cluster.directory)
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
    for number in watched:
        signal.signal(number, stop)
    try:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, watched)
        cluster.start()
    finally:
        signal.pthread_sigmask(signal.SIG_BLOCK, watched)
    if stopped:  # Python discards an exception that is raised in a finaliser
        raise _Stopped(stopped[0])


def _run_command(
    parent: int,
    cluster: DevCluster,
    command: Sequence[str],
    watched: set[signal.Signals],
    stops: job_control.StopReports,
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
    with suppress(PermissionError):
        os.setpgid(0, 0)
    return _wait_for_command(parent, process.pid, cluster, watched, stops, is_shell=is_shell)


def _wait_for_command(
    parent: int,
    pid: int,
    cluster: DevCluster,
    watched: set[signal.Signals],
    stops: job_control.StopReports,
    *,
    is_shell: bool,
) -> int:
    """Forward signals to the user's command until it exits, and return its exit code.

    `pid` is the command's process id, and `parent` is that of `strongroom dev`. The function waits
    for the signals in `watched` and `_OTHERS`. It uses `stops` to tell the parent when the command
    is suspended, as by Ctrl-Z.

    After SIGTERM or SIGHUP, the command has `STOP_TIMEOUT_S` to exit, and is then killed.
    """
    is_ending = False
    while pid not in (ended := _reap_children()):
        for name, process in cluster.processes.items():
            if process.pid in ended:
                process.returncode = ended[process.pid]
                with suppress(OSError):
                    warn(f"{cluster.describe_end(name)}; exit, and start `strongroom dev` again")
        _report_stop(pid, stops)
        received = signal.sigwaitinfo(watched | _OTHERS)
        if (received.si_signo, received.si_code) == (signal.SIGALRM, job_control.SENT_BY_KERNEL):
            _send_signal(pid, signal.SIGKILL)
            return _SIGNALLED + signal.SIGKILL
        if received.si_signo in _ENDING:
            if not is_ending:
                signal.setitimer(signal.ITIMER_REAL, STOP_TIMEOUT_S)
            is_ending = True
            _send_signal(pid, _choose_shell_signal(parent) if is_shell else received.si_signo)
            _send_signal(pid, signal.SIGCONT)
        elif _should_forward(received):
            _send_signal(pid, received.si_signo)
    return ended[pid]


def _choose_shell_signal(parent: int) -> int:
    """Return the signal with which to end the dev cluster's interactive shell.

    Such a shell ignores SIGTERM, so the signal is normally SIGHUP.

    `parent` is the pid of `strongroom dev`. If that process has died, the user's original shell has
    the terminal again. A clean exit of the dev shell would take the terminal away, and so end the
    original shell too. In that case, the signal is SIGKILL.
    """
    return signal.SIGHUP if os.getppid() == parent else signal.SIGKILL


def _should_forward(received: signal.struct_siginfo) -> bool:
    return job_control.should_forward(received.si_signo, received.si_code, received.si_pid)


def _report_stop(pid: int, stops: job_control.StopReports) -> None:
    with suppress(ChildProcessError):  # it has just ended
        if change := os.waitid(os.P_PID, pid, os.WSTOPPED | os.WCONTINUED | os.WNOHANG):
            stops.send(change.si_status if change.si_code == os.CLD_STOPPED else 0)


def _send_signal(pid: int, number: int) -> None:
    with suppress(PermissionError):  # the command is sudo, for example
        os.kill(pid, number)


def _reap_children() -> dict[int, int]:
    """Reap all exited children, including adopted orphans, and return their exit codes by pid."""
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
