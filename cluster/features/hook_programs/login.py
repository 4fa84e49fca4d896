"""Evaluates the test logins by which a database hook verifies a password change.

A refused login does not prove that the password is wrong. The server might refuse the account
whenever it connects from the manager's address. So the hook also makes a *control* login with a
password that is known to be in use, and compares the two.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from strongroom.cluster.hook.contract import Credential, CredentialRefused, HookResult
from strongroom.cluster.protocol.errors import HookFailed


class Outcome(Enum):
    """The result of a login attempt. An unreachable server raises HookFailed instead."""

    ACCEPTED = auto()
    NO_SESSION = auto()
    """The password is correct, but a limit or a missing privilege prevents a database session."""
    WRONG_PASSWORD = auto()
    """The server lets the account log in from this manager, but rejects this password."""
    REFUSED = auto()
    """The server refuses the login, possibly for a reason other than the password."""
    NOT_TRIED = auto()


@dataclass(frozen=True, slots=True)
class Login:
    """The outcome of one login."""

    outcome: Outcome
    reason: str = ""
    """Why the login was not accepted. It never contains a secret value."""
    output: str = ""
    """The output of the query that ran after the login. It must not appear in any message."""

    @property
    def is_accepted(self) -> bool:
        """Whether the login succeeded and opened a database session."""
        return self.outcome is Outcome.ACCEPTED

    @property
    def has_valid_password(self) -> bool:
        """Whether the server accepted the password, even if the login then failed."""
        return self.outcome in {Outcome.ACCEPTED, Outcome.NO_SESSION}


NO_CREDENTIAL: Final = Login(Outcome.NOT_TRIED, "there is no current password to log in with")
NOT_A_PASSWORD: Final = Login(Outcome.NOT_TRIED, "the value is not one line of UTF-8 text")
"""A client program reads its password from a line of a file, where other values do not fit."""
CLEARTEXT: Final = Login(
    Outcome.NOT_TRIED,
    "a login would send the password over the network in clear; set ca_file in the hook's "
    'description, or cleartext_check = "allow"',
)


def not_checked(reason: str) -> HookResult:
    """Return a `HookResult` for a password change that was made, but could not be verified."""
    return HookResult(checked=False, not_checked_reason=reason)


def judge_new_login(control: Login, new: Login, advice: str = "") -> HookResult:
    """Decide from two test logins whether a new password works.

    `new` is a login with the new password. `control` is a login with the current password, for
    comparison. If the two logins are inconclusive, the result is marked as not checked.

    Raises CredentialRefused if the server rejects the new password, with `advice` added to the
    message. Raises HookFailed if the new login authenticates but gets no session, while the control
    login works.
    """
    if new.is_accepted:
        return HookResult()
    # A wrong password needs no control. So a repeated `prepare` reaches the same verdict where its
    # first attempt has replaced the only password.
    if new.outcome is Outcome.WRONG_PASSWORD or (
        new.outcome is Outcome.REFUSED and control.has_valid_password
    ):
        raise CredentialRefused(f"the server refuses the new credential: {new.reason}{advice}")
    if new.outcome is Outcome.NO_SESSION and control.is_accepted:
        raise HookFailed(f"the new credential opens no session: {new.reason}")
    return not_checked(explain_failed_login(new))


def judge_revoked_login(credential: Credential, revoked: Login, control: Login) -> HookResult:
    """Decide from two test logins whether the password in `credential` has stopped working.

    `revoked` is a login with that password. `control` is a login with a valid password, for
    comparison. If the two logins are inconclusive, the result is marked as not checked. Raises
    HookFailed if the revoked password still works.
    """
    if revoked.has_valid_password:
        raise HookFailed(
            f"the server still accepts version {credential.version}; look for another account "
            "or a proxy that has its password"
        )
    if revoked.outcome is Outcome.WRONG_PASSWORD or (
        revoked.outcome is Outcome.REFUSED and control.has_valid_password
    ):
        return HookResult()
    return not_checked(explain_failed_login(revoked))


def explain_failed_login(login: Login) -> str:
    """Return why a failed or skipped login could not verify a credential."""
    if login.outcome is Outcome.NOT_TRIED:
        return login.reason
    return f"this manager cannot log in as the account: {login.reason}"
