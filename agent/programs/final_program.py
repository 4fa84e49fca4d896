"""The last step of `strongroom-agent exec`: prepares the process, and calls execve(2).

This code runs after privileges have been dropped. Standard library only.
"""

import errno
import os
import pwd
import signal
import stat
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from strongroom.agent.host import linux
from strongroom.agent.programs.launch import (
    CANNOT_EXECUTE,
    FAILED_BEFORE_EXEC,
    PROGRAM_NOT_FOUND,
    SECRETS_DIRECTORY,
    Launch,
    complain,
)
from strongroom.cluster.protocol.printable import printable

_FIRST_SOCKET = 3
_LONGEST_FIRST_LINE = 256
_NO_ACCOUNT_TO_USE = (0, 65534)
"""The uids that error messages never suggest for a service.

If a service cannot enter a directory, the message suggests running it as the directory's owner. But
a service should not run as root (0). And 65534 is only a placeholder for owners that a user
namespace cannot map.
"""
_INSTALL = "install it where every account may read it, such as in /opt"
DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PASSED_ENVIRONMENT = ("TERM", "LANG", "LC_ALL", "TZ")


def run_program(launch: Launch, cwd: str, mask: set[int | signal.Signals]) -> int:
    """Set the working directory and signal mask, then replace this process with the program.

    Returns an exit code only if the program cannot be executed.
    """
    # By path, through the new mounts: the inherited directory could be below a covered one.
    refused_cwd = ""
    try:
        os.chdir(cwd)
    except OSError as error:
        os.chdir("/")
        refused_cwd = cwd
        complain(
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
    return replace_process(launch, environment, Path(SECRETS_DIRECTORY), refused_cwd)


def replace_process(
    launch: Launch, environment: Mapping[str, str], files: Path, refused_cwd: str = ""
) -> int:
    """Replace this process with the program in `launch`. Return an exit code if that fails.

    `files` is the directory with the service's secrets. `refused_cwd` is only for error messages:
    it names the user's working directory if the service could not enter it.
    """
    argv, service = launch.argv, launch.mount_path.name
    try:
        secrets = launch.read_variables(files)
    except ValueError as error:
        complain(str(error))
        return FAILED_BEFORE_EXEC
    settings = {os.fsencode(name): os.fsencode(value) for name, value in environment.items()}
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored, signal.SIG_DFL)
    try:
        # A secret named PATH is for the program, and must not choose it.
        program = find_program(argv[0], environment) if b"PATH" in secrets else argv[0]
        os.execvpe(program, argv, {**settings, **secrets})  # noqa: S606  # the very purpose
    except FileNotFoundError:
        complain(_explain_not_found(argv[0], environment, service, refused_cwd))
        return PROGRAM_NOT_FOUND
    except OSError as error:
        if secrets and error.errno == errno.E2BIG:
            name = max(secrets, key=lambda name: len(secrets[name])).decode()
            complain(
                "together, the files are too large for an environment; to pass the largest only as "
                f"a file, add --env {name}="
            )
            return FAILED_BEFORE_EXEC
        is_denied = error.errno == errno.EACCES
        reason = _explain_denied(argv[0], environment, service) if is_denied else ""
        complain(f"{argv[0]}: {error.strerror}{reason}")
        return CANNOT_EXECUTE


def _explain_not_found(
    name: str, environment: Mapping[str, str], service: str, refused_cwd: str
) -> str:
    with suppress(OSError):
        if Path(find_program(name, environment)).exists():
            return f"{name}: its interpreter was not found; check the file's first line"
    if refused_cwd and "/" in name and not name.startswith("/"):
        closed = _find_closed_directory(Path(refused_cwd, name))
        remedy = _explain_closed(closed, "it", service) if closed else "give its full path"
        return f"{name}: not found in /; {remedy}"
    if "/" in name:
        return f"{name}: not found"
    searched = printable(environment["PATH"])
    return f"{name}: not found in {searched}; give its full path, or pass your PATH with --env PATH"


