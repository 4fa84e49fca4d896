"""Redirects default paths to the temporary cluster that `strongroom dev` runs.

A developer's machine may also run a real manager or agent, which a command in a dev shell must not
reach by default. So `strongroom dev` sets STRONGROOM_DEV to the temporary cluster's directory.
While that variable is set, every default socket and directory of `strongroom` and
`strongroom-agent` is inside that directory.

This module imports only `os` and `sys`, because every command loads it.
"""

import os
import sys

VARIABLE = "STRONGROOM_DEV"
SERVICE_VARIABLE = "STRONGROOM_DEV_SERVICE"
"""The environment variable that tells a program which service it belongs to.

`exec` normally mounts the service's socket at a fixed path. If it cannot do so in a dev cluster, it
sets this variable, and commands find the socket by the service's name.
"""
# The name of the dev cluster's context, and then paths below its directory.
CONTEXT = "strongroom-dev"
CONTEXTS = "var/contexts"
MARKER = ".strongroom-dev"
PROGRAMS = "bin"
SECRETS = "secrets"

# What the node can give a service, as it tells `strongroom dev`.
FULL_ISOLATION = "full"
PATHS_ONLY = "paths"
"""The isolation level at which services get the usual paths, but no protection.

Each service sees its own files in /run/secrets, but can also read the files of other services.
"""
NO_ISOLATION = "none"
SWAP = "swap"
"""The word by which the agent tells `strongroom dev` that swap prevents isolation.

To isolate services, the agent mounts a tmpfs that must never be swapped to disk. It cannot do so if
swap is active and the mount option `noswap` is unavailable.
"""


def get_dev_directory() -> str:
    """Return the directory of the dev cluster that this process runs in, or ""."""
    directory = os.environ.get(VARIABLE, "")
    return directory if directory.startswith("/") else find_directory_of_command()


def find_directory_of_command() -> str:
    """Return the dev cluster's directory, judging by the path of the running command.

    A dev cluster has its own commands in `DIRECTORY/bin`. The result is "" if this command was
    started from anywhere else. This is needed because tools such as tox remove STRONGROOM_DEV from
    the environment, but keep PATH.
    """
    directory, separator, _ = "".join(sys.argv[:1]).rpartition(f"/{PROGRAMS}/")
    is_dev = separator and directory.startswith("/") and os.access(f"{directory}/{MARKER}", os.F_OK)
    return directory if is_dev else ""


def get_default_path(path: str) -> str:
    """Return the default location of a file that is normally at the absolute `path`.

    In a dev shell, `/run/x` becomes `$STRONGROOM_DEV/run/x`. Elsewhere, `path` is unchanged.
    """
    return get_dev_directory() + path
