"""Runs a program as a service: in new namespaces, unprivileged, under a supervisor.

`strongroom-agent exec` starts as root, and must end up with an ordinary program that finds its own
secrets at a fixed path, and sees neither the files nor the processes of other services. Linux
*namespaces* give a process its own view of mounts and processes. That takes three processes:

    supervisor (root, own mount namespace)      waits, forwards signals, returns the exit code
      init (pid 1 of a new pid namespace)       mounts /proc, drops all privileges, reaps children
        service                                 the program

A process cannot enter a new pid namespace itself; only its children do. An ordinary program should
not run as pid 1, because pid 1 must reap orphans and receives only the signals that it handles.

The program sees its service's tmpfs at /run/secrets and its workload socket in /run/strongroom. An
empty tmpfs covers the directories of all other services. The supervisor is not a child of the
agent, so the program keeps running if the agent exits. If the supervisor dies, pid 1 gets SIGKILL,
which kills every process in the namespace.

The agent's own commands, such as health checks, share the pid namespace of the service's running
program, so that they can signal it (`nginx -s reload`). That namespace has a pid 1 already, so a
*warden* cleans up instead:

    supervisor (root)
      warden (root, in the program's pid namespace)   kills the command's remaining processes
        command

Everything is imported before privileges are dropped, because the service's uid may not be able to
read Python's directory. Standard library only. Source: docs/design/exec.md, pid_namespaces(7),
mount_namespaces(7), capabilities(7).
"""

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from strongroom.agent.host import linux
from strongroom.agent.programs import supervision
from strongroom.agent.programs.confinement import mount_namespace
from strongroom.agent.programs.confinement.account import AccountEntries
from strongroom.agent.programs.confinement.privileges import drop_rights
from strongroom.agent.programs.final_program import run_program
from strongroom.agent.programs.launch import FAILED_BEFORE_EXEC, PRIVATE_DIRECTORY, Launch, complain
from strongroom.agent.programs.mount_watch import REPLACED, MountWatch
from strongroom.agent.programs.standard_streams import capture_output, opened_by_name, share_pipes
from strongroom.cluster.host.job_control import INTERRUPTED, StopReports
from strongroom.cluster.host.tracebacks import report_uncaught

if TYPE_CHECKING:
    from strongroom.agent.programs.notify_relay import NotifyRelay

_SIGNALLED = 128


def exec_service(launch: Launch) -> int:
    """Run a service's program; return its exit code, or 128 + the signal that killed it.

    These exit codes have special meanings:

    - 75: the program was terminated because its service got a new mount
    - 125: the sandbox could not be set up
    - 126: the program is not executable
    - 127: the program does not exist

    Raises OSError or ValueError for a failure before any process is started, and Interrupted after
    Ctrl-C. Call this function as root in a dedicated, single-threaded process, because it changes
    the process's namespaces and signal mask.
    """
    if launch.uid == 0 or launch.gid == 0:
        raise ValueError("a service never runs as root; give it its own uid and gid")
    try:
        cwd = os.getcwd()  # noqa: PTH109  # a string for chdir by path, see run_program
    except FileNotFoundError:
        raise ValueError("the current directory was deleted; start in one that exists") from None
    captured = capture_output(launch)
    code = INTERRUPTED
    try:
        with opened_by_name(launch):
            code = _run_supervisor(launch, cwd)
    finally:
        if captured is not None and (loss := captured.finish(was_signalled=code > _SIGNALLED)):
            launch.note_loss(loss)
    return code


def _run_supervisor(launch: Launch, cwd: str) -> int:
    """Set up the namespaces, fork the process that runs the program, and return its exit code."""
    # Only the supervisor keeps the writing end, so its child can see whether it has died.
    alive_read, alive_write = os.pipe()
    watch = MountWatch(launch.mount_path)
    linux.unshare(linux.CLONE_NEWNS | linux.CLONE_NEWIPC)
    is_beside = launch.beside is not None and _enter_pid_namespace(launch.beside)
    if not is_beside:
        linux.unshare(linux.CLONE_NEWPID)
    mount_namespace.arrange_mounts(launch)
    entries, relay = _fill_private_directory(launch)
    watches = (watch, *launch.watches, *entries)
    stops = StopReports()
    readers = {stops.reader: stops.follow}
    if relay is not None:
        launch = launch._replace(environment={**relay.variables, **(launch.environment or {})})
        readers[relay.socket.fileno()] = relay.relay
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if the caller ignores it, no child has a status
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, supervision.WAITED)
    init = os.fork()
    if init == 0:
        os.close(alive_write)
        for inherited in watches:
            inherited.close()
        if is_beside:
            _run_and_exit(lambda: _run_warden(launch, cwd, mask, alive_read))
        _run_and_exit(lambda: _run_init(launch, cwd, mask, alive_read, stops))
    os.close(alive_read)
    os.close(stops.writer)
    try:
        code = supervision.supervise(init, watches, readers, watch.mount_table)
        return REPLACED if watch.has_terminated_program else code
    finally:
        watch.close()
        if relay is not None:
            relay.socket.close()
        os.close(stops.reader)
        os.close(alive_write)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _fill_private_directory(launch: Launch) -> tuple[list[AccountEntries], "NotifyRelay | None"]:
    """Give the program an /etc/passwd entry and an sd_notify socket, if it needs them.

    Both are stored in `PRIVATE_DIRECTORY`, a tmpfs that exists only in the sandbox. Most programs
    work without them, so a failure only prints a warning.

    The caller must keep running the returned objects, which maintain the entry and serve the
    socket.
    """
    # With `--env NOTIFY_SOCKET`, the program talks to systemd itself.
    is_relayed = "NOTIFY_SOCKET" in os.environ and "NOTIFY_SOCKET" not in (launch.environment or {})
    relay = None
    try:
        if launch.user_name or is_relayed:
            mount_namespace.mount_private_directory()
        if is_relayed:
            from strongroom.agent.programs.notify_relay import NotifyRelay  # noqa: PLC0415  # on use only

            relay = NotifyRelay(launch, os.environ)
        return [AccountEntries(launch)] if launch.user_name else [], relay
    except OSError as error:
        complain(f"{error}; a user name and Type=notify need the directory {PRIVATE_DIRECTORY}")
        return [], relay


