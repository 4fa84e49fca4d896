"""Refuses what needs a newer store format than the cluster has."""

from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.store.view import View


def require_format(view: View, needed: int, what: str) -> None:
    """Raise Conflict if the store's format is older than `needed`, which introduced `what`."""
    if view.format < needed:
        raise Conflict(
            f"{what} needs the upgrade to be finished; once every manager runs this release, run "
            "`strongroom upgrade finish`"
        )
