"""Detects volumes whose secrets are read by a wrapper script from `strongroom compose adopt`.

Such a script reads the secrets only once, when the container starts.
"""

from pathlib import Path

from strongroom.agent.mounts.erasing import open_at_once
from strongroom.cluster.protocol.lockouts import EXEC_FILE, SHELL_FILE
from strongroom.cluster.protocol.wire import ServiceAssignment


def has_wrapper(service: ServiceAssignment, files: Path) -> bool | None:
    """Return whether a startup script from `compose adopt` reads the secrets in a volume.

    `files` is the volume's directory. `compose adopt` can add two shell files to it. `SHELL_FILE`
    has the secrets as variables, but it may exist only for a health check. So the result depends on
    `EXEC_FILE`, which contains no secret: if a startup script is used, that file begins with a `.`
    command.

    Returns None (unknown) if `EXEC_FILE` cannot be read. That file is missing if `compose adopt`
    converted no environment variable to a secret.
    """
    templates = {file.target for file in service.files if file.template}
    if SHELL_FILE not in templates:
        return False
    try:
        with open(files / EXEC_FILE, "rb", buffering=0, opener=open_at_once) as script:
            return script.read(2) == b". "
    except OSError:
        return None
