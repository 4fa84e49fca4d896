"""The top-level package of Strongroom.

`strongroom.cluster` contains the manager and the `strongroom` command. `strongroom.agent` contains
the agent that runs on each node.
"""

import os
import sys

__version__ = "1.0.0"


TYPE_CHECKING = False  # an import would slow every command
if TYPE_CHECKING:
    from types import TracebackType


def _print_uncaught(
    kind: type[BaseException], error: BaseException, trace: "TracebackType | None"
) -> None:
    """Print no traceback for Ctrl-C, which can arrive while a command still imports its modules."""
    if kind is not KeyboardInterrupt:
        sys.__excepthook__(kind, error, trace)


sys.excepthook = _print_uncaught


def _leave_no_bytecode() -> None:
    """Stop writing .pyc files, and delete root-owned .pyc files of already imported modules.

    This is needed when root runs a user's installation. uv installs no .pyc files, so Python would
    create them as root, and the user could then no longer upgrade the installation.
    """
    from contextlib import suppress  # noqa: PLC0415  # other starts do without these
    from pathlib import Path  # noqa: PLC0415

    sys.dont_write_bytecode = True
    for module in list(sys.modules.values()):
        if cached := getattr(getattr(module, "__spec__", None), "cached", None):
            file = Path(cached)
            with suppress(OSError):  # none was written, or the directory has other files
                if file.lstat().st_uid == 0 and file.parent.parent.stat().st_uid != 0:
                    file.unlink()
                    file.parent.rmdir()


# Under sudo, from a user's own environment. A checkout and the zipapp lie outside the prefix.
if (
    sys.platform == "linux"
    and os.geteuid() == 0
    and __file__.startswith(sys.prefix)
    and os.stat(sys.prefix).st_uid != 0  # noqa: PTH116  # pathlib would slow every command
):
    _leave_no_bytecode()
