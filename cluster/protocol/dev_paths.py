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
"""The environment variable with the name of the service that a program runs under.

It is used in a dev cluster when `exec` cannot create a mount namespace.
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
"""The isolation level at which `exec` provides /run/secrets, but does not isolate services."""
NO_ISOLATION = "none"
SWAP = "swap"
"""The word that a dev node prints at startup if swap is why it cannot isolate services.

This happens if swap is active and tmpfs lacks the `noswap` mount option.
"""


def get_dev_directory() -> str:
    """Return the directory of the dev cluster that this process runs in, or ""."""
    directory = os.environ.get(VARIABLE, "")
    return directory if directory.startswith("/") else find_directory_of_command()


def find_directory_of_command() -> str:
    """Return the directory of the dev cluster whose `bin` contains this program, or "".

    Tools such as tox remove STRONGROOM_DEV from the environment but pass on PATH. Commands that
    such tools start must still use the dev cluster.
    """
    directory, separator, _ = "".join(sys.argv[:1]).rpartition(f"/{PROGRAMS}/")
    is_dev = separator and directory.startswith("/") and os.access(f"{directory}/{MARKER}", os.F_OK)
    return directory if is_dev else ""


def get_default_path(path: str) -> str:
    """Return the absolute `path`, prefixed with the dev cluster's directory in a dev shell."""
    return get_dev_directory() + path
