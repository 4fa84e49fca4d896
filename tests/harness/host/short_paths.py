"""Temporary directories with room for a unix socket, whose address takes at most 107 bytes.

The product shortens its addresses, but plain sockets and other people's clients do not. So the
length of a test's paths must depend neither on `TMPDIR` nor on the login name, which pytest would
put into `tmp_path`.
"""

import os
import re
import subprocess
import tempfile

_USABLE = re.compile(r"[\w/.-]{1,16}", re.ASCII)
_PREFIX_BYTES = 23


def replace_long_tmpdir() -> None:
    """Use /tmp, also in child processes, if `TMPDIR` is long or would need quoting."""
    if not _USABLE.fullmatch(tempfile.gettempdir()):
        os.environ["TMPDIR"] = tempfile.tempdir = "/tmp"


def create_base_directory() -> str:
    """Create a parent directory for `tmp_path`, whose path is equally long on every machine.

    Unix socket paths have a length limit, so a test could otherwise pass on only some machines.
    """
    prefix = "pytest-".ljust(_PREFIX_BYTES - len(tempfile.gettempdir()), "_")
    return tempfile.mkdtemp(prefix=prefix)


def remove_base_directory(base: str) -> None:
    """Delete the directory `base`, ignoring errors and skipping filesystems still mounted in it."""
    subprocess.run(["rm", "-rf", "--one-file-system", base], stderr=subprocess.DEVNULL, check=False)
