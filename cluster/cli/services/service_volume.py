"""`service create --volume`: a service whose files a container gets by `driver: strongroom`.

The cluster knows it as any service; owner and mode of the files stand in the compose file.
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
    """Raise InvalidReference if secrets or configs are missing; it names all, with the command."""
    missing = []
    for one in wanted:
        kind, source = "config" if one.config else "secret", one.source
        try:
            connection.send(inspect_config(source) if one.config else inspect_secret(source))
        except (NotFound, PermissionDenied):  # the second is a deployer's response for both
            missing.append(f"`strongroom {kind} create {source} FILE`")
    if missing:
        raise InvalidReference(
            f"there is no secret or config that you may use for {len(missing)} of the files; run "
            f"{', '.join(missing)}"
        )


def explain_volume(connection: Connection, name: str) -> None:
    """Print the lines that a compose file needs, and on which machines the files are."""
    tasks = connection.send(api.list_tasks(name))["tasks"]
    nodes = " or ".join(str(task.get("node")) for task in tasks)
    for line in _LINES.format(name=name, nodes=nodes or "its node").splitlines():
        say(line)
