"""Detects volumes whose secrets are read by a wrapper script from `strongroom compose adopt`.

Such a script reads the secrets only once, when the container starts.
"""

from pathlib import Path

from strongroom.agent.mounts.erasing import open_at_once
from strongroom.cluster.protocol.wire import ServiceAssignment
from strongroom.cluster.protocol.wrapper_files import EXEC_FILE, SHELL_FILE


def has_wrapper(service: ServiceAssignment, files: Path) -> bool | None:
    """Return whether a volume's containers start through a wrapper script, or None if unknown.

    `files` is the volume's directory. A wrapper loads the secrets from `SHELL_FILE`, but a health
    check can need that file too. So the script `EXEC_FILE` decides: it sources `SHELL_FILE` only if
    there is a wrapper. That script contains no secrets.

    The result is None if `EXEC_FILE` cannot be read. It exists only for services whose environment
    variables were converted to secrets.
    """
    templates = {file.target for file in service.files if file.template}
    if SHELL_FILE not in templates:
        return False
    try:
        with open(files / EXEC_FILE, "rb", buffering=0, opener=open_at_once) as script:
            return script.read(2) == b". "
    except OSError:
        return None
