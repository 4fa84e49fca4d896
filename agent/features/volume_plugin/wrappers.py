"""Detects volumes whose secrets are read by a wrapper script from `strongroom compose adopt`.

Such a script reads the secrets only once, when the container starts.
"""

from pathlib import Path

from strongroom.agent.mounts.erasing import open_at_once
from strongroom.cluster.protocol.lockouts import EXEC_FILE, SHELL_FILE
from strongroom.cluster.protocol.wire import ServiceAssignment


def has_wrapper(service: ServiceAssignment, files: Path) -> bool | None:
    """Return whether containers start through a wrapper script, or None if unknown.

    A wrapper loads the secrets from `SHELL_FILE` into environment variables. That file alone proves
    nothing, because a health check can need it too. So this function looks at `EXEC_FILE`, a script
    without secrets. If a wrapper is used, that script begins with the shell's `.` command. Both
    files are in the volume's directory, `files`.

    The result is None if `EXEC_FILE` cannot be read. For example, `compose adopt` does not create
    it unless an environment variable was converted to a secret.
    """
    templates = {file.target for file in service.files if file.template}
    if SHELL_FILE not in templates:
        return False
    try:
        with open(files / EXEC_FILE, "rb", buffering=0, opener=open_at_once) as script:
            return script.read(2) == b". "
    except OSError:
        return None
