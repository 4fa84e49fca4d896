"""The hook that changes passwords in Redis, where a user can have several passwords.

Redis holds its users in memory, so the hook also saves each change to disk. A password that matches
no version of the secret is reported, but never removed.
"""

import hashlib
import hmac
from collections.abc import Iterable
from dataclasses import dataclass, replace

from strongroom.cluster.features.hook_programs import login, redis_client
from strongroom.cluster.features.hook_programs.passwords import (
    check_restorable,
    encode_password,
    passwords_of,
    revoked_password,
    text_of,
)
from strongroom.cluster.features.hook_programs.redis_saving import check_saving, save_users
from strongroom.cluster.features.hook_programs.server import (
    GENERATED,
    Server,
    explain_own_account,
)
from strongroom.cluster.hook.contract import CredentialRefused, HookAction, HookCall, HookResult
from strongroom.cluster.protocol.errors import HookFailed


@dataclass(frozen=True, slots=True, repr=False)
class _State:
    """The Redis user's flags and passwords, and the server's INFO fields."""

    flags: list[str]
    digests: list[str]
    """The digests of the user's passwords, in the server's order."""
    info: dict[str, str]

    @property
    def is_standalone(self) -> bool:
        """Whether the server is neither a node of a cluster nor a sentinel."""
        # The second name is Valkey's.
        mode = self.info.get("redis_mode") or self.info.get("server_mode", "standalone")
        return mode == "standalone"

    @property
    def has_replicas(self) -> bool:
        return self.info.get("connected_slaves", "0") != "0"


async def change(server: Server, call: HookCall, _timeout_s: float) -> HookResult:
    """Perform one step of a password rotation, given by `call.action`, in Redis.

    Raises HookFailed. No error message contains a password.
    """
    state = await _fetch_state(server)
    if call.action in {HookAction.RETIRE, HookAction.ROLLBACK}:
        return _mention_replicas(state, await _revoke(server, call, state))
    password, control = text_of(call.new), await _log_in_as_control(server, call)
    if call.action is HookAction.PREPARE:
        _check_setup(server, call, state)
        was_rotated = _was_rotated(call, state)
        # Also before the change: a server that cannot save must not be changed.
        await save_users(server, state.info, was_rotated=was_rotated)
        previous = [] if call.previous.is_revoked else passwords_of([call.previous])
        rules = [f"#{_digest(valid)}" for valid in (*previous, password)]
        await redis_client.execute(server, ("ACL", "SETUSER", server.account, *rules))
        await save_users(server, state.info, was_rotated=was_rotated)
    elif not _is_among(_digest(password), state.digests):
        raise CredentialRefused(f"user {server.account} no longer has the new password")
    return _mention_replicas(
        state, login.judge_new_login(control, await redis_client.log_in(server, password))
    )


async def test(server: Server, call: HookCall, _timeout_s: float) -> HookResult:
    """Check that a rotation would work, without changing the Redis user's password.

    The commands are tried on a temporary, disabled user. Raises HookFailed.
    """
    state = await _fetch_state(server)
    _check_setup(server, call, state)
    if "nopass" in state.flags:
        raise HookFailed(
            f"user {server.account} needs no password, so the first rotation would lock out its "
            f"clients; give them one, and run `ACL SETUSER {server.account} >PASSWORD`"
        )
    has_only_own_password = len(state.digests) == 1 and _is_among(
        _own_digest(server), state.digests
    )
    if call.previous.value is None and has_only_own_password:
        raise HookFailed(explain_own_account(server.account))
    warning = await check_saving(server, state.info, was_rotated=_was_rotated(call, state))
    name, digest = f"strongroom-{call.operation[:12]}", _digest(text_of(call.new))
    await redis_client.execute(
        server,
        ("ACL", "SETUSER", name, "off", f"#{digest}", f"!{digest}"),
        ("ACL", "DELUSER", name),
    )
    others = None
    if any(_is_among(_digest(value), state.digests) for value in passwords_of([call.previous])):
        others = _name_other_passwords(server, state, call)
    return replace(await _test_login(server, call, state), warning=warning, other_passwords=others)


async def _test_login(server: Server, call: HookCall, state: _State) -> HookResult:
    if not server.may_send_password:
        return login.not_checked(login.CLEARTEXT.reason)
    control = await _log_in_as_control(server, call)
    if control is not login.NO_CREDENTIAL and not control.is_accepted:
        return login.not_checked(
            f"Redis refuses the secret's current version, {call.previous.version}"
        )
    return _mention_replicas(state, HookResult())


async def _fetch_state(server: Server) -> _State:
    user, *sections = await redis_client.execute(
        server, ("ACL", "GETUSER", server.account), ("INFO", "server"), ("INFO", "replication")
    )
    if user is None:
        raise HookFailed(f"Redis has no user {server.account}")
    lines = (line.partition(":") for section in sections for line in str(section).splitlines())
    fields = redis_client.fields_of(user)
    return _State(
        redis_client.strings_of(fields.get("flags")),
        redis_client.strings_of(fields.get("passwords")),
        {name: value for name, _colon, value in lines},
    )