def _explain_denied(name: str, environment: Mapping[str, str], service: str) -> str:
    """Explain why running the program `name` failed with "Permission denied".

    The result is a suffix for that error message, or "" if no cause is found. For a script, the
    interpreter is checked too.
    """
    places = [""] if "/" in name else os.get_exec_path(environment)
    candidates = [Path(place, name) for place in places]
    # A closed directory on the PATH is to blame only if no open one has the program.
    for program in sorted(candidates, key=os.path.lexists, reverse=True):
        for file in (program, *_read_interpreter(program)):
            subject = "it" if file is program else f"its interpreter {printable(str(file))}"
            if closed := _find_closed_directory(file):
                return f"; {_explain_closed(closed, subject, service)}"
            if os.access(file, os.F_OK) and not os.access(file, os.X_OK):
                return (
                    f"; the service (uid {os.getuid()}) may not execute {subject}; check its mode"
                )
    return ""


def _explain_closed(directory: Path, subject: str, service: str) -> str:
    """Return an error message, with advice, saying that the service cannot enter `directory`.

    `subject` describes the file that the service needs there, such as "its interpreter
    /opt/python".
    """
    text = (
        f"the service (uid {os.getuid()}) cannot enter {printable(str(directory))} to reach "
        f"{subject}; {_INSTALL}"
    )
    with suppress(OSError, KeyError):  # the owner may have no account
        found = directory.stat()
        if found.st_uid not in _NO_ACCOUNT_TO_USE and found.st_mode & stat.S_IXUSR:
            owner = printable(pwd.getpwuid(found.st_uid).pw_name)
            text += (
                ", or have an admin run the service as that directory's owner: "
                f"`strongroom service update {service} --account {owner}`"
            )
    return text


def _find_closed_directory(file: Path) -> Path | None:
    """Return the first directory in the path `file` that this process cannot enter, or None."""
    reached = Path("/")
    for part in file.absolute().parts:
        # The result leads as far through symbolic links as this process can read them.
        reached = Path(os.path.realpath(reached / part))
        for directory in reversed(reached.parents):
            if os.access(directory, os.F_OK) and not os.access(directory, os.X_OK):
                return directory
    return None


def _read_interpreter(program: Path) -> list[Path]:
    """Return a list with the interpreter in a script's `#!` line; empty for other files."""
    with suppress(OSError):
        if program.is_file():
            with program.open("rb") as file:
                line = file.readline(_LONGEST_FIRST_LINE)
            if line.startswith(b"#!"):
                return [Path(os.fsdecode(word)) for word in line[2:].split()[:1]]
    return []


def find_program(name: str, environment: Mapping[str, str]) -> str:
    """Return the path of a program on the environment's PATH. Raises FileNotFoundError."""
    if "/" in name:
        return name
    for directory in os.get_exec_path(environment):
        path = Path(directory, name).absolute()
        if os.access(path, os.X_OK) and path.is_file():
            return str(path)
    raise FileNotFoundError


def default_environment(inherited: Mapping[str, str], passed: Sequence[str] = ()) -> dict[str, str]:
    """Return a minimal environment for a service's program.

    PATH and HOME get default values. TERM, TZ, the locale and the variables named in `passed` are
    copied from `inherited`.
    """
    names = (*_PASSED_ENVIRONMENT, *passed)
    selected = {name: inherited[name] for name in names if name in inherited}
    return {"PATH": DEFAULT_PATH, "HOME": "/", **selected}


def passed_sockets(inherited: Mapping[str, str]) -> int:
    """Return the number of sockets that systemd passed to this process (sd_listen_fds(3)).

    Raises ValueError if a passed file descriptor is not a socket. A directory descriptor would give
    the program access to paths that the sandbox hides.
    """
    if inherited.get("LISTEN_PID") != str(os.getpid()):
        return 0
    count = int(inherited.get("LISTEN_FDS", "0"))
    for number in range(_FIRST_SOCKET, _FIRST_SOCKET + count):
        if not stat.S_ISSOCK(os.fstat(number).st_mode):
            raise ValueError(f"descriptor {number} of LISTEN_FDS is no socket; pass only sockets")
    return count
