"""API operations for hooks: programs or endpoints that change a third party's credentials."""

from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Written, operation


class LoginGap(TypedDict):
    """A response field that warns of a hook that replaces an account's only password."""

    login_gap: NotRequired[bool]
    """Whether logins will fail briefly, until the services receive the new password."""


class Hook(TypedDict):
    """A hook that a manager can call. `problem` says what is wrong with it, if anything."""

    name: str
    kind: str
    problem: str
    stored: NotRequired[dict[str, str]]
    """The fields of the description, if `hook add` has stored the hook."""


class HookList(TypedDict):
    """The stored hooks, and those in the directory of the manager that handled the request."""

    hooks: list[Hook]


class HookTarget(Written):
    """A hook, and the secret with which it is tested."""

    name: str
    secret: str


class MissingSql(TypedDict):
    """What a superuser must run in psql before the hook works. The statements have no semicolon."""

    cause: str
    statements: list[str]


class HookOutcome(LoginGap):
    """The result of a hook's test."""

    problem: str
    """Why the test failed; empty if the hook works."""
    not_checked: NotRequired[str]
    """Why the hook's test did not attempt to log in to the third party."""
    other_passwords: NotRequired[list[str]]
    """The account's passwords that belong to no version, each with the way to remove it."""
    warning: NotRequired[str]
    """How the hook's current settings could cause harm in a rotation; normally empty."""
    missing_sql: NotRequired[MissingSql]
    """Present if SQL solves the problem."""
    template: NotRequired[str]
    """For a PostgreSQL hook that works, a template of the URL with which services log in."""


class HookTested(HookTarget, HookOutcome):
    """A hook, and the result of its test."""


@operation("GET", "/v1/hooks")
def list_hooks() -> HookList:
    """List this manager's hooks and any problems with them."""


@operation("POST", "/v1/hooks/{name}/test")
def run_hook_test(name: str, *, secret: str = "") -> HookTested:
    """Test a hook of this manager without changing a credential.

    If the hook works, `problem` is empty in the response.
    """
