"""Runs a program as a service: in new namespaces, unprivileged, under a supervisor.

    supervisor (root, own mount namespace)      waits, forwards signals, returns the exit code
      init (pid 1 of a new pid namespace)       mounts /proc, drops all privileges, reaps children
        service                                 the program

The supervisor is not a child of the agent, so the service survives the agent. It does not survive
its supervisor: pid 1 then gets SIGKILL, which ends its whole namespace. The program sees its
service's tmpfs at /run/secrets and its workload socket in /run/strongroom; an empty tmpfs covers
the directories of all other services.

The agent's own commands share the pid namespace of the service's running program, so that they can
signal it (`nginx -s reload`). There a warden replaces pid 1:

    supervisor (root)
      warden (root, in the program's pid namespace)   ends all that the command leaves behind
        command

Everything is imported before privileges are dropped, because the service's uid may not be able to
read Python's directory. Standard library only. Source:
docs/explanation/architecture.md#kernel-mounts,
pid_namespaces(7), mount_namespaces(7), capabilities(7).
"""

import os
import resource
import signal
import stat
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn

from strongroom.agent import linux
from strongroom.agent.programs import seccomp
from strongroom.agent.programs.standard_streams import give_pipes, opened_by_name
from strongroom.cluster.protocol.printable import printable

if TYPE_CHECKING:
    from strongroom.agent.programs.log_keeper import Captured


# Limits for health checks and `on-change` commands, see
# docs/how-to/services.md#limits-of-commands. They run in the agent's systemd unit, so they must not
# exhaust its resources; if memory runs out, the kernel kills them first. An application that an
# operator starts with `exec` has the limits of its own unit instead. A cgroup per command is no
# alternative: some versions of systemd cannot restart a unit while such a cgroup exists, and the
# node would lose its agent.

PROCESSES: Final = 256
"""Processes and threads, in addition to those that the service has when the command starts."""
MEMORY_BYTES: Final = 1024 * 1024 * 1024
"""Data memory per process. Address space is not limited: many runtimes reserve much more than they
use.
"""
FILE_BYTES: Final = 1024 * 1024 * 1024
OPEN_FILES: Final = 4096
_SOFT_OPEN_FILES: Final = 1024
_LOCKED_BYTES: Final = 8 * 1024 * 1024
_KILLED_FIRST: Final = "1000"


def restriction(uid: int) -> Callable[[], None]:
    """Return a function that applies these limits to the calling process and its children.

    Call `restriction` in the machine's pid namespace, and the result before the process changes to
    `uid`.
    """
    # The kernel counts all processes of a uid, including the service's own.
    processes = _count_of(uid) + PROCESSES

    def restrict() -> None:
        _limit(resource.RLIMIT_NPROC, processes)
        _limit(resource.RLIMIT_DATA, MEMORY_BYTES)
        _limit(resource.RLIMIT_FSIZE, FILE_BYTES)
        _limit(resource.RLIMIT_NOFILE, OPEN_FILES, _SOFT_OPEN_FILES)
        _limit(resource.RLIMIT_MEMLOCK, _LOCKED_BYTES)
        Path("/proc/self/oom_score_adj").write_text(_KILLED_FIRST)
        # The agent's unit may give the agent a higher priority, which commands must not inherit.
        os.setpriority(os.PRIO_PROCESS, 0, max(0, os.getpriority(os.PRIO_PROCESS, 0)))

    return restrict


def _limit(what: int, most: int, soft: int | None = None) -> None:
    """Lower a limit; keep one that is already lower."""
    before = resource.getrlimit(what)[1]
    hard = most if before == resource.RLIM_INFINITY else min(most, before)
    resource.setrlimit(what, (hard if soft is None else min(soft, hard), hard))


def _count_of(uid: int) -> int:
    """Return the number of processes and threads of a uid."""
    count = 0
    for process in os.scandir("/proc"):
        if process.name.isdigit():
            with suppress(OSError):  # it ended meanwhile
                if process.stat().st_uid == uid:
                    count += len(list(Path(process, "task").iterdir()))
    return count


SECRETS_DIRECTORY = "/run/secrets"
RUNTIME_DIRECTORY = "/run/strongroom"
FAILED_BEFORE_EXEC = 125
CANNOT_EXECUTE = 126
PROGRAM_NOT_FOUND = 127

