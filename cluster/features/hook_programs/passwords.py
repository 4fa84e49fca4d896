"""Reads the values of a secret's versions as passwords.

A secret can hold any bytes, but a password is one line of text. A hook therefore sets no other
value as a new password, and no routine rotation replaces one: it could not be undone. An urgent
rotation goes ahead, and must then revoke the value whatever it is. So the functions for versions
that exist already accept any bytes, and keep those that are not UTF-8 as surrogates.
"""

import unicodedata
from collections.abc import Iterable

from strongroom.cluster.hook.contract import Credential, CredentialRefused, HookCall
from strongroom.cluster.protocol.errors import HookFailed


def text_of(credential: Credential) -> str:
    """Return a version's password. Raises HookFailed if its value is gone, or is no password."""
    text = decode_value(credential)
    if not is_password(text):
        raise HookFailed(_explain_no_password(credential))
    return text


def decode_value(credential: Credential) -> str:
    """Return a version's value without its final line end. Raises HookFailed if it is gone."""
    if credential.value is None:
        raise HookFailed(f"the value of version {credential.version} is no longer stored")
    text = credential.value.reveal().decode(errors="surrogateescape")
    return text.removesuffix("\n").removesuffix("\r")


def encode_password(password: str) -> bytes:
    """Return the bytes that a client sends for a result of `decode_value`."""
    return password.encode(errors="surrogateescape")


def is_password(text: str) -> bool:
    """Return whether a result of `decode_value` is one line of UTF-8 without control characters."""
    return bool(text) and not any(unicodedata.category(part) in {"Cc", "Cs"} for part in text)


def passwords_of(credentials: Iterable[Credential]) -> list[str]:
    """Return the versions' values, except those that are destroyed or empty."""
    stored = (credential for credential in credentials if credential.value is not None)
    return list(filter(None, map(decode_value, stored)))


def revoked_password(call: HookCall) -> str:
    """Return the password that the hook is asked to revoke.

    Raises HookFailed if a version of the secret that is still valid has the same password.
    """
    password = decode_value(call.revoked)
    for retained in call.retained:
        if password in passwords_of([retained]):
            raise HookFailed(
                f"version {call.revoked.version} has the same value as version "
                f"{retained.version}, which is in use; it stays valid until that one is retired"
            )
    return password


def check_restorable(call: HookCall) -> None:
    """Raise CredentialRefused if a failed rotation would have to restore what is no password."""
    previous = call.previous
    is_needed = call.is_routine and previous.value is not None and not previous.is_revoked
    if is_needed and not is_password(decode_value(previous)):
        raise CredentialRefused(
            f"{_explain_no_password(previous)}, so the hook could not restore it; store the "
            f"account's password alone with `strongroom secret rotate {call.secret} FILE "
            f"--already-set`, or give up the way back with `strongroom secret rotate {call.secret} "
            "--generate --overlap 0s`"
        )


def _explain_no_password(credential: Credential) -> str:
    return f"version {credential.version} is not a password, which is one line of UTF-8 text"
