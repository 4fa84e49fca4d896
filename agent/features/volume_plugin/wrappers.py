"""Recognises the volume of a wrapper from `compose adopt`, which reads its values only once."""

from pathlib import Path

from strongroom.agent.mounts.erasing import open_at_once
from strongroom.cluster.protocol.lockouts import EXEC_FILE, SHELL_FILE
from strongroom.cluster.protocol.wire import ServiceAssignment


def has_wrapper(service: ServiceAssignment, files: Path) -> bool | None:
    """Return whether a wrapper script reads a volume's files, or None if that is unknown.

    A health check alone needs `SHELL_FILE` too. But `EXEC_FILE`, which has no secret, begins by
    reading it only if there is a wrapper. Services without moved variables lack that script.
    """
    templates = {file.target for file in service.files if file.template}
    if SHELL_FILE not in templates:
        return False
    try:
        with open(files / EXEC_FILE, "rb", buffering=0, opener=open_at_once) as script:
            return script.read(2) == b". "
    except OSError:
        return None