_FIRST_SOCKET = 3
_DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PASSED_ENVIRONMENT = ("TERM", "LANG", "LC_ALL", "TZ")
_FORWARDED = {
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTERM,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGWINCH,
    signal.SIGCONT,
}
_WAITED = _FORWARDED | {signal.SIGCHLD}
_SENT_BY_KERNEL = 0x80
_PATH_FLAGS = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


class Launch(NamedTuple):
    """The program to run, and what it can access."""

    mount_path: Path
    """The service's attached mount."""
    workload_socket: Path
    """In a directory of its own, which is mounted, so that a restarted agent's new socket appears.
    """
    uid: int
    gid: int
    argv: tuple[str, ...]
    hidden: tuple[Path, ...] = ()
    """Directories to cover in addition to the parents of the mount and the socket."""
    log_socket: Path | None = None
    """A socket that returns the last lines of the program's output; None: they are not kept."""
    environment: Mapping[str, str] | None = None
    """None: PATH, HOME and the locale only, because root's environment may contain credentials."""
    confirm: Callable[[], None] = lambda: None
    """Called when the mounts are open and before anything runs; raises if they may belong to
    another service.
    """
    restrict: Callable[[], None] = lambda: None
    """Called as root in the program's pid 1, to set limits for it and its children."""
    prepare_run: Callable[[], None] = lambda: None
    """Called in the new mount namespace, before the mount points in /run are created."""
    groups: tuple[int, ...] = ()
    """Supplementary groups; root's own are always dropped."""
    sockets: int = 0
    """The number of listening sockets, from descriptor 3 on, that the program gets
    (sd_listen_fds(3))."""
    beside: int | None = None
    """A pidfd of the program whose pid namespace is shared; None: a new namespace."""


def exec_service(launch: Launch) -> int:
    """Run the program until it ends; return its exit code, or 128 + the signal that killed it.

    75: the program was ended because its service got a new mount; 125: this function failed; 126:
    the program is not executable; 127: it does not exist. Raises OSError or ValueError if it fails
    before it starts a process.

    Call it as root, in a single-threaded process of its own: it changes the caller's namespaces and
    signal mask.
    """
    if launch.uid == 0 or launch.gid == 0:
        raise ValueError("a service never runs as root; give it its own uid and gid")
    cwd = os.getcwd()  # noqa: PTH109  # a string for chdir by path, see _run_program
    captured = _captured(launch)
    try:
        with opened_by_name(launch.uid, launch.gid):
            return _run(launch, cwd)
    finally:
        if captured is not None:
            captured.finish()


def _captured(launch: Launch) -> "Captured | None":
    if launch.log_socket is None:
        return None
    from strongroom.agent.programs.log_keeper import capture  # noqa: PLC0415  # on use only: `exec` starts fast

    return capture(launch.log_socket, launch.mount_path)


def _run(launch: Launch, cwd: str) -> int:
    alive_read, alive_write = os.pipe()
    watch = MountWatch(launch.mount_path)
    linux.unshare(linux.CLONE_NEWNS | linux.CLONE_NEWIPC)
    start = _run_init
    if launch.beside is not None and _entered(launch.beside):
        start = _run_warden
    else:
        linux.unshare(linux.CLONE_NEWPID)
    _arrange_mounts(launch)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _WAITED)
    init = os.fork()
    if init == 0:
        os.close(alive_write)
        watch.close()
        _guarded(lambda: start(launch, cwd, mask, alive_read))
    os.close(alive_read)
    try:
        return _supervise(init, watch)
    finally:
        watch.close()
        os.close(alive_write)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _entered(program: int) -> bool:
    """Have later children run in a program's pid namespace; return False if it has ended."""
    try:
        linux.enter_namespace(program, linux.CLONE_NEWPID)
    except ProcessLookupError:
        return False
    return True


