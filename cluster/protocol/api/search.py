"""Search in all secrets, configs, services or nodes: by a part of the name and by labels."""

from collections.abc import Sequence
from typing import Annotated, Final, Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.configs import Config
from strongroom.cluster.protocol.api.declaration import Bounds, operation
from strongroom.cluster.protocol.api.nodes import Node
from strongroom.cluster.protocol.api.secrets import Secret
from strongroom.cluster.protocol.api.services import Service

MAX_RESULTS: Final = 50
"""The maximum number of objects in a response.

One secret with many versions and services can take 100 KB.
"""

SearchKind = Literal["secret", "config", "service", "node"]
SearchOrder = Literal["name", "state", "changed", "expires"]


class SearchResult(TypedDict):
    """A page of the objects that match. Only the list of the requested kind is present."""

    found: int
    """The total number of matching objects, on all pages."""
    attention: dict[str, str]
    """The names on this page that need attention, each with a few words on why."""
    secrets: NotRequired[list[Secret]]
    configs: NotRequired[list[Config]]
    services: NotRequired[list[Service]]
    nodes: NotRequired[list[Node]]


@operation("GET", "/v1/search")
def search_objects(
    *,
    kind: SearchKind = "secret",
    contains: str = "",
    label: Sequence[str] = (),
    attention: bool = False,
    sort: SearchOrder = "name",
    reverse: bool = False,
    skip: Annotated[int, Bounds(ge=0)] = 0,
    limit: Annotated[int, Bounds(ge=1, le=MAX_RESULTS)] = MAX_RESULTS,
) -> SearchResult:
    """Find the objects that the caller may list, whose name has `contains` in any case and that
    have every `label` (KEY or KEY=VALUE); with `attention`, only those with a problem. `state`
    sorts these first, `changed` the oldest first (nodes: by their last change of state), and
    `expires` by the expiry of secrets. Equal ones are sorted by name."""
