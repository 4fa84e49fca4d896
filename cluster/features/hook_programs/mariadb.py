"""The hook that changes passwords in MariaDB, where an account can have several passwords.

Each password is one of the account's authentication *rules*. The hook reads the rules, adds or
removes one password, and writes them back. It reads them from mysql.global_priv. Without access to
that table, it logs in as the account to read them.

The order of the rules matters. The server tries them in turn, and PyMySQL and Connector/Python give
up after the second. So the new and the current password come first. The managers see to it that no
program still uses a third (`rules.rotations.lockouts`).

A hook that cannot read the rules cannot preserve unknown ones, so it refuses a routine rotation. An
urgent one sets only the passwords of the secret's valid versions, and is reported as not checked.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from strongroom.cluster.features.hook_programs import login, mariadb_client
from strongroom.cluster.features.hook_programs.mariadb_account import (
    NATIVE,
    NO_PASSWORD,
    Account,
    Rule,
    format_rules,
    parse_definition,
    parse_privileges,
    quote_account,
    rule_of,
)
from strongroom.cluster.features.hook_programs.passwords import (
    check_restorable,
    passwords_of,
    revoked_password,
    text_of,
)
from strongroom.cluster.features.hook_programs.server import (
    Server,
    explain_own_account,
)
from strongroom.cluster.hook.contract import (
    Credential,
    CredentialRefused,
    HookAction,
    HookCall,
    HookResult,
)
from strongroom.cluster.protocol.errors import HookFailed

_SETTINGS: Final = """SELECT '@user', CURRENT_USER();
SELECT '@errors', @@max_password_errors;
SELECT '@policy', plugin_name FROM information_schema.plugins WHERE @@strict_password_validation
  AND plugin_type = 'PASSWORD VALIDATION' AND plugin_status = 'ACTIVE';
SELECT '@plugin', plugin_name FROM information_schema.plugins
  WHERE plugin_type = 'AUTHENTICATION' AND plugin_status = 'ACTIVE';
"""
_ENTRIES: Final = "SELECT '@entry', Host, Priv FROM mysql.global_priv WHERE User = '{name}';\n"
# Without the right PROCESS, a user sees its own connections.
_SESSION: Final = """SELECT '@user', CURRENT_USER();
SELECT '@sessions', COUNT(*) FROM information_schema.processlist
  WHERE user = '{name}' AND id <> CONNECTION_ID();
SHOW CREATE USER;
"""
_COMPATIBLE: Final = frozenset({NATIVE, "unix_socket", "named_pipe", "gssapi"})
"""The supported authentication plugins: `mysql_native_password`, and passwordless plugins."""
_BUILT_IN: Final = _COMPATIBLE | {"mysql_old_password"}
_MOST_FAILED_LOGINS: Final = 16
"""The maximum number of failed logins in a row that the hook's own tests can cause.

MariaDB can block an account after too many failed logins. If the server's limit is below this
number, the hook skips its test logins.
"""


@dataclass(slots=True, repr=False)
class _Inspection:
    """The state of the MariaDB account to be rotated, and the settings for connecting."""

    server: Server
    timeout_s: float
    settings: list[list[str]] = field(default_factory=list)
    account: Account | None = None
    """The account's authentication rules, or None if the hook cannot read them."""
    other_hosts: dict[str, Account] = field(default_factory=dict)
    """The accounts with the same user name but another host, keyed by host.

    This is empty if mysql.global_priv cannot be read.
    """
    control: login.Login = login.NO_CREDENTIAL

    @property
    def name(self) -> str:
        return self.server.account.partition("@")[0]

    @property
    def host(self) -> str:
        return self.server.account.partition("@")[2].lower() or "%"

    @property
    def entry(self) -> str:
        """The rotated account's name as `user@host`, the form that CURRENT_USER() returns."""
        return f"{self.name}@{self.host}"

    @property
    def grant_advice(self) -> str:
        (user,) = _values(self.settings, "@user")
        return f"run `GRANT SELECT ON mysql.global_priv TO {quote_account(user)}`"

    async def execute(self, script: str) -> list[list[str]] | None:
        return await mariadb_client.execute(self.server, script, self.timeout_s)

    async def log_in(self, password: str) -> login.Login:
        if int(_values(self.settings, "@errors")[0]) < _MOST_FAILED_LOGINS:
            return login.Login(
                login.Outcome.NOT_TRIED, "max_password_errors could block the account"
            )
        script = _SESSION.format(name=self.name)
        return await mariadb_client.log_in(self.server, password, script, self.timeout_s)

    async def set_rules(self, rules: Sequence[Rule]) -> None:
        _check_policy(self)
        await self.execute(
            f"ALTER USER {quote_account(self.server.account)} {format_rules(rules)};\n"
        )