def _arrange_mounts(launch: Launch) -> None:
    linux.mount("none", "/", "", linux.MS_REC | linux.MS_PRIVATE)
    secrets = _private_copy(launch.mount_path)
    if linux.filesystem_magic(secrets) != linux.TMPFS_MAGIC:
        raise ValueError(f"{launch.mount_path} is not a tmpfs; is the service mounted?")
    runtime = _private_copy(launch.workload_socket.parent)
    launch.confirm()
    covered = {launch.mount_path.parent, launch.workload_socket.parent.parent, *launch.hidden}
    directories = sorted({path.resolve() for path in covered})
    if {Path("/"), Path("/run")} & set(directories):
        raise ValueError("services lie directly in / or /run; give the agent its own directory")
    _take_mounts_away(directories)
    for directory in directories:
        _cover(directory)
    launch.prepare_run()
    _place(secrets, SECRETS_DIRECTORY)
    _place(runtime, RUNTIME_DIRECTORY)


def _private_copy(path: Path) -> int:
    """Return a read-only copy of the mount at `path`. Call it before the original is covered."""
    with linux.opened(path, _PATH_FLAGS) as source:
        copy = linux.clone_mount(source)
    linux.set_mount_attributes(
        copy,
        set_=linux.ATTR_CLOSED | linux.MOUNT_ATTR_RDONLY,
        propagation=linux.MS_PRIVATE,
    )
    return copy


def _take_mounts_away(directories: Sequence[Path]) -> None:
    """Unmount all services' mounts in this namespace, so that mountinfo does not show them."""
    prefixes = tuple(f"{directory}/" for directory in directories)
    for entry in reversed(linux.mount_table()):
        if f"{entry.mount_point}/".startswith(prefixes):
            linux.unmount(entry.mount_point, linux.MNT_DETACH)


def _cover(directory: Path) -> None:
    if not directory.is_dir():
        return
    options: dict[str, str | None] = {"size": "4k", "nr_inodes": "2", "mode": "0555"}
    attributes = linux.ATTR_CLOSED | linux.MOUNT_ATTR_RDONLY
    cover = linux.new_tmpfs("strongroom-cover", options, attributes)
    _attach(cover, str(directory))


def _place(mount_fd: int, directory: str) -> None:
    Path(directory).mkdir(mode=0o755, exist_ok=True)
    _attach(mount_fd, directory)


def _attach(mount_fd: int, directory: str) -> None:
    target = os.open(directory, _PATH_FLAGS)
    try:
        linux.attach_mount(mount_fd, target)
    finally:
        os.close(target)
        os.close(mount_fd)


def _guarded(body: Callable[[], int]) -> NoReturn:
    """Run `body` in a forked child, and always exit without the parent's cleanup."""
    code = FAILED_BEFORE_EXEC
    try:
        code = body()
    except OSError as error:
        _complain(str(error))
    finally:
        os._exit(code)


def _run_init(launch: Launch, cwd: str, mask: set[int | signal.Signals], alive: int) -> int:
    _mount_proc()
    launch.restrict()
    give_pipes(launch.uid)
    _drop_rights(launch.uid, launch.gid, launch.groups)
    if _is_orphan(alive):
        return FAILED_BEFORE_EXEC
    service = os.fork()
    if service == 0:
        _guarded(lambda: _run_program(launch, cwd, mask))
    code = _supervise(service)
    if code == 0 and _has_company():
        _complain(
            f"{launch.argv[0]} went to the background, and its processes end now; run it in the "
            "foreground (nginx: -g 'daemon off;')"
        )
    return code


def _has_company() -> bool:
    """Return whether other processes run in this pid namespace. Call it as its pid 1."""
    return any(one.name.isdigit() and one.name != "1" for one in Path("/proc").iterdir())


def _mount_proc(options: str = "hidepid=2") -> None:
    flags = os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC
    linux.mount("proc", "/proc", "proc", flags, options)


def _is_orphan(alive: int) -> bool:
    """Return whether the parent died before PR_SET_PDEATHSIG was set. `alive`: a pipe from it."""
    os.set_blocking(alive, False)
    try:
        os.read(alive, 1)
    except BlockingIOError:
        return False
    return True


