"""`service create --volume`: a service whose files reach a container as a Docker volume.

The cluster treats the service like any other. The compose file sets the files' owner and mode.
"""

from collections.abc import Iterable
from typing import Final

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.output import say
from strongroom.cluster.protocol.api import services as api
from strongroom.cluster.protocol.api.configs import inspect_config
from strongroom.cluster.protocol.api.secrets import inspect_secret
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.errors import InvalidReference, NotFound, PermissionDenied

_LINES: Final = """\
on {nodes}, a compose file gives them to a container:
services:
  {name}:
    volumes: ["{name}-secrets:/run/secrets"]
volumes:
  {name}-secrets: {{driver: strongroom, driver_opts: {{service: {name}}}}}"""


def require_sources(connection: Connection, wanted: Iterable[ReferenceDraft]) -> None:
    """Raise InvalidReference if any of the referenced secrets or configs is missing.

    The error message lists the commands that create the missing objects.
    """
    missing = []
    for reference in wanted:
        kind, source = "config" if reference.config else "secret", reference.source
        try:
            connection.send(inspect_config(source) if reference.config else inspect_secret(source))
        except NotFound, PermissionDenied:  # a deployer is denied, not told "not found"
            missing.append(f"`strongroom {kind} create {source} FILE`")
    if missing:
        raise InvalidReference(
            f"there is no secret or config that you may use for {len(missing)} of the files; run "
            f"{', '.join(missing)}"
        )


def explain_volume(connection: Connection, name: str) -> None:
    """Print a compose file snippet that mounts a service's volume, and the service's nodes."""
    tasks = connection.send(api.list_tasks(name))["tasks"]
    nodes = " or ".join(str(task.get("node")) for task in tasks)
    for line in _LINES.format(name=name, nodes=nodes or "its node").splitlines():
        say(line)
