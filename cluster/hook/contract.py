"""The message that a hook receives, and its possible results.

The message contains values: it is passed on the hook's standard input or in a request body, never
in an argument, an environment variable, a log or an error. Reference:
docs/how-to/hooks.md#write-a-hook.
"""

import base64
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

import msgspec

from strongroom.cluster.protocol.errors import HookFailed
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes


class HookAction(StrEnum):
    """What a hook must do at the third party."""

    PREPARE = "prepare"
    """Accept the new credential, and the old one as well if possible."""
    CONFIRM = "confirm"
    """Every node has the new credential: check that it works."""
    RETIRE = "retire"
    """The old credential is no longer used: stop accepting it."""
    ROLLBACK = "rollback"
    """The new credential is no longer used: stop accepting it, and check that the old one works."""
    TEST = "test"
    """An operator's test, without values: check what the other actions need, and change nothing."""


@dataclass(frozen=True, slots=True)
class Credential:
    """A version, with its value if that is still stored."""

    version: VersionNumber
    value: SecretBytes | None


@dataclass(frozen=True, slots=True)
class HookCall:
    """One call of a hook. A retry after a failure has the same fields."""

    operation: str
    """The rotation's id. A hook that has already done this action for it must report success."""
    action: HookAction
    secret: str
    new: Credential
    previous: Credential
    active: tuple[Credential, ...] = ()
    """The other versions that the server must go on accepting: pinned, or in their overlap. Only
    the database hooks receive them."""

    @property
    def idempotency_key(self) -> str:
        """Identifies the call; the same in every attempt."""
        return f"{self.operation}/{self.action.value}"

    @property
    def revoked(self) -> Credential:
        """The version that `retire` or `rollback` makes the server refuse."""
        return self.previous if self.action is HookAction.RETIRE else self.new

    @property
    def retained(self) -> tuple[Credential, ...]:
        """The versions that stay valid after `retire` or `rollback`, the primary one first."""
        return (self.new if self.action is HookAction.RETIRE else self.previous, *self.active)

    def encode(self) -> bytes:
        """Return the call as JSON, with the values in base64."""
        return msgspec.json.encode(
            {
                "operation": self.operation,
                "action": self.action.value,
                "secret": self.secret,
                "version": self.new.version,
                "value": _text(self.new.value),
                "previous": {
                    "version": self.previous.version,
                    "value": _text(self.previous.value),
                },
            }
        )


@dataclass(frozen=True, slots=True)
class HookResult:
    """The result of a successful hook call. No field contains a value or a value's hash.

    A program or an endpoint does its own checks, so its success is the default result.
    """

    checked: bool = True
    """Whether the outcome was verified: the new credential logs in (`prepare`, `confirm`), or the
    revoked one is refused (`retire`, `rollback`)."""
    not_checked_reason: str = ""
    """Why the outcome was not verified; empty if it was."""
    other_passwords: tuple[str, ...] = ()
    """After `retire` and `rollback`: one sentence for each other way to log in that the account
    still accepts, with the command that removes it."""
    open_sessions: int | None = None
    """After `retire` and `rollback`: sessions that are still open and may have logged in with the
    revoked credential; None if that is unknown."""
    warning: str = ""
    """After `test`: a warning about harm that a rotation may do with the hook's settings."""


class CredentialRefused(HookFailed):
    """The server refuses the new credential, or its set-up would lock the clients out.

    Another attempt would fail too: the manager does not deliver the version, and rolls back.
    """


OWN_HOOKS: Final = frozenset({"program", "https"})
"""The kinds of hooks that operators write; others change the password of a database's account."""


def _text(value: SecretBytes | None) -> str | None:
    return None if value is None else base64.b64encode(value.reveal()).decode()
