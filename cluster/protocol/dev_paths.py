"""Where both programs find the cluster of `strongroom dev`.

`strongroom dev` sets STRONGROOM_DEV to its directory. While that variable is set, every default
socket and directory lies below it, so that no command reaches the machine's real manager or agent
by default. Imports only `os` and `sys`, because every command loads it.
"""

import os
import sys

VARIABLE = "STRONGROOM_DEV"
SERVICE_VARIABLE = "STRONGROOM_DEV_SERVICE"
"""The service of a program that `exec` started without a mount namespace."""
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
"""A second word: only swap, on a system without `noswap`, prevents full isolation."""


def get_dev_directory() -> str:
    """Return the directory of the dev cluster that this process runs in, or ""."""
    directory = os.environ.get(VARIABLE, "")
    return directory if directory.startswith("/") else find_directory_of_command()


def find_directory_of_command() -> str:
    """Return the dev cluster through whose link this command was started, or "".

    Tools such as tox remove the variable but pass on PATH. Their commands must stay inside.
    """
    directory, found, _ = "".join(sys.argv[:1]).rpartition(f"/{PROGRAMS}/")
    is_dev = found and directory.startswith("/") and os.access(f"{directory}/{MARKER}", os.F_OK)
    return directory if is_dev else ""


def get_default_path(path: str) -> str:
    """Return an absolute default path, moved below the dev cluster's directory if there is one."""
    return get_dev_directory() + path
