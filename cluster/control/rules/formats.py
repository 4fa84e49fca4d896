"""Refuses requests that need a newer store format than the cluster has."""

from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.store.records.codec import encode, find_newer_field
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.view import View


def require_format(view: View, needed: int, what: str) -> None:
    """Raise Conflict if the store's format is older than `needed`; `what` names the feature."""
    if view.format < needed:
        raise Conflict(
            f"{what} needs the upgrade to be finished; once every manager runs this release, run "
            "`strongroom upgrade finish`"
        )


def require_service_format(view: View, service: ServiceRecord) -> None:
    """Raise Conflict if a service sets a field that the store's format does not support.

    The check uses the table `INTRODUCED`, which says which format added each field. So a new field
    needs only an entry in that table.
    """
    if (found := find_newer_field(service.kind, encode(service), view.format)) is not None:
        path, needed = found
        require_format(view, needed, f"the field `{path.removeprefix('service.spec.')}`")
