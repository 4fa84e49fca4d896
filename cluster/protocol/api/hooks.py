"""Hooks: the programs and endpoints of a manager that change a credential at a third party."""

from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Written, operation
from strongroom.cluster.protocol.api.lockouts import LockoutWarnings


class Hook(TypedDict):
    """A hook of one manager."""

    name: str
    kind: str
    problem: str


class HookList(TypedDict):
    """The hooks of the manager that responds."""

    hooks: list[Hook]


class HookTarget(Written):
    """A hook, and the secret with which it is tested."""

    name: str
    secret: str


class HookTested(HookTarget, LockoutWarnings):
    """The result of a hook's test."""

    problem: str
    """Why the test failed; empty if the hook works."""
    not_checked: NotRequired[str]
    """Why no login was tried."""
    warning: NotRequired[str]
    """A warning about harm that the hook's settings allow a rotation to do, or empty."""


@operation("GET", "/v1/hooks")
def list_hooks() -> HookList:
    """List the hooks of this manager and the problem of each, if any."""


@operation("POST", "/v1/hooks/{name}/test")
def run_hook_test(name: str, *, secret: str = "") -> HookTested:
    """Test a hook of this manager without changing a credential; `problem` is "" if it works."""