def _run_warden(launch: Launch, cwd: str, mask: set[int | signal.Signals], alive: int) -> int:
    """Run a command beside a program, and end all its processes when it or the supervisor ends.

    The warden stays root, so the service cannot end it. Orphans become its children, not those of
    the program's pid 1. SIGTERM, also from the kernel when the supervisor dies, ends the command.
    """
    # All processes here are the service's; `forbid_tracing` would hide them with hidepid.
    _mount_proc("")
    linux.prctl(linux.PR_SET_CHILD_SUBREAPER, 1)
    linux.prctl(linux.PR_SET_PDEATHSIG, signal.SIGTERM)
    if _is_orphan(alive):
        return FAILED_BEFORE_EXEC
    command = os.fork()
    if command == 0:
        _guarded(lambda: _run_beside(launch, cwd, mask))
    try:
        while signal.sigwait({signal.SIGCHLD, signal.SIGTERM}) == signal.SIGCHLD:
            status = _reap(command)
            if status is not None:
                return _exit_code(status)
        return 128 + signal.SIGKILL
    finally:
        _end_children()


def _run_beside(launch: Launch, cwd: str, mask: set[int | signal.Signals]) -> int:
    launch.restrict()
    _drop_rights(launch.uid, launch.gid)
    # The command has the program's uid; without this it could read and change its memory in /proc.
    linux.forbid_tracing()
    return _run_program(launch, cwd, mask)


def _end_children() -> None:
    """Kill and reap all descendants: those of a killed process become children of this one."""
    children = Path(f"/proc/self/task/{os.getpid()}/children")
    with suppress(ChildProcessError):
        while True:
            for child in children.read_text().split():
                os.kill(int(child), signal.SIGKILL)
            os.waitpid(-1, 0)


