"""How this lab was installed and started: from a checkout or a package, by make or directly.

Texts name the lab's commands as `strongroom lab ...`; `adapt_commands` rewrites them for make.
"""

import os
import re
import sys
import sysconfig
from pathlib import Path

STARTED_BY = "STRONGROOM_LAB_STARTED_BY"
"""The Makefile sets this variable to `make`."""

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
    """Return `python` if the lab's PATH finds this interpreter, else its full path."""
    beside_programs = find_programs() / "python"
    is_ours = beside_programs.parent == Path(sys.executable).parent and (
        beside_programs.resolve() == Path(sys.executable).resolve()
    )
    return "python" if is_ours else sys.executable


def find_service_python() -> str:
    """Return the system's Python if it is recent enough, otherwise the one behind this venv.

    The system's comes first: a service's uid may not be able to enter the other one's directory.
    """
    system = Path("/usr/bin/python3")
    version = re.fullmatch(r"python3\.(\d+)", system.resolve().name)
    if system.is_file() and (version is None or int(version[1]) >= _OLDEST_MINOR):
        return str(system)
    return str(Path(sys.executable).resolve())


def find_manual_page(page: str) -> str:
    """Return where a reader finds a page such as `docs/tutorial/lab.md#take-the-tour`."""
    installed = find_programs().parent / "share" / "doc" / "strongroom"
    return f"{installed}/{page}" if find_checkout() is None and installed.is_dir() else page


def is_started_by_make() -> bool:
    """Return whether the lab was started with `make lab`."""
    return os.environ.get(STARTED_BY) == "make"


def format_command(arguments: str = "", *, as_root: bool = False) -> str:
    """Return a lab command as `make lab` or `strongroom lab`, whichever the user started."""
    if is_started_by_make():
        command = f'make lab ARGS="{arguments}"' if arguments else "make lab"
    else:
        # sudo has a PATH of its own, without a venv or ~/.local/bin.
        program = find_programs() / "strongroom" if as_root else "strongroom"
        command = f"{program} lab {arguments}".rstrip()
    return f"sudo {command}" if as_root else command


def adapt_commands(text: str) -> str:
    """Rewrite each `strongroom lab ...` in a text as `make lab` if make started the lab."""
    return _COMMAND.sub(lambda found: f"`{format_command(found[1] or '')}`", text)
