"""The message that a hook receives, and the results that a hook can return.

The message contains secret values. A program receives it on standard input, and an HTTPS endpoint
in the request body. It never appears in arguments, environment variables, logs or errors.
Reference: docs/how-to/hooks.md#write-a-hook.
"""

import base64
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

import msgspec

from strongroom.cluster.protocol.errors import HookFailed
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes


class HookAction(StrEnum):
    """The step of a rotation that a hook is asked to perform.

    The hook acts on the third party: the system that checks the credential, such as a database.
    """

    PREPARE = "prepare"
    """Make the third party accept the new credential, if possible alongside the old credential."""
    CONFIRM = "confirm"
    """Check that the new credential works. This action runs once every node has received it."""
    RETIRE = "retire"
    """Make the third party reject the old credential, which is no longer in use."""
    ROLLBACK = "rollback"
    """Make the third party reject the new credential, and check that the old credential works."""
    TEST = "test"
    """Check that the hook is ready for a rotation, without changing anything.

    An operator triggers this action with `strongroom hook test`. The message has no secret values.
    """


@dataclass(frozen=True, slots=True)
class Credential:
    """A secret's version number and value. The value is None if it is no longer stored."""

    version: VersionNumber
    value: SecretBytes | None
    is_revoked: bool = False
    """Whether a hook has revoked this version. Only the built-in database hooks receive this field.

    A rollback can make a revoked version primary, and so the `previous` of the next rotation. Its
    password may have leaked, so that rotation must not make it work again.
    """
    has_leaked: bool = False
    """Whether the version is exposed or has leaked, so that no failed rotation returns to it."""


@dataclass(frozen=True, slots=True)
class HookCall:
    """The arguments of one call to a hook. A retry uses the same arguments."""

    operation: str
    """The id of the secret rotation that this call belongs to.

    A call can be repeated. If the hook has already performed this action for this rotation, it must
    report success again.
    """
    action: HookAction
    secret: str
    new: Credential
    previous: Credential
    active: tuple[Credential, ...] = ()
    """Further versions of the secret that the database must still accept.

    An old version stays valid while it is pinned, and during its overlap. `new` and `previous` are
    not repeated here. Only the built-in database hooks receive this field.
    """
    is_urgent: bool = False
    """Whether the rotation ends all overlaps. Only the built-in database hooks receive this."""

    @property
    def is_routine(self) -> bool:
        """Whether the rotation can wait for a repair, because no password is known to be stolen."""
        return not (self.is_urgent or self.previous.has_leaked)

    @property
    def idempotency_key(self) -> str:
        """A string that identifies this hook call, and stays the same across retries."""
        return f"{self.operation}/{self.action.value}"

    @property
    def revoked(self) -> Credential:
        """The credential that must stop working: `previous` for `retire`, `new` for `rollback`."""
        return self.previous if self.action is HookAction.RETIRE else self.new

    @property
    def retained(self) -> tuple[Credential, ...]:
        """The credentials that must still work after the hook has revoked a version.

        The primary version comes first.
        """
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
    """The details of a successful hook call. They never include a secret or its hash.

    Only the built-in database hooks report details. Other hooks are trusted to verify their own
    work, so their result has the default values.
    """

    checked: bool = True
    """Whether the hook verified its work by trying to log in.

    A new credential must be accepted, and a revoked credential must be refused.
    """
    not_checked_reason: str = ""
    """Why the hook could not verify the credential change, or "" if it was verified."""
    other_passwords: tuple[str, ...] | None = ()
    """Warnings about unexpected credentials that the database account still accepts.

    Each warning includes the command that removes the credential. The actions `retire`, `rollback`
    and `test` set this field. It is None if a test cannot tell the account's passwords apart, as
    when the secret's current value is not among them.
    """
    open_sessions: int | None = None
    """The number of open database sessions that may have logged in with the revoked credential.

    It is None if unknown. Only the `retire` and `rollback` actions set this field.
    """
    warning: str = ""
    """A warning from the `test` action if the hook's settings could make a rotation harmful."""
    template: str = ""
    """From the `test` action: a template that builds the clients' connection URL, or ""."""


class CredentialRefused(HookFailed):
    """Raised by a hook when the database cannot use a new credential.

    The server may have rejected the credential. Alternatively, its configuration means that the
    change would lock clients out. A retry would not help, so the manager rolls back without
    delivering the new version.
    """


class SqlMissing(CredentialRefused):
    """The hook can do its job only after a database administrator has run `statements`.

    A rotation's error is logged and stored. Pass `is_private=True` to leave the statements out of
    the message, if they name the role of a version: that name is a part of the version's value.
    """

    def __init__(self, cause: str, statements: Sequence[str], *, is_private: bool = False) -> None:
        advice = "run " + " and ".join(f"`{statement}`" for statement in statements)
        super().__init__(f"{cause}; {_ASK_THE_TEST if is_private else advice}")
        self.cause, self.statements = cause, tuple(statements)


_ASK_THE_TEST: Final = "`strongroom hook test NAME` prints the SQL that is missing"

OWN_HOOKS: Final = frozenset({"program", "https"})
"""The kinds of hooks that operators implement themselves, unlike the built-in database hooks."""


def _text(value: SecretBytes | None) -> str | None:
    return None if value is None else base64.b64encode(value.reveal()).decode()
