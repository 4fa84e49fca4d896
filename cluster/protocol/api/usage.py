"""Which services refer to a secret or config."""

from typing import NotRequired, TypedDict


class Usage(TypedDict):
    """The services that refer to a secret or config, even if only for a rollback."""

    used_by: list[str]
    used_by_others: NotRequired[int]
    """The number of further services, which the caller may not see."""
    rollback_only: NotRequired[list[str]]
    """The services in `used_by` that need the object only for a rollback; absent if none do."""
    rollback_only_others: NotRequired[int]
    """How many of `used_by_others` need it only for a rollback; absent if none does."""


def is_in_use(usage: Usage) -> bool:
    """Return whether any service needs the secret or config other than for a rollback."""
    referring = len(usage.get("used_by", ())) + usage.get("used_by_others", 0)
    return referring > len(usage.get("rollback_only", ())) + usage.get("rollback_only_others", 0)
