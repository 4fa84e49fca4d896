"""API operations that store a built-in database hook in the cluster, and remove it."""

from collections.abc import Mapping

from strongroom.cluster.protocol.api.declaration import Body, Written, operation
from strongroom.cluster.protocol.api.hooks import HookOutcome


class HookDraft(Body):
    """A hook's description, and the content of its files by field, such as `ca_file`.

    A field with the value `(stored)` needs no content, and keeps the file that is stored.
    With `untested`, no manager contacts the database.
    """

    fields: Mapping[str, str]
    files: Mapping[str, bytes]
    untested: bool = False


class HookTrial(HookOutcome):
    """The result of a hook's test on one manager."""

    manager: str


class HookAdded(Written):
    """The result of adding a hook. It is stored unless a manager reports a problem."""

    name: str
    stored: bool
    managers: list[HookTrial]
    managers_down: list[str]
    """The managers that were not asked."""


class HookRemoved(Written):
    """A stored hook that was removed."""

    name: str


class SealedHook(Body):
    """A hook that another manager is about to store, encrypted with the store's key."""

    sealed: bytes
    untested: bool = False


@operation("PUT", "/v1/stored-hooks/{name}", listener="admin")
def add_hook(name: str, *, body: HookDraft) -> HookAdded:
    """Test a built-in hook on every manager that is up, and store it if no test fails."""


@operation("DELETE", "/v1/stored-hooks/{name}", listener="admin")
def remove_hook(name: str) -> HookRemoved:
    """Remove a stored hook that no secret needs."""


@operation("POST", "/v1/stored-hooks/{name}/trial")
def try_new_hook(name: str, *, body: SealedHook) -> HookOutcome:
    """Test a hook that is not stored yet. Only managers call this."""
