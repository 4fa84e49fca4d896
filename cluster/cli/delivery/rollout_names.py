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
    visible = _fetch_visible(connection)
    if not newest:
        _refuse_service_in_rotation(connection, visible, name)
    return connection.send(request_for(choose_rollout(visible, name, newest=newest)["id"]))


def _refuse_service_in_rotation(
    connection: Connection, visible: Sequence[api.Rollout], name: str
) -> None:
    """Raise Conflict if `name` is a service whose only unfinished rollouts are rotations.

    A rotation also changes the secret's other services, so the user must name it.
    """
    unfinished = [rollout for rollout in visible if rollout.get("finished_at") is None]
    if any(rollout["name"] == name or _is_prefix(name, rollout) for rollout in unfinished):
        return
    rotations = [
        _describe(rollout)
        for rollout in unfinished
        if rollout["what"] == "rotate"
        and any(
            task["service"] == name
            for task in connection.send(api.inspect_rollout(rollout["id"]))["targets"]
        )
    ]
    if rotations:
        raise Conflict(
            f"service {name} has no unfinished rollout of its own; for a rotation of one of its "
            f"secrets, give the secret's name or the id: {join_first(rotations, _NAMED)}"
        )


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
    candidates = [
        rollout for rollout in visible if rollout["id"] in ids or _is_prefix(name, rollout)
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


def _is_prefix(name: str, rollout: api.Rollout) -> bool:
    return len(name) >= SHORTEST_PREFIX and rollout["id"].startswith(name)


def _fetch_visible(connection: Connection) -> list[api.Rollout]:
    return connection.send(api.list_rollouts())["rollouts"]


def _describe(rollout: api.Rollout) -> str:
    noun = "secret" if rollout["what"] == "rotate" else "service"
    return f"{rollout['id']} ({noun} {rollout['name']}, {rollout['state'].replace('_', ' ')})"