async def change(server: Server, call: HookCall, timeout_s: float) -> HookResult:
    """Perform one step of a password rotation, given by `call.action`, in MariaDB.

    Raises HookFailed. No error message or SQL statement contains a password.
    """
    if call.action in {HookAction.RETIRE, HookAction.ROLLBACK}:
        return await _revoke(server, call, timeout_s)
    password = text_of(call.new)
    found = await _inspect(server, timeout_s, passwords_of([call.previous, *call.active]))
    if call.action is HookAction.PREPARE:
        _check_setup(found, call)
        await found.set_rules(_list_rules_with_new(found, call))
    elif found.account is not None and rule_of(password) not in found.account.rules:
        raise CredentialRefused(f"account {server.account} no longer has the new password")
    result = login.judge_new_login(found.control, await found.log_in(password))
    return result if result.checked else _add_blind_spots(found, result)


async def test(server: Server, call: HookCall, timeout_s: float) -> HookResult:
    """Check that a rotation would work, without changing the account's password.

    The SQL statements are tried on a temporary, locked account. Raises HookFailed.
    """
    found = await _inspect(server, timeout_s, passwords_of([call.previous]))
    _check_setup(found, call)
    name = f"'strongroom-{call.operation[:12]}'@localhost"
    rules = format_rules([rule_of(text_of(call.new))])
    await found.execute(
        f"ALTER USER {quote_account(server.account)};\n"  # changes nothing, and fails without it
        f"CREATE USER {name} {rules} ACCOUNT LOCK;\nALTER USER {name} {rules};\nDROP USER {name};\n"
    )
    result, others = HookResult(), None
    if not found.control.is_accepted:
        unchecked = login.not_checked(login.explain_failed_login(found.control))
        result = _add_blind_spots(found, unchecked)
    if found.account is not None and set(_rules_of([call.previous])) & set(found.account.rules):
        others = _name_other_rules(found, found.account.rules, _rules_of(call.retained))
    return replace(result, other_passwords=others)


def _list_rules_with_new(found: _Inspection, call: HookCall) -> list[Rule]:
    """Return the account's rules with the new password, those that clients need most first."""
    previous = [] if call.previous.is_revoked else _rules_of([call.previous])
    in_use = [*previous, *_rules_of(reversed(call.active))]
    existing = in_use if found.account is None else found.account.rules
    # A version that the account lacks, such as a generated version 1, is not what its clients use.
    working = [rule for rule in in_use if rule in existing]
    new = rule_of(text_of(call.new))
    first = existing[:2] if new in existing[:1] else (new,)  # a repeated call keeps its order
    return [rule for rule in (*first, *working, *existing, *previous) if rule != NO_PASSWORD]


def _rules_of(credentials: Iterable[Credential]) -> list[Rule]:
    return [rule_of(password) for password in passwords_of(credentials)]