def _drop_rights(uid: int, gid: int, groups: Sequence[int] = ()) -> None:
    """Drop all privileges permanently, for this process and its children."""
    _forbid_dumps()
    last = int(Path("/proc/sys/kernel/cap_last_cap").read_text())
    for capability in range(last + 1):
        linux.prctl(linux.PR_CAPBSET_DROP, capability)
    linux.prctl(linux.PR_CAP_AMBIENT, linux.PR_CAP_AMBIENT_CLEAR_ALL)
    os.setgroups(groups)
    os.setresgid(gid, gid, gid)
    os.setresuid(uid, uid, uid)
    linux.clear_capabilities()
    # After setresuid, which clears it.
    linux.prctl(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
    linux.prctl(linux.PR_SET_NO_NEW_PRIVS, 1)
    if seccomp.is_supported():
        linux.set_seccomp_filter(seccomp.build_filter())
    else:
        _complain(f"weak: no system-call filter for {os.uname().machine}")


def _forbid_dumps() -> None:
    # 1 byte, not 0: it is too small for any dump, and the only limit that also stops a piped
    # core_pattern, which ignores 0 (core(5)). A hard limit of 0 stays, because raising it needs a
    # capability.
    hard = resource.getrlimit(resource.RLIMIT_CORE)[1]
    limit = 1 if hard == resource.RLIM_INFINITY else min(1, hard)
    resource.setrlimit(resource.RLIMIT_CORE, (limit, limit))


def _run_program(launch: Launch, cwd: str, mask: set[int | signal.Signals]) -> int:
    # By path, through the new mounts: the inherited directory could be below a covered one.
    try:
        os.chdir(cwd)
    except OSError as error:
        os.chdir("/")
        _complain(
            f"the service cannot enter the current directory, {printable(cwd)} ({error.strerror}), "
            "so the program starts in /"
        )
    # An inherited directory descriptor would bypass the covers.
    os.closerange(_FIRST_SOCKET + launch.sockets, os.sysconf("SC_OPEN_MAX"))
    linux.prctl(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    environment = dict(launch.environment or default_environment(os.environ))
    if launch.sockets:
        environment |= {"LISTEN_FDS": str(launch.sockets), "LISTEN_PID": str(os.getpid())}
    return replace_process(launch.argv, environment)


def replace_process(argv: tuple[str, ...], environment: Mapping[str, str]) -> int:
    """Become the program; return an exit code only if that fails."""
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored, signal.SIG_DFL)
    try:
        os.execvpe(argv[0], argv, environment)  # noqa: S606  # the very purpose
    except FileNotFoundError:
        _complain(f"{argv[0]}: not found")
        return PROGRAM_NOT_FOUND
    except OSError as error:
        _complain(f"{argv[0]}: {error.strerror}")
        return CANNOT_EXECUTE


def default_environment(inherited: Mapping[str, str], passed: Sequence[str] = ()) -> dict[str, str]:
    """Return PATH, HOME, the locale, and the variables named in `passed`."""
    names = (*_PASSED_ENVIRONMENT, *passed)
    kept = {name: inherited[name] for name in names if name in inherited}
    return {"PATH": _DEFAULT_PATH, "HOME": "/", **kept}


def passed_sockets(inherited: Mapping[str, str]) -> int:
    """Return the number of sockets that systemd passed to this process (sd_listen_fds(3)).

    Raises ValueError if a descriptor is no socket: a directory would lead past the covers.
    """
    if inherited.get("LISTEN_PID") != str(os.getpid()):
        return 0
    count = int(inherited.get("LISTEN_FDS", "0"))
    for number in range(_FIRST_SOCKET, _FIRST_SOCKET + count):
        if not stat.S_ISSOCK(os.fstat(number).st_mode):
            raise ValueError(f"descriptor {number} of LISTEN_FDS is no socket; pass only sockets")
    return count


# A program keeps the mount that it started with. After `node drain` and `node activate`,
# `--replicas 0` and back, or a change of the service's ids, that one is empty for ever and the
# files are in a new one. So the program is ended, and its supervisor starts it again. Source:
# docs/how-to/services.md.

POLL_S: Final = 2.0
REPLACED: Final = 75
"""The exit code: EX_TEMPFAIL of sysexits.h, "try again". Not 0, for `Restart=on-failure`."""
_LOOKS_UNTIL_KILLED: Final = 45


class MountWatch:
    """Watches a service's mount. Create it before the process leaves its mount namespace."""

    def __init__(self, path: Path) -> None:
        self._name = path.name
        # Paths below this descriptor lead through the namespace in which it was opened.
        self._parent = os.open(path.parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        self._known = {path.stat().st_dev, os.fstat(self._parent).st_dev}
        self._looks = 0
        """How often `look` was called since it sent SIGTERM, which is the first time."""

    @property
    def has_terminated_program(self) -> bool:
        """Whether `look` has told the program to end."""
        return self._looks > 0

    def look(self, child: int) -> None:
        """Send SIGTERM to `child` if its service has a new mount, and SIGKILL 90 s later."""
        if not self._looks and not self._is_replaced():
            return
        self._looks += 1
        with suppress(ProcessLookupError):
            if self._looks == 1:
                os.kill(child, signal.SIGTERM)
            elif self._looks > _LOOKS_UNTIL_KILLED:
                os.kill(child, signal.SIGKILL)

    def close(self) -> None:
        """Close the descriptor."""
        os.close(self._parent)

    def _is_replaced(self) -> bool:
        """Return whether another filesystem is mounted there. None is mounted on a drained node."""
        try:
            return os.stat(self._name, dir_fd=self._parent).st_dev not in self._known
        except OSError:
            return False


def _supervise(child: int, watch: MountWatch | None = None) -> int:
    """Forward signals to `child` and reap children until it ends; return a shell's exit code.

    `watch`: ends the program, with an exit code of its own, if its service gets a new mount.
    """
    while True:
        if watch is None:
            received = signal.sigwaitinfo(_WAITED)
        elif (next_one := signal.sigtimedwait(_WAITED, POLL_S)) is not None:
            received = next_one
        else:
            was_ended = watch.has_terminated_program
            watch.look(child)
            if watch.has_terminated_program and not was_ended:
                _complain("the service's files are in a new mount; start the program again")
            continue
        if received.si_signo == signal.SIGCHLD:
            status = _reap(child)
            if status is not None:
                was_ended = watch is not None and watch.has_terminated_program
                return REPLACED if was_ended else _exit_code(status)
        elif received.si_code != _SENT_BY_KERNEL:
            # The terminal has already sent its signals to the whole process group.
            with suppress(ProcessLookupError):
                os.kill(child, received.si_signo)


def _exit_code(status: int) -> int:
    """Return a shell's exit code for a status of waitpid."""
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code


def _reap(child: int) -> int | None:
    """Reap all ended children (pid 1 inherits orphans); return the status of `child`, or None."""
    result = None
    with suppress(ChildProcessError):
        while True:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == 0:
                break
            if pid == child:
                result = status
    return result


def _complain(message: str) -> None:
    with suppress(OSError):
        os.write(2, os.fsencode(f"strongroom-agent exec: {message}\n"))
