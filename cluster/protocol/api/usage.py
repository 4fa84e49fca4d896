"""Response fields that show which services refer to a secret or config."""

from typing import NotRequired, TypedDict


class Usage(TypedDict):
    """Response fields that show which services refer to a secret or config.

    A service is included even if it needs the secret or config only for a rollback.
    """

    used_by: list[str]
    used_by_others: NotRequired[int]
    """The number of services omitted from `used_by` because the caller may not see them."""
    rollback_only: NotRequired[list[str]]
    """The services in `used_by` that need the secret or config only for a rollback.

    Absent if there are no such services.
    """
    rollback_only_others: NotRequired[int]
    """Like `rollback_only`, but a count of the services that the caller cannot view.

    These services are also counted in `used_by_others`. Absent if the number is 0.
    """


class LeakWarnings(TypedDict):
    """Response fields of a rotation that replaces a leaked value."""

    replaces_leaked: NotRequired[bool]
    """True if the old value counts as leaked, so a plain rollback is refused; otherwise absent."""
    pinned_by: NotRequired[list[str]]
    """The services that still get a leaked version after this urgent rotation, because of a pin.

    Absent if the rotation is routine, or if no service has such a pin.
    """
    pinned_by_others: NotRequired[int]
    """The number of services omitted from `pinned_by` because the caller may not see them."""


def is_in_use(usage: Usage) -> bool:
    """Return whether any service needs the secret or config other than for a rollback."""
    referring = len(usage.get("used_by", ())) + usage.get("used_by_others", 0)
    return referring > len(usage.get("rollback_only", ())) + usage.get("rollback_only_others", 0)