async def _inspect(server: Server, timeout_s: float, passwords: Sequence[str]) -> _Inspection:
    """Read the server's settings and the state of the account whose password is rotated.

    Also tries to log in with each of `passwords`, until one is accepted. The result's `control` has
    the last attempt, as a baseline for later test logins.
    """
    found = _Inspection(server, timeout_s)
    found.settings = await found.execute(_SETTINGS) or []
    entries = await found.execute(_ENTRIES.format(name=found.name))
    found.other_hosts = {host.lower(): parse_privileges(text) for _, host, text in entries or ()}
    found.account = found.other_hosts.pop(found.host, None)
    if entries is not None and found.account is None:
        raise CredentialRefused(f"there is no account {server.account}")
    for password in passwords:
        found.control = await found.log_in(password)
        if found.control.has_valid_password:
            break
    if found.account is None:
        # A new account may have no password yet.
        session = found.control if found.control.has_valid_password else await found.log_in("")
        if _entry_of(session) == found.entry:
            found.account = parse_definition(session.output)
    return found


def _check_setup(found: _Inspection, call: HookCall) -> None:
    """Raise CredentialRefused if the account's setup makes a rotation impossible or unsafe.

    A rotation is unsafe if it would lock out the clients or the hook itself.
    """
    account = found.server.account
    check_restorable(call)
    if _is_own_account(found):
        raise CredentialRefused(explain_own_account(account))
    _check_policy(found)
    if other := _find_other_entry(found, call):
        raise CredentialRefused(
            f"clients at {other} log in by an entry of their own, which would not get the new "
            f"password; drop that entry, or give it another user name and a hook of its own"
        )
    if found.account is None:
        _check_unread_account(found, call)
        return
    if found.account.is_locked:
        raise CredentialRefused(f"account {account} is locked; unlock it with ALTER USER")
    if plugins := sorted({rule.plugin for rule in found.account.rules} - _COMPATIBLE):
        raise CredentialRefused(
            f"account {account} authenticates by {plugins[0]}, and the hook can set passwords of "
            f"{NATIVE} only; change the account's plugin yourself, or write a hook"
        )


def _check_unread_account(found: _Inspection, call: HookCall) -> None:
    account = found.server.account
    if found.control.outcome is login.Outcome.NO_SESSION:
        raise CredentialRefused(f"account {account} opens no session: {found.control.reason}")
    _check_no_hidden_plugin(found)
    # Before the secret exists, a test cannot know whether its password will log in.
    if call.is_routine and call.previous.value is not None:
        raise CredentialRefused(
            f"the hook cannot read the passwords that account {account} has now, and replacing "
            f"them could lock out its clients; {found.grant_advice}"
        )


def _check_policy(found: _Inspection) -> None:
    if policies := _values(found.settings, "@policy"):
        raise CredentialRefused(
            f"the password policy {policies[0]} refuses hashes, and the hook sends no password "
            "that a log could record; set strict_password_validation = OFF at the server"
        )


def _check_no_hidden_plugin(found: _Inspection) -> None:
    account = found.server.account
    if plugins := sorted(set(_values(found.settings, "@plugin")) - _BUILT_IN):
        raise CredentialRefused(
            f"the hook cannot see whether account {account} authenticates by {plugins[0]}, which "
            f"it would replace; {found.grant_advice}"
        )


def _find_other_entry(found: _Inspection, call: HookCall) -> str:
    """Return a second account with the same user name that clients may be using, or "".

    In MariaDB, `app@localhost` and `app@%` are separate accounts. The hook changes only one of
    them. Clients of the second account could not log in with the new password.
    """
    if found.control.is_accepted and _entry_of(found.control) != found.entry:
        return _entry_of(found.control)
    in_use = set(_rules_of([call.previous, *call.active]))
    if found.account is not None and not in_use & set(found.account.rules):
        in_use |= {rule for rule in found.account.rules if rule.stored}
    shared = (host for host, other in found.other_hosts.items() if in_use & set(other.rules))
    return next((f"{found.name}@{host}" for host in shared), "")


