"""Keeps commands inside the temporary cluster of `strongroom dev`.

A developer's machine may also run a real manager or agent, which a command in a dev shell must not
reach by default. So `strongroom dev` sets STRONGROOM_DEV to its directory, and while that variable
is set, every default socket and directory of both programs lies below it.

Imports only `os` and `sys`, because every command loads it.
"""

import os
import sys

VARIABLE = "STRONGROOM_DEV"
SERVICE_VARIABLE = "STRONGROOM_DEV_SERVICE"
"""The variable that names a program's service when `exec` has no mount namespace."""
# The name of the dev cluster's context, and then paths below its directory.
CONTEXT = "strongroom-dev"
CONTEXTS = "var/contexts"
MARKER = ".strongroom-dev"
PROGRAMS = "bin"
SECRETS = "secrets"

# What the node can give a service, as it tells `strongroom dev`.
FULL_ISOLATION = "full"
PATHS_ONLY = "paths"
"""No isolation, but `exec` shows the files in /run/secrets."""
NO_ISOLATION = "none"
SWAP = "swap"
"""A word sent after the isolation level if only swap prevents full isolation.

This happens on systems without the `noswap` mount option.
"""


def get_dev_directory() -> str:
    """Return the directory of the dev cluster that this process runs in, or ""."""
    directory = os.environ.get(VARIABLE, "")
    return directory if directory.startswith("/") else find_directory_of_command()


def find_directory_of_command() -> str:
    """Return the dev cluster's directory if this command was started from its `bin`, else "".

    Tools such as tox remove the variable but pass on PATH. Their commands must stay inside.
    """
    directory, separator, _ = "".join(sys.argv[:1]).rpartition(f"/{PROGRAMS}/")
    is_dev = separator and directory.startswith("/") and os.access(f"{directory}/{MARKER}", os.F_OK)
    return directory if is_dev else ""


def get_default_path(path: str) -> str:
    """Return an absolute default path, moved below the dev cluster's directory if there is one."""
    return get_dev_directory() + path
