"""The fields of responses that announce failed logins before a rotation causes them."""

from typing import NotRequired, TypedDict


class Lockout(TypedDict):
    """A service with a program that keeps a value after its hook has revoked it."""

    service: str
    secret: str
    node: str
    """One of the nodes with such a program."""
    kind: str
    """`environment` for `exec --secrets-as-env`, `wrapper` for `compose adopt`."""
    program: str
    """Its name; empty for a wrapper."""
    certain: bool
    """False if the node has not reported whether it restarts the wrapper."""


class LockoutWarnings(TypedDict):
    """Present if a rotation by a hook will cost logins."""

    lockouts: NotRequired[list[Lockout]]
    more_lockouts: NotRequired[int]
    """Those after the first ten, and those of services that the caller may not see."""
    login_gap: NotRequired[bool]
    """Whether the hook replaces the only password before any client has the new one."""