async def _revoke(server: Server, call: HookCall, timeout_s: float) -> HookResult:
    password, retained = revoked_password(call), passwords_of(call.retained)
    try:
        found = await _inspect(server, timeout_s, [*retained, password])
    except mariadb_client.NotMariaDb as error:
        if call.action is HookAction.RETIRE:
            raise
        return login.not_checked(error.message)  # `prepare` stopped at this, before its change
    revoked, valid = rule_of(password), [rule_of(other) for other in retained]
    if found.account is None:
        if call.action is HookAction.ROLLBACK and _was_refused_unchanged(found, call):
            return login.judge_revoked_login(
                call.revoked, await found.log_in(password), found.control
            )
        _check_no_hidden_plugin(found)
        rules = valid or [rule_of(text_of(call.retained[0]))]
        await found.set_rules(rules)
    else:
        rules = [rule for rule in found.account.rules if rule != revoked]
        if revoked in found.account.rules:
            if call.action is HookAction.ROLLBACK or not rules:
                # Like the current password in `prepare`: first, if it is what clients have used.
                (restored,) = _rules_of(call.retained[:1]) or [rule_of(text_of(call.retained[0]))]
                rules.insert(0 if restored in rules else len(rules), restored)
            await found.set_rules(rules)
    for host, other in found.other_hosts.items():
        if revoked in other.rules:
            raise HookFailed(
                f"{found.name}@{host} still accepts the revoked password; drop that entry, or "
                "change its password"
            )
    # In this order, the successful login resets the server's count of failed ones.
    refused = await found.log_in(password)
    control = await found.log_in(retained[0]) if retained else login.NO_CREDENTIAL
    result = login.judge_revoked_login(call.revoked, refused, control)
    if found.account is not None and revoked not in found.account.rules and not result.checked:
        result = HookResult()  # the server's own list does not have it
    sessions = _values(mariadb_client.rows_of(control.output), "@sessions")
    return replace(
        result if result.checked else _add_blind_spots(found, result),
        other_passwords=_name_other_rules(found, rules, valid),
        open_sessions=int(sessions[0]) if sessions else None,
    )


def _was_refused_unchanged(found: _Inspection, call: HookCall) -> bool:
    """Return whether the rotation was refused before it could change the account.

    In that case, there is nothing to roll back. The account's rules cannot be read here, so this
    function finds out by repeating the rotation's initial checks.
    """
    try:
        _check_setup(found, call)
    except CredentialRefused:
        return True
    return False


def _name_other_rules(
    found: _Inspection, rules: Sequence[Rule], valid: Sequence[Rule]
) -> tuple[str, ...]:
    account, rules = quote_account(found.server.account), list(dict.fromkeys(rules))
    return tuple(
        f"account {account} also accepts "
        + ("an empty password" if rule == NO_PASSWORD else "a password of no active version")
        + f", rule {number} of {len(rules)} in `SHOW CREATE USER {account}`; "
        "to remove it, run that output without this rule, and with ALTER in place of CREATE"
        for number, rule in enumerate(rules, start=1)
        if rule not in valid and rule.plugin not in _COMPATIBLE - {NATIVE}
    )


def _add_blind_spots(found: _Inspection, result: HookResult) -> HookResult:
    """Return `result`, with notes on what the hook could not check added to its message.

    For example, if the hook cannot read the account's rules, a rotation could overwrite passwords
    that the hook does not know about.
    """
    reason = result.not_checked_reason
    if found.account is None:
        reason += (
            "; the hook cannot read the account's other passwords, which an urgent rotation "
            "replaces, unless you " + found.grant_advice
        )
    elif found.other_hosts:
        reason += f"; user {found.name} also has entries at {', '.join(found.other_hosts)}"
    return replace(result, not_checked_reason=reason)


def _is_own_account(found: _Inspection) -> bool:
    """Return whether a rotation would change the password that the hook itself logs in with."""
    is_same = _values(found.settings, "@user") == [found.entry]
    return is_same and (
        found.server.password is not None
        or found.account is None
        or NO_PASSWORD in found.account.rules
    )


def _entry_of(session: login.Login) -> str:
    return next(iter(_values(mariadb_client.rows_of(session.output), "@user")), "")


def _values(rows: Sequence[Sequence[str]], label: str) -> list[str]:
    return [row[1] for row in rows if row[0] == label]
