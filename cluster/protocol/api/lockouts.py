"""Response fields that warn that a rotation will make a program's logins fail."""

from typing import NotRequired, TypedDict


class Lockout(TypedDict):
    """A service with a program that keeps a value after its hook has revoked it."""

    service: str
    secret: str
    node: str
    """One of the nodes on which the affected program runs."""
    kind: str
    """`environment` for `exec --secrets-as-env`, `wrapper` for `compose adopt`."""
    program: str
    """The program's name; empty for a wrapper."""
    certain: bool
    """False if the node has not reported whether it restarts the wrapper."""


class LockoutWarnings(TypedDict):
    """The warning fields that a response has if a rotation by a hook will make logins fail."""

    lockouts: NotRequired[list[Lockout]]
    more_lockouts: NotRequired[int]
    """The number of lockouts that are not listed.

    Only the first ten are listed, and only for services that the caller may see.
    """
    login_gap: NotRequired[bool]
    """Whether the hook replaces the only password before any client has the new one."""