def _enter_pid_namespace(program: int) -> bool:
    """Make future child processes run in the pid namespace of `program`, a pidfd.

    Return False if that program has exited.
    """
    try:
        linux.enter_namespace(program, linux.CLONE_NEWPID)
    except ProcessLookupError:
        return False
    return True


def _run_and_exit(body: Callable[[], int]) -> NoReturn:
    """Run `body` in a forked child, and always exit without the parent's cleanup."""
    code = FAILED_BEFORE_EXEC
    try:
        code = body()
    except OSError as error:
        complain(str(error))
    except Exception as error:  # noqa: BLE001  # the top level of this process
        report_uncaught(error)
    finally:
        os._exit(code)


def _run_init(
    launch: Launch, cwd: str, mask: set[int | signal.Signals], alive: int, stops: StopReports
) -> int:
    """Run as the sandbox's pid 1: drop privileges, run the program and return its exit code.

    `mask` is the program's signal mask. `alive` is a pipe that shows whether the supervisor still
    runs. `stops` tells the supervisor when the program is suspended or resumed.
    """
    mount_namespace.mount_proc()
    launch.restrict()
    share_pipes(launch)  # again: an `exec` at a pipe's other end may have set the mode at once
    drop_rights(launch.uid, launch.gid, launch.groups)
    if _is_orphan(alive):
        return FAILED_BEFORE_EXEC
    service = os.fork()
    if service == 0:
        _run_and_exit(lambda: run_program(launch, cwd, mask))
    code = supervision.supervise_as_init(service, stops.send)
    if code == 0 and _has_other_processes():
        complain(
            f"{launch.argv[0]} went to the background, and its processes end now; run it in the "
            "foreground (nginx: -g 'daemon off;')"
        )
    return code


def _has_other_processes() -> bool:
    """Return whether this pid namespace has any process besides pid 1, the calling process."""
    return any(entry.name.isdigit() and entry.name != "1" for entry in Path("/proc").iterdir())


def _is_orphan(alive: int) -> bool:
    """Return whether this process's parent has already died.

    PR_SET_PDEATHSIG misses a parent that died before it was set, so call this afterwards. `alive`
    is the read end of a pipe from the parent.
    """
    os.set_blocking(alive, False)
    try:
        os.read(alive, 1)
    except BlockingIOError:
        return False
    return True


def _run_warden(launch: Launch, cwd: str, mask: set[int | signal.Signals], alive: int) -> int:
    """Run a health check or on-change command, clean up after it, and return its exit code.

    This process, the *warden*, runs in the pid namespace of the service's program. When the command
    exits or the supervisor dies, the warden kills all processes that the command started. The
    warden stays root, so that the service cannot kill it.

    `mask` is the command's signal mask. `alive` is a pipe that shows whether the supervisor still
    runs.
    """
    # All processes here are the service's; `forbid_tracing` would hide them with hidepid.
    mount_namespace.mount_proc("")
    linux.prctl(linux.PR_SET_CHILD_SUBREAPER, 1)
    linux.prctl(linux.PR_SET_PDEATHSIG, signal.SIGTERM)
    if _is_orphan(alive):
        return FAILED_BEFORE_EXEC
    command = os.fork()
    if command == 0:
        _run_and_exit(lambda: _run_beside(launch, cwd, mask))
    try:
        while signal.sigwait({signal.SIGCHLD, signal.SIGTERM}) == signal.SIGCHLD:
            status = supervision.reap(command)
            if status is not None:
                return supervision.exit_code(status)
        return 128 + signal.SIGKILL
    finally:
        _end_children()


def _run_beside(launch: Launch, cwd: str, mask: set[int | signal.Signals]) -> int:
    """Execute a health check or on-change command beside the service's running program.

    The command runs as the service's user, with the signal mask `mask`. Returns an exit code only
    if the command cannot be executed.
    """
    launch.restrict()
    drop_rights(launch.uid, launch.gid)
    # The command has the program's uid; without this it could read and change its memory in /proc.
    linux.forbid_tracing()
    return run_program(launch, cwd, mask)


def _end_children() -> None:
    """Kill and reap all descendants of this process, which must be a child subreaper."""
    children = Path(f"/proc/self/task/{os.getpid()}/children")
    with suppress(ChildProcessError):
        while True:
            for child in children.read_text().split():
                os.kill(int(child), signal.SIGKILL)
            os.waitpid(-1, 0)
