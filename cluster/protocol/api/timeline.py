"""The API operation that shows when each version of a secret was primary."""

from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import operation


class PrimaryPeriod(TypedDict):
    """A period during which one version of a secret was primary.

    The period starts at `since` and ends when the next period starts. The last period is ongoing.
    """

    since: str
    version: int | None
    """The primary version during the period, or null if it is unknown."""


class PrimaryHistory(TypedDict):
    """The periods during which each version of a secret was primary, oldest first."""

    periods: list[PrimaryPeriod]
    restored_at: str | None
    """The time of the last restore or quorum recovery, or null if there was none.

    The secret's history before this time may be incomplete.
    """


@operation("GET", "/v1/timeline/{name}")
def show_timeline(name: str) -> PrimaryHistory:
    """Show when each version of a secret was primary."""
