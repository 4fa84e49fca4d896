"""Finds the rollout that a user names: by its id, a prefix of that, or its secret or service.

The choice is made among the rollouts that `rollout ls` shows. So a name never matches or reveals a
rollout that the caller may not see, and the request that follows carries the full id.
"""

from collections.abc import Callable, Sequence
from typing import Final

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.protocol.api import rollouts as api
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.errors import Conflict, NotFound, PermissionDenied
from strongroom.cluster.protocol.ids import is_id
from strongroom.cluster.protocol.name_lists import join_first

SHORTEST_PREFIX: Final = 4
"""With fewer characters, a name such as `db` would often begin an unrelated rollout's id."""
_NAMED: Final = 10


def send_for_rollout[Response](
    connection: Connection,
    name: str,
    request_for: Callable[[str], ApiRequest[Response]],
    *,
    newest: bool = False,
) -> Response:
    """Send the request that `request_for` builds from the id of the named rollout.

    For `newest`, see `choose_rollout`.
    """
    if is_id(name):
        try:
            return connection.send(request_for(name))
        except NotFound, PermissionDenied:
            # The name of a secret or service can have the form of an id.
            if all(rollout["name"] != name for rollout in _fetch_visible(connection)):
                raise
    rollout = choose_rollout(_fetch_visible(connection), name, newest=newest)
    return connection.send(request_for(rollout["id"]))


def choose_rollout(visible: Sequence[api.Rollout], name: str, *, newest: bool) -> api.Rollout:
    """Return the rollout that `name` means; `visible` has the newest first.

    A secret or service means its unfinished rollout. With `newest`, or if all have ended, it means
    the newest one. Raises NotFound, or Conflict if several rollouts fit.
    """
    own = [rollout for rollout in visible if rollout.get("name") == name]
    unfinished = [rollout for rollout in own if rollout.get("finished_at") is None]
    # A secret and a service can have the same name, and then each has a newest rollout.
    latest = {rollout["what"]: rollout for rollout in reversed(own)}.values()
    fitting = unfinished if unfinished and not newest else latest
    ids = {rollout["id"] for rollout in fitting}
    is_prefix = len(name) >= SHORTEST_PREFIX
    candidates = [
        rollout
        for rollout in visible
        if rollout["id"] in ids or (is_prefix and rollout["id"].startswith(name))
    ]
    if not candidates:
        raise NotFound(
            f"no rollout has this name, or an id that begins with it (give at least "
            f"{SHORTEST_PREFIX} characters); finished ones are kept for a while only, see "
            "`strongroom rollout ls`"
        )
    if len(candidates) > 1:
        listed = join_first([_describe(rollout) for rollout in candidates], _NAMED)
        raise Conflict(f"{name} fits several rollouts, so give one of their ids: {listed}")
    return candidates[0]


def _fetch_visible(connection: Connection) -> list[api.Rollout]:
    return connection.send(api.list_rollouts())["rollouts"]


def _describe(rollout: api.Rollout) -> str:
    noun = "secret" if rollout["what"] == "rotate" else "service"
    return f"{rollout['id']} ({noun} {rollout['name']}, {rollout['state'].replace('_', ' ')})"