def _check_setup(server: Server, call: HookCall, state: _State) -> None:
    """Raise CredentialRefused if the clients or the hook could not log in after a rotation."""
    check_restorable(call)
    if not state.is_standalone:
        raise CredentialRefused(
            "the hook's address is a node of Redis Cluster or a sentinel, and the other nodes "
            "would keep the old password; for these, see docs/how-to/hooks.md#write-a-hook"
        )
    if state.info.get("role") == "slave" and "replica" not in server.allowed:
        raise CredentialRefused(
            "the hook's address is a replica, whose users the primary does not get; name the "
            'primary, or set replica = "allow" if the clients use only this replica'
        )
    if state.has_replicas and call.is_routine and "replica" not in server.allowed:
        raise CredentialRefused(
            "the server has replicas, which do not get its users, so a failover would bring the "
            'old password back; set replica = "allow" if no client ever logs in at a replica, or '
            "you copy the users yourself"
        )
    if "off" in state.flags:
        raise CredentialRefused(
            f"user {server.account} is disabled; run `ACL SETUSER {server.account} on`"
        )
    versions = map(_digest, passwords_of([call.previous, *call.active]))
    if server.user == server.account and (
        server.password is None
        or "nopass" in state.flags
        or _is_among(_own_digest(server), versions)
    ):
        raise CredentialRefused(explain_own_account(server.account))


async def _revoke(server: Server, call: HookCall, state: _State) -> HookResult:
    password = revoked_password(call)
    digest = _digest(password)
    was_accepted = _is_among(digest, state.digests)
    if was_accepted:
        restored = passwords_of([call.previous]) if call.action is HookAction.ROLLBACK else []
        # Removing a password that another manager has just removed would be an error.
        rules = [*(f"#{_digest(other)}" for other in restored), f"#{digest}", f"!{digest}"]
        await redis_client.execute(server, ("ACL", "SETUSER", server.account, *rules))
    try:
        await save_users(server, state.info, was_rotated=_was_rotated(call, state))
    except CredentialRefused as error:
        if was_accepted or call.action is HookAction.RETIRE:
            raise HookFailed(error.message) from None
        return login.not_checked(error.message)  # `prepare` stopped at this, before its change
    after = await _fetch_state(server)
    accepts_any = "nopass" in after.flags and call.action is HookAction.RETIRE
    if accepts_any or _is_among(digest, after.digests):
        raise HookFailed(f"user {server.account} still accepts version {call.revoked.version}")
    sessions = await _count_sessions(server)
    # Where no password may be sent, the server's own list of passwords is the proof.
    if server.may_send_password and "nopass" not in after.flags:
        login.judge_revoked_login(
            call.revoked, await redis_client.log_in(server, password), login.NO_CREDENTIAL
        )
    others = _name_other_passwords(server, after, call)
    return HookResult(other_passwords=others, open_sessions=sessions)


def _name_other_passwords(server: Server, state: _State, call: HookCall) -> tuple[str, ...]:
    user = server.account
    known = {*map(_digest, passwords_of(call.retained)), _own_digest(server)}
    if "nopass" in state.flags:
        return (f"user {user} accepts any password; `ACL SETUSER {user} >PASSWORD` ends that",)
    return tuple(
        f"user {user} also accepts a password of no active version, number {number} of "
        f"{len(state.digests)} in `ACL GETUSER {user}`; `ACL SETUSER {user} !HASH` and `ACL SAVE` "
        "(without an aclfile, `CONFIG REWRITE`) remove it"
        for number, digest in enumerate(state.digests, start=1)
        if not _is_among(digest, known)
    )


async def _count_sessions(server: Server) -> int | None:
    """Count the open Redis connections of the user `server.account`.

    Returns None if the hook lacks the ACL permission `+client|list`.
    """
    (clients,) = await redis_client.attempt(server, ("CLIENT", "LIST"))
    if not isinstance(clients, str):
        return None
    lines = [line.split() for line in clients.splitlines()]
    return sum(f"user={server.account}" in line and "cmd=client|list" not in line for line in lines)


def _mention_replicas(state: _State, result: HookResult) -> HookResult:
    if not result.checked or (state.is_standalone and not state.has_replicas):
        return result
    reason = "this holds for one server only: Redis does not copy passwords to replicas or shards"
    return replace(result, checked=False, not_checked_reason=reason)


async def _log_in_as_control(server: Server, call: HookCall) -> login.Login:
    current = passwords_of([call.previous])
    return await redis_client.log_in(server, current[0]) if current else login.NO_CREDENTIAL


def _was_rotated(call: HookCall, state: _State) -> bool:
    """Return whether the Redis user already has a password that a rotation generated."""
    rotated = [
        credential
        for credential in (call.new, call.previous, *call.active)
        if credential.version > 1
    ]
    return any(
        GENERATED.fullmatch(password) and _is_among(_digest(password), state.digests)
        for password in passwords_of(rotated)
    )


def _own_digest(server: Server) -> str:
    """Return the SHA-256 digest of the hook's own password, if it belongs to the rotated user.

    Returns "" if the hook logs in as another user, or without a password.
    """
    if server.user != server.account or server.password is None:
        return ""
    return hashlib.sha256(server.password.reveal()).hexdigest()


def _is_among(digest: str, others: Iterable[str]) -> bool:
    return any(hmac.compare_digest(digest.encode(), other.encode()) for other in others)


def _digest(password: str) -> str:
    """Return the SHA-256 hex digest of `password`, which is the form that Redis stores."""
    return hashlib.sha256(encode_password(password)).hexdigest()
