"""Response fields that warn that a rotation will make a program's logins fail."""

from typing import NotRequired, TypedDict


class Lockout(TypedDict):
    """A warning that a program's logins will fail after a rotation.

    The program keeps using the old password, even after the hook has revoked it.
    """

    service: str
    secret: str
    node: str
    """The name of a node that runs the program whose logins will fail."""
    kind: str
    """How the program got the secret's value: `environment` or `wrapper`.

    `environment` means that it runs under `exec --secrets-as-env`. `wrapper` means that `compose
    adopt` wrapped its container's command to pass the value in.
    """
    program: str
    """The name of the program whose logins will fail; empty if `kind` is `wrapper`."""
    certain: bool
    """Whether the program's logins are certain to fail.

    A restart would give the program the new password. This field is false if the node has not
    reported whether it will restart the program. That happens only if `kind` is `wrapper`.
    """


class LockoutWarnings(TypedDict):
    """Response fields that warn that logins will fail when a hook changes the password."""

    lockouts: NotRequired[list[Lockout]]
    more_lockouts: NotRequired[int]
    """The number of warnings that were omitted from the list `lockouts`.

    That list has at most ten entries, and only for services that the caller may see.
    """
    login_gap: NotRequired[bool]
    """Whether logins will fail briefly, until the services receive the new password.

    This happens if the hook replaces an account's only password.
    """
