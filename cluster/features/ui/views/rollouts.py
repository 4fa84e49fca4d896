"""The web UI's list of rollouts, and the detail page that shows a rollout's tasks."""

from collections.abc import Mapping
from typing import Final

from strongroom.cluster.client.rollout_report import is_rollback
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.features.ui.listing import ROWS, Searchable, first_row
from strongroom.cluster.protocol.api.rollouts import Rollout, inspect_rollout, list_rollouts

_ROLLOUTS: Final = Searchable[Rollout](
    "state",
    {"started": lambda rollout: rollout["started_at"]},
    lambda rollout: rollout["state"] == "paused" or "ended_as" in rollout,
)


def index(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return the template variables for one page of the rollouts that match `query`.

    By default, rollouts that are paused or whose program fails come first, then running rollouts,
    then the rest from newest to oldest.
    """
    listed = client.send(list_rollouts())["rollouts"]
    listed.sort(key=lambda rollout: bool(rollout.get("finished_at")))
    return {"listing": _ROLLOUTS.select(listed, query), "is_rollback": is_rollback}


def detail(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return the template variables for a rollout's page, with a paginated list of tasks.

    Tasks that have failed or whose node is down come first.
    """
    progress = client.send(inspect_rollout(query["id"]))
    down = frozenset(progress.get("nodes_down") or ())
    targets = sorted(
        progress["targets"],
        key=lambda target: not (target.get("error") or target.get("node") in down),
    )
    first = first_row(query)
    return {
        "rollout": progress,
        "waiting": progress.get("waiting") or "",
        "nodes_down": down,
        "is_rollback": is_rollback,
        "targets": targets[first : first + ROWS],
        "found": len(targets),
        "first": first,
    }
