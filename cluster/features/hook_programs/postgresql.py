"""The hooks that change passwords in PostgreSQL, using psql.

A PostgreSQL role can have only one password. So the hook type `postgresql` creates a separate role
for each version of a secret. That role is a member of the application's role. The secret's value
has two parts: first a suffix for the role's name, and then the password.

The hook type `postgresql-one-role` is for clients with a fixed user name. It replaces the password
of a single role.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from strongroom.cluster.features.hook_programs import postgresql_advice, postgresql_client
from strongroom.cluster.features.hook_programs import postgresql_statements as sql
from strongroom.cluster.features.hook_programs.login import (
    NO_CREDENTIAL,
    Login,
    Outcome,
    explain_failed_login,
    judge_new_login,
    judge_revoked_login,
    not_checked,
)
from strongroom.cluster.features.hook_programs.passwords import (
    check_restorable,
    decode_value,
    passwords_of,
    revoked_password,
    text_of,
)
from strongroom.cluster.features.hook_programs.server import (
    GENERATED,
    MANUAL,
    ONE_ROLE,
    Server,
)
from strongroom.cluster.hook import contract
from strongroom.cluster.hook.database import describe_stray_role
from strongroom.cluster.protocol.errors import HookFailed
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.protocol.postgresql_login import ROLE_SUFFIX_SIZE
from strongroom.cluster.protocol.secret_bytes import SecretBytes

_LONGEST_NAME: Final = 63
"""The maximum length of a role name. PostgreSQL truncates longer names."""


class _NoAccount(HookFailed):
    """The role whose password the hook changes does not exist."""


@dataclass(frozen=True, slots=True, repr=False)
class _Inspection:
    """The state of the PostgreSQL role to be rotated, and the settings for connecting."""

    server: Server
    timeout_s: float
    database: str
    """The database to which test logins connect."""
    can_log_in: bool
    is_expired: bool
    may_have_password: bool
    version_roles: list[str]
    """The roles that were created for secret versions and can still log in."""
    sessions: dict[str, int]

    @property
    def accepts_own_password(self) -> bool:
        return self.can_log_in and not self.is_expired and self.may_have_password

    async def commit(self, statements: str, end: str = "COMMIT") -> None:
        script = f"{sql.BEGIN}{statements}{end};\n"
        try:
            await postgresql_client.execute(self.server, script, self.timeout_s)
        except postgresql_client.RightMissing as error:
            missing = await postgresql_advice.explain_missing_rights(self.server, self.timeout_s)
            raise missing or error from None

    async def log_in(self, role: str, password: str) -> Login:
        return await postgresql_client.log_in(
            self.server, self.database, role, password, self.timeout_s
        )

    async def probe_account(self) -> Login:
        return await postgresql_client.probe(
            self.server, self.database, self.server.account, self.timeout_s
        )


async def change(server: Server, call: contract.HookCall, timeout_s: float) -> contract.HookResult:
    """Perform one step of a password rotation, given by `call.action`, in PostgreSQL.

    Raises HookFailed. No error message or SQL statement contains a password.
    """
    found = await _inspect(server, timeout_s)
    if call.action is contract.HookAction.PREPARE:
        check_restorable(call)
    revokes = call.action in {contract.HookAction.RETIRE, contract.HookAction.ROLLBACK}
    if server.type == ONE_ROLE:
        return await (_revoke_password(found, call) if revokes else _set_password(found, call))
    return await (_revoke_role(found, call) if revokes else _add_role(found, call))


async def test(server: Server, call: contract.HookCall, timeout_s: float) -> contract.HookResult:
    """Check that a rotation would work, without changing any existing password.

    The SQL statements are tried in a transaction that is rolled back. A login is tested too. For
    that, the hook type `postgresql` creates a real, temporary role, because an uncommitted role
    cannot log in. Raises HookFailed.
    """
    try:
        found = await _inspect(server, timeout_s)
    except postgresql_client.UserRefused as error:
        raise postgresql_advice.explain_missing_user(server, error.message) from None
    except _NoAccount:
        raise postgresql_advice.explain_missing_account(server) from None
    check_restorable(call)
    try:
        result = await (_test_one_role if server.type == ONE_ROLE else _test_roles)(found, call)
    except contract.SqlMissing as missing:
        # Only an admin sees a test's message, so it may name every role.
        raise contract.SqlMissing(missing.cause, missing.statements) from None
    return replace(result, template=postgresql_advice.build_template(server, found.database))


class VersionRoles:
    """Lists and revokes the roles that a `postgresql` hook creates for a secret's versions.

    It implements the `RoleServer` protocol.
    """

    def __init__(self, server: Server) -> None:
        self._server = server
        self.secret = server.secret
        self.account = server.account

    async def list_roles(self, timeout_s: float) -> list[str]:
        """Return the roles that the hook has created and that can log in. Raises HookFailed."""
        roles = (await _inspect(self._server, timeout_s)).version_roles
        return [role for role in roles if sql.ROLE_NAME.fullmatch(role)]

    async def revoke_role(self, role: str, timeout_s: float) -> int:
        """Revoke a role and return the number of its open sessions. Raises HookFailed."""
        found = await _inspect(self._server, timeout_s)
        await found.commit(sql.REMOVE_ROLE.format(account=self.account, role=role))
        after = await _inspect(self._server, timeout_s)
        if role in after.version_roles:
            raise HookFailed(f'role {role} can still log in; run `ALTER ROLE "{role}" NOLOGIN`')
        return after.sessions.get(role, 0)

    def find_role(self, value: SecretBytes) -> str:
        """Return the name of the PostgreSQL role for the secret version with this `value`.

        Returns "" if `value` does not look like a generated password.
        """
        passwords = passwords_of([contract.Credential(VersionNumber(0), value)])
        return next((_role_of(self._server, password) for password in passwords), "")


async def _inspect(server: Server, timeout_s: float) -> _Inspection:
    script = sql.INSPECT.format(account=server.account)
    rows = await postgresql_client.execute(server, script, timeout_s)

    def select(label: str) -> list[list[str]]:
        return [row[1:] for row in rows if row[0] == label]

    if not select("@account"):
        raise _NoAccount(f"PostgreSQL refused the change: there is no role {server.account}")
    can_log_in, is_expired = select("@account")[0]
    return _Inspection(
        server,
        timeout_s,
        database=server.database or next((row[0] for row in select("@database")), "postgres"),
        can_log_in=can_log_in == "t",
        is_expired=is_expired == "t",
        may_have_password=not select("@no-password"),
        version_roles=[row[0] for row in select("@version")],
        sessions={row[0]: int(row[-1]) for row in select("@sessions") if row[-1].isdigit()},
    )


# A role for each version


async def _test_roles(found: _Inspection, call: contract.HookCall) -> contract.HookResult:
    server = found.server
    role, _password = _split_version(server, call.new)
    remove = sql.REMOVE_ROLE.format(account=server.account, role=role)
    await found.commit(_format_add_role(server, call) + remove, "ROLLBACK")
    try:
        result = await _add_role(found, call)
    finally:
        await found.commit(sql.DROP_ROLE.format(role=role))
    others = None
    if _find_roles(found, [call.previous]):
        others = _name_other_logins(found, set(_find_roles(found, call.retained)))
    return replace(result, other_passwords=others)


def _find_roles(found: _Inspection, credentials: Iterable[contract.Credential]) -> list[str]:
    """Return the roles of those versions in `credentials` that can log in."""
    roles = (_role_of(found.server, value) for value in passwords_of(credentials))
    return [role for role in roles if role in found.version_roles]


async def _add_role(found: _Inspection, call: contract.HookCall) -> contract.HookResult:
    server = found.server
    role, password = _split_version(server, call.new)
    control = await _log_in_as_version(found, passwords_of([call.previous, *call.active]))
    if call.action is not contract.HookAction.CONFIRM:
        await _check_not_ordinary_password(found, call.previous)
        # The right to create a role is not the right to revoke those of the older versions.
        revocations = "".join(
            sql.REMOVE_ROLE.format(account=server.account, role=older)
            for older in _find_roles(found, [call.previous, *call.active])
        )
        trial = sql.TRY_OUT.format(statements=revocations)
        await found.commit(trial + _format_add_role(server, call))
    elif role not in found.version_roles:
        raise contract.CredentialRefused("the role of the new version is gone, or cannot log in")
    new = await found.log_in(role, password)
    advice = ""
    if new.outcome is Outcome.REFUSED:
        advice = f"; pg_hba.conf must admit the members of the role, as +{server.account}"
        # Without a version to compare with, the account itself shows what pg_hba.conf admits.
        if (
            control is NO_CREDENTIAL
            and (await found.probe_account()).outcome is Outcome.WRONG_PASSWORD
        ):
            control = Login(Outcome.ACCEPTED)
    return judge_new_login(control, new, advice)


async def _check_not_ordinary_password(found: _Inspection, current: contract.Credential) -> None:
    """Raise CredentialRefused if the clients appear to log in with a fixed user name.

    The hook type `postgresql` gives each version a new user name, so a rotation would lock such
    clients out. They are recognised by the secret's `current` value being the password of
    `server.account` itself.
    """
    account = found.server.account
    for password in passwords_of([current]):
        if (
            not found.accepts_own_password
            or _role_of(found.server, password) in found.version_roles
        ):
            return
        login = await found.log_in(account, password)
        is_unknown = login.outcome in {Outcome.REFUSED, Outcome.NOT_TRIED}
        if login.has_valid_password or (is_unknown and not GENERATED.fullmatch(password)):
            raise contract.CredentialRefused(
                f"version {current.version} is an ordinary password of role {account}, and its "
                "clients would be locked out, as this type gives each version another user name; "
                f'create a new secret without a file, or use type "{ONE_ROLE}", see {MANUAL}'
            )


async def _revoke_role(found: _Inspection, call: contract.HookCall) -> contract.HookResult:
    server, retained = found.server, passwords_of(call.retained)
    value = revoked_password(call)
    role, valid_roles = _role_of(server, value), {_role_of(server, other) for other in retained}
    results = []
    if role and role not in valid_roles:
        await found.commit(sql.REMOVE_ROLE.format(account=server.account, role=role))
        revoked = await found.log_in(role, value[ROLE_SUFFIX_SIZE:])
        control = NO_CREDENTIAL
        if revoked.outcome is Outcome.REFUSED:
            control = await _log_in_as_version(found, retained)
        result = judge_revoked_login(call.revoked, revoked, control)
        # The server's own list of roles is a proof as well.
        results.append(result if role in found.version_roles else contract.HookResult())
    was_version_role = role in found.version_roles or role in found.sessions
    if (
        call.action is contract.HookAction.RETIRE
        and not was_version_role
        and found.accepts_own_password
    ):
        results.append(await _check_not_account_password(found, call.revoked, value))
    after = await _inspect(server, found.timeout_s)
    return replace(
        next((result for result in results if not result.checked), contract.HookResult()),
        other_passwords=_name_other_logins(after, valid_roles),
        open_sessions=after.sessions.get(role or server.account, 0),
    )


async def _check_not_account_password(
    found: _Inspection, revoked: contract.Credential, value: str
) -> contract.HookResult:
    """Raise HookFailed if the revoked `value` is the password of the application's own role.

    This can happen if an operator set the value by hand. The hook revokes only the roles that it
    created for versions, so this password would keep working.
    """
    account = found.server.account
    login = await found.log_in(account, value)
    if login.has_valid_password:
        raise HookFailed(
            f"version {revoked.version} is the password of role {account} itself, which the hook "
            f'does not change; run `ALTER ROLE "{account}" PASSWORD NULL`'
        )
    return judge_revoked_login(revoked, login, NO_CREDENTIAL)


def _name_other_logins(found: _Inspection, valid_roles: set[str]) -> tuple[str, ...]:
    server = found.server
    others = [describe_stray_role(role) for role in found.version_roles if role not in valid_roles]
    if found.accepts_own_password and server.user != server.account:
        others.append(
            f"role {server.account} can still log in by itself, with any password that it had; "
            "only after every client logs in with a version's role, end that with "
            f'`ALTER ROLE "{server.account}" NOLOGIN`'
        )
    return tuple(others)


async def _log_in_as_version(found: _Inspection, values: list[str]) -> Login:
    """Log in with the PostgreSQL role that the hook created for a secret's version.

    `values` has the values of several versions. The first version whose role exists is used.
    Returns `NO_CREDENTIAL` if there is no such version.
    """
    for value in values:
        if (role := _role_of(found.server, value)) in found.version_roles:
            return await found.log_in(role, value[ROLE_SUFFIX_SIZE:])
    return NO_CREDENTIAL


def _role_of(server: Server, value: str) -> str:
    """Return the name of the PostgreSQL role for the secret version with this `value`.

    Returns "" if `value` does not look like a generated password.
    """
    name = f"{server.account}_{value[:ROLE_SUFFIX_SIZE]}"
    return name[:_LONGEST_NAME] if GENERATED.fullmatch(value) else ""


def _split_version(server: Server, credential: contract.Credential) -> tuple[str, str]:
    """Derive a PostgreSQL role name and password from the value of a secret version."""
    value = text_of(credential)
    role = _role_of(server, value)
    if not role:
        raise HookFailed(
            f"version {credential.version} names no role: that takes a value of "
            "`--generate password`, of 24 characters or more"
        )
    if len(role) <= len(server.account) + ROLE_SUFFIX_SIZE // 2:
        raise contract.CredentialRefused(
            f"the name of role {server.account} is too long to tell its versions apart; shorten it"
        )
    return role, value[ROLE_SUFFIX_SIZE:]


def _format_add_role(server: Server, call: contract.HookCall) -> str:
    role, password = _split_version(server, call.new)
    return sql.ADD_ROLE.format(
        account=server.account,
        role=role,
        verifier=sql.make_verifier(password, call.operation, call.new.version),
        # The role of a test expires, in case the manager ends before it can drop it.
        valid_until="now() + '10 min'" if call.action is contract.HookAction.TEST else "'infinity'",
    )


# One role, whose password is replaced


async def _set_password(found: _Inspection, call: contract.HookCall) -> contract.HookResult:
    _check_account_can_log_in(found)
    password, control = text_of(call.new), NO_CREDENTIAL
    if call.action is contract.HookAction.PREPARE:
        control = await _log_in_as_account(found, call.previous)
        await found.commit(_format_set_password(found.server, call, call.new))
    return judge_new_login(control, await found.log_in(found.server.account, password))


async def _revoke_password(found: _Inspection, call: contract.HookCall) -> contract.HookResult:
    account, password = found.server.account, revoked_password(call)
    if call.action is contract.HookAction.ROLLBACK:
        await _restore_password(found, call)
    revoked = await found.log_in(account, password)
    if revoked.has_valid_password and call.action is contract.HookAction.RETIRE:
        raise HookFailed(
            f"version {call.revoked.version} is still the one password of role {account}; "
            f"`strongroom secret rotate {call.secret} --generate` replaces it"
        )
    result = judge_revoked_login(call.revoked, revoked, NO_CREDENTIAL)
    return replace(result, open_sessions=found.sessions.get(account, 0))


async def _restore_password(found: _Inspection, call: contract.HookCall) -> None:
    """Set the previous password again, unless `prepare` was refused before it changed anything.

    In that case the role may have a password that no version has, and must keep it.
    """
    if call.previous.version == 1 and (found.is_expired or not found.can_log_in):
        return
    try:
        check_restorable(call)
    except contract.CredentialRefused:
        return
    try:
        await found.commit(_format_set_password(found.server, call, call.previous))
    except contract.CredentialRefused:
        # The missing right has stopped `prepare` too, unless it was withdrawn since.
        if (await _log_in_as_account(found, call.new)).outcome is not Outcome.WRONG_PASSWORD:
            raise


async def _test_one_role(found: _Inspection, call: contract.HookCall) -> contract.HookResult:
    _check_account_can_log_in(found)
    await found.commit(_format_set_password(found.server, call, call.new), "ROLLBACK")
    login = await _log_in_as_account(found, call.previous)
    if login.is_accepted:
        return contract.HookResult()
    return not_checked(explain_failed_login(login))


def _check_account_can_log_in(found: _Inspection) -> None:
    account = found.server.account
    if found.is_expired:
        raise contract.SqlMissing(
            f"role {account} has expired, so no password logs in",
            [f"ALTER ROLE \"{account}\" VALID UNTIL 'infinity'"],
        )
    if not found.can_log_in:
        raise contract.SqlMissing(
            f"role {account} cannot log in", [f'ALTER ROLE "{account}" LOGIN']
        )


async def _log_in_as_account(found: _Inspection, credential: contract.Credential) -> Login:
    passwords = passwords_of([credential])
    return await found.log_in(found.server.account, passwords[0]) if passwords else NO_CREDENTIAL


def _format_set_password(
    server: Server, call: contract.HookCall, credential: contract.Credential
) -> str:
    verifier = sql.make_verifier(decode_value(credential), call.operation, credential.version)
    return sql.SET_PASSWORD.format(account=server.account, verifier=verifier)
