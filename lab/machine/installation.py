"""Detects whether the lab runs from a checkout or a package, and whether `make` started it.

The lab's messages spell commands as `strongroom lab ...`. If `make` started the lab,
`adapt_commands` rewrites these commands as `make lab ...`.
"""

import os
import re
import shlex
import shutil
import sys
import sysconfig
from contextvars import ContextVar
from importlib.util import find_spec
from pathlib import Path

STARTED_BY = "STRONGROOM_LAB_STARTED_BY"
"""The environment variable that the Makefile sets to `make` when it starts the lab."""

PLACE_FLAGS: ContextVar[str] = ContextVar("PLACE_FLAGS", default="")
"""The flags that select this lab's directories and ports. Suggested commands repeat them."""

_OLDEST_MINOR = 11
_COMMAND = re.compile(r"`strongroom lab(?: ([^`]+))?`")


def find_checkout() -> Path | None:
    """Return the checkout that this code is in; None for an installed package."""
    root = Path(__file__).resolve().parents[2]
    return root if (root / "pyproject.toml").is_file() else None


def find_programs() -> Path:
    """Return the directory of this installation's `strongroom` and `strongroom-agent`."""
    beside_python = Path(sys.executable).parent
    started = Path(sys.argv[0]).resolve()
    candidates = (
        started.parent if started.name == "strongroom" else beside_python,
        beside_python,
        Path(sysconfig.get_path("scripts", "posix_user")),
        Path(sysconfig.get_path("scripts")),
    )
    return next(
        (directory for directory in candidates if (directory / "strongroom-agent").is_file()),
        beside_python,
    )


def find_lab_python() -> str:
    """Return the command that starts the current Python interpreter inside the lab.

    The command is `python` if the lab's PATH resolves that name to this interpreter. Otherwise it
    is the interpreter's full path.
    """
    beside_programs = find_programs() / "python"
    is_ours = beside_programs.parent == Path(sys.executable).parent and (
        beside_programs.resolve() == Path(sys.executable).resolve()
    )
    return "python" if is_ours else sys.executable


def find_service_python() -> str:
    """Return the path of the Python interpreter that runs the lab's example applications.

    The services run under other uids, which might have no access to the lab's own interpreter. So
    /usr/bin/python3 is used, unless it is missing or too old.
    """
    system = Path("/usr/bin/python3")
    version = re.fullmatch(r"python3\.(\d+)", system.resolve().name)
    if system.is_file() and (version is None or int(version[1]) >= _OLDEST_MINOR):
        return str(system)
    return str(Path(sys.executable).resolve())


def find_manual_page(page: str) -> str:
    """Return where the user can find `page`, a manual page such as `docs/tutorial/lab.md`.

    If the manual was installed with the package, this is a full path. Otherwise it is `page`
    unchanged.
    """
    installed = find_programs().parent / "share" / "doc" / "strongroom"
    return f"{installed}/{page}" if find_checkout() is None and installed.is_dir() else page


def format_install_command(requirement: str) -> str:
    """Return a shell command that installs `requirement` into this Python's environment.

    An environment that uv has created contains no pip.
    """
    python, wanted = shlex.quote(sys.executable), shlex.quote(requirement)
    with_pip = f"{python} -m pip install {wanted}"
    if find_spec("pip") is not None:
        return with_pip
    if shutil.which("uv"):
        return f"uv pip install --python {python} {wanted}"
    return f"{python} -m ensurepip && {with_pip}"


def describe_missing_pip() -> str:
    """Return an error message with advice if this Python has no pip, or else ""."""
    if find_spec("pip") is not None:
        return ""
    return f"this Python has no pip; add it with `{format_install_command('pip')}`"


def is_started_by_make() -> bool:
    """Return whether the lab was started with `make lab`."""
    return os.environ.get(STARTED_BY) == "make"


def format_make_command(arguments: str) -> str:
    """Return the command line that runs the lab with `arguments` in a checkout."""
    return f'make lab ARGS="{arguments}"' if arguments else "make lab"


def add_place_flags(arguments: str) -> str:
    """Append `PLACE_FLAGS` to `arguments`, if their command uses the lab's directories."""
    if re.search(r"^class|^bundle|--list|--directory", arguments):
        return arguments
    return f"{arguments} {PLACE_FLAGS.get()}".strip()


def format_command(arguments: str = "", *, as_root: bool = False) -> str:
    """Return the command line that the user should type to run the lab with `arguments`.

    The command uses `make lab` if `make` started the current lab, and `strongroom lab` otherwise.
    """
    arguments = add_place_flags(arguments)
    if is_started_by_make():
        command = format_make_command(arguments)
    else:
        # sudo has a PATH of its own, without a venv or ~/.local/bin.
        program = find_programs() / "strongroom" if as_root else "strongroom"
        command = f"{shlex.quote(str(program))} lab {arguments}".rstrip()
    return f"sudo {command}" if as_root else command


def adapt_commands(text: str) -> str:
    """Rewrite each `strongroom lab ...` in a text as `make lab` if make started the lab."""
    return _COMMAND.sub(lambda found: f"`{format_command(found[1] or '')}`", text)
