"""The last step of `exec`, without privileges: the program's environment, descriptors and execve.

Standard library only.
"""

import os
import signal
import stat
from collections.abc import Mapping, Sequence

from strongroom.agent import linux
from strongroom.agent.programs.launch import (
    CANNOT_EXECUTE,
    PROGRAM_NOT_FOUND,
    Launch,
    complain,
)
from strongroom.cluster.protocol.printable import printable

_FIRST_SOCKET = 3
_DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PASSED_ENVIRONMENT = ("TERM", "LANG", "LC_ALL", "TZ")


def run_program(launch: Launch, cwd: str, mask: set[int | signal.Signals]) -> int:
    """Become the program, with its directory and signal mask; return a code if that fails."""
    # By path, through the new mounts: the inherited directory could be below a covered one.
    try:
        os.chdir(cwd)
    except OSError as error:
        os.chdir("/")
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
    return replace_process(launch.argv, environment)


def replace_process(argv: tuple[str, ...], environment: Mapping[str, str]) -> int:
    """Become the program; return an exit code only if that fails."""
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored, signal.SIG_DFL)
    try:
        os.execvpe(argv[0], argv, environment)  # noqa: S606  # the very purpose
    except FileNotFoundError:
        complain(f"{argv[0]}: not found")
        return PROGRAM_NOT_FOUND
    except OSError as error:
        complain(f"{argv[0]}: {error.strerror}")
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
