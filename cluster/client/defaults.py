"""Where a client finds the manager of this machine, unless a flag says otherwise."""

from typing import Final

from strongroom.cluster.protocol.dev_paths import get_default_path

DEFAULT_ADMIN_SOCKET: Final = get_default_path("/run/strongroom/admin.sock")
DEV_MANAGER: Final = "dev-manager"
"""The name of the manager that `strongroom dev` starts."""
