"""When each version of a secret was primary."""

from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import operation


class PrimaryPeriod(TypedDict):
    """A time that lasts until the next period begins; the last one lasts until now."""

    since: str
    version: int | None
    """The primary version during the period, or null if it is unknown."""


class PrimaryHistory(TypedDict):
    """The periods of a secret, the oldest first."""

    periods: list[PrimaryPeriod]
    restored_at: str | None
    """A restore or recovery may have lost changes that were made before this time."""


@operation("GET", "/v1/timeline/{name}")
def show_timeline(name: str) -> PrimaryHistory:
    """Show when each version of a secret was primary."""
