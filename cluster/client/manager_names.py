"""Shows managers by name on a terminal and the web page; the audit log records only their ids."""

import re
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final

from strongroom.cluster.protocol.errors import ClusterError

if TYPE_CHECKING:
    from strongroom.cluster.protocol.api.managers import Manager

_ID: Final = re.compile(r"(?<=manager[/ ])[a-z2-7]{26}\b")


class ManagerNames:
    """Translates between managers' ids and names. Calls `fetch` once, and only if necessary."""

    def __init__(self, fetch: Callable[[], Sequence[Manager]]) -> None:
        self._fetch = fetch

    def insert_names(self, text: str) -> str:
        """Replace the id in `manager/ID` or `manager ID`. A removed manager keeps its id."""
        return _ID.sub(lambda found: self._names.get(found[0], found[0]), text)

    def resolve_caller(self, caller: str) -> str:
        """Turn `manager/NAME` into `manager/ID`, so that a search finds what was shown.

        Raises the errors of `fetch`: without the id, the search would wrongly find nothing.
        """
        if not caller.startswith("manager/") or _ID.search(caller):
            return caller
        ids = {f"manager/{manager['name']}": manager["id"] for manager in self._managers}
        return f"manager/{ids[caller]}" if caller in ids else caller

    @cached_property
    def _managers(self) -> Sequence[Manager]:
        return self._fetch()

    @cached_property
    def _names(self) -> dict[str, str]:
        try:
            return {manager["id"]: manager["name"] for manager in self._managers}
        except ClusterError, OSError:  # the audit log must stay readable in a damaged cluster
            return {}
