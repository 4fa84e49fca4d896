"""Response fields that warn that a rotation will make a program's logins fail."""

from typing import NotRequired, TypedDict


class Lockout(TypedDict):
    """A warning that a service's program will keep using a password that a hook revokes."""

    service: str
    secret: str
    node: str
    """The name of a node that runs the program whose logins will fail."""
    kind: str
    """How the program got the secret's value: `environment` or `wrapper`.

    `environment` means `exec --secrets-as-env`. `wrapper` means the wrapper that `compose adopt`
    puts around a container's command.
    """
    program: str
    """The name of the program whose logins will fail; empty if `kind` is `wrapper`."""
    certain: bool
    """Whether the program's logins are certain to fail.

    A program that is restarted after the rotation gets the new password, and can still log in. If
    `kind` is `wrapper`, the manager might not know whether the node will restart the program. Only
    then is this field false.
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
