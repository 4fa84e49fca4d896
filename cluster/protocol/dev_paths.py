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

A program normally finds its service's socket at a fixed path, where `strongroom-agent exec` mounts
it. In a dev cluster, mounting can be impossible. The socket is then found by the service name in
this variable.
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


def get_dev_directory() -> str:
    """Return the directory of the dev cluster that this process runs in, or ""."""
    directory = os.environ.get(VARIABLE, "")
    return directory if directory.startswith("/") else find_directory_of_command()


def find_directory_of_command() -> str:
    """Return DIRECTORY if this command was started from a dev cluster's `DIRECTORY/bin`.

    Otherwise return "". Tools such as tox remove STRONGROOM_DEV from the environment, but keep
    PATH. This function lets their commands find the dev cluster anyway.
    """
    directory, separator, _ = "".join(sys.argv[:1]).rpartition(f"/{PROGRAMS}/")
    is_dev = separator and directory.startswith("/") and os.access(f"{directory}/{MARKER}", os.F_OK)
    return directory if is_dev else ""


def get_default_path(path: str) -> str:
    """Return the default location of a file that is normally at the absolute `path`.

    In a dev shell, `/run/x` becomes `$STRONGROOM_DEV/run/x`. Elsewhere, `path` is unchanged.
    """
    return get_dev_directory() + path
