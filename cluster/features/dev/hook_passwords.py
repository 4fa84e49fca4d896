"""Warns the user that deleting the dev cluster loses the passwords set by hooks.

A hook changes a password on a real server, which still requires that password afterwards.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.context_files import ContextFiles, Settings
from strongroom.cluster.client.output import warn
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol import dev_paths
from strongroom.cluster.protocol.api.secrets import Secret, list_secrets
from strongroom.cluster.protocol.errors import ClusterError

_TIMEOUT_S: Final = 3.0


def warn_of_hook_passwords(directory: Path) -> None:
    """Warn that the passwords which hooks have set are lost when the dev cluster is deleted.

    Errors are ignored: a dead manager or a closed terminal must not stop the cleanup.
    """
    with suppress(ClusterError, OSError):
        files = ContextFiles(Settings(directory / dev_paths.CONTEXTS, None))
        connection = Connection(files, files.load(dev_paths.CONTEXT), Clock(), Entropy())
        listed = connection.send_to(connection.endpoints, list_secrets(), timeout_s=_TIMEOUT_S)
        for secret in listed["secrets"]:
            if hook := _find_setting_hook(secret):
                warn(
                    f"deleting the only copy of the password that hook {hook} set for "
                    f"{secret['name']}; if you keep that server, set a new password there as its "
                    "administrator"
                )


def _find_setting_hook(secret: Secret) -> str:
    """Return the name of the hook that set the secret's current password.

    Returns "" if no hook is known to have set it.
    """
    rotation = secret["rotation"]
    if rotation is None:
        return ""
    primary = next(version for version in secret["versions"] if version["state"] == "primary")
    # If the last rotation failed, an earlier one may have succeeded.
    is_earlier = primary["number"] == rotation.get("previous") and primary["number"] > 1
    is_generated = primary["number"] == rotation.get("version") or is_earlier
    return rotation.get("hook", "") if is_generated and not primary.get("imported") else ""
