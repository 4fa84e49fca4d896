"""The API operation that searches secrets, configs, services or nodes by name and label."""

from collections.abc import Sequence
from typing import Annotated, Final, Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.configs import Config
from strongroom.cluster.protocol.api.declaration import Bounds, operation
from strongroom.cluster.protocol.api.nodes import Node
from strongroom.cluster.protocol.api.secrets import Secret
from strongroom.cluster.protocol.api.services import Service

MAX_RESULTS: Final = 50
"""The maximum number of objects in one search response.

The limit is low because a secret with many versions and services can take 100 KB.
"""

SearchKind = Literal["secret", "config", "service", "node"]
SearchOrder = Literal["name", "state", "changed", "expires"]


class SearchResult(TypedDict):
    """One page of search results.

    Only one of `secrets`, `configs`, `services` and `nodes` is present, depending on the request's
    `kind`.
    """

    found: int
    """The total number of matching objects, on all pages."""
    attention: dict[str, str]
    """A short description of each problem found on this page, keyed by the object's name."""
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
    """Search the secrets, configs, services or nodes that the caller may list.

    `contains` filters by part of the name, ignoring case. Each `label` is a required label, given
    as KEY or KEY=VALUE. `attention` selects only objects with a problem.

    `sort=state` puts objects with a problem first. `sort=changed` sorts by the time of the last
    change, oldest first. For nodes, only changes of state count. `sort=expires` sorts secrets by
    expiry time. Ties are sorted by name.
    """
