"""Parses and formats the authentication rules of a MariaDB account.

A login succeeds if it satisfies any of the rules. ALTER USER replaces all rules at once, so the
existing rules must be read before a change.
"""

import hashlib
import json
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from strongroom.cluster.features.hook_programs.passwords import encode_password
from strongroom.cluster.protocol.errors import HookFailed

NATIVE: Final = "mysql_native_password"
_RULE: Final = re.compile(r"(\w+)(?: USING '((?:[^'\\]|\\.|'')*)')?")
_RULES: Final = re.compile(
    rf"CREATE USER \S+ IDENTIFIED (?:BY PASSWORD '(?P<hash>[*\w]*)'"
    rf"|VIA (?P<rules>{_RULE.pattern}(?: OR {_RULE.pattern})*))"
)
_PLAIN: Final = re.compile(r"[\w*+/=.:@$ -]*", re.ASCII)
_OLD_HASH_SIZE: Final = 16


@dataclass(frozen=True, slots=True)
class Rule:
    """One way to log in to a MariaDB account: an authentication plugin and its password hash."""

    plugin: str
    stored: str = field(default="", repr=False)


NO_PASSWORD: Final = Rule(NATIVE)
"""The authentication rule of an account without a password.

The rule is removed when the hook sets the account's first password.
"""
_NO_LOGIN: Final = Rule(NATIVE, "invalid")
"""The authentication rule with MariaDB's placeholder password, which allows no login."""


@dataclass(frozen=True, slots=True)
class Account:
    """A MariaDB account's authentication rules and lock state, as in mysql.global_priv."""

    rules: tuple[Rule, ...]
    is_locked: bool


def rule_of(password: str) -> Rule:
    """Return an authentication rule for `password`, hashed as by MariaDB's PASSWORD()."""
    once = hashlib.sha1(encode_password(password), usedforsecurity=False).digest()
    return Rule(NATIVE, "*" + hashlib.sha1(once, usedforsecurity=False).hexdigest().upper())


def parse_privileges(text: str) -> Account:
    """Parse an account from the JSON column `Priv` of mysql.global_priv. Raises HookFailed."""
    with suppress(ValueError, AttributeError, TypeError, RecursionError):
        entry = json.loads(text)
        # An empty element of auth_or stands for the rule at the top level.
        parts = [part or entry for part in entry.get("auth_or") or [entry]]
        rules = [
            _make_rule(part.get("plugin") or NATIVE, part.get("authentication_string", ""))
            for part in parts
        ]
        fields: list[object] = [field for rule in rules for field in (rule.plugin, rule.stored)]
        if all(isinstance(field, str) for field in fields):
            return _make_account(rules, is_locked=bool(entry.get("account_locked")))
    raise HookFailed("mysql.global_priv has an entry that the hook cannot read")


def parse_definition(output: str) -> Account:
    """Parse an account from the output of SHOW CREATE USER, run while logged in as that user."""
    found = _RULES.search(output)
    rules = [NO_PASSWORD]
    if found is not None and found["rules"]:
        rules = [_make_rule(*rule) for rule in _RULE.findall(found["rules"]) if rule[0] != "OR"]
    elif found is not None:
        rules = [_make_rule(NATIVE, found["hash"])]
    return _make_account(rules, is_locked=False)


def quote_account(account: str) -> str:
    """Return `NAME` or `NAME@HOST` as a quoted SQL account name."""
    name, _at, host = account.partition("@")
    return f"'{name}'@'{host or '%'}'"


def format_rules(rules: Sequence[Rule]) -> str:
    """Return the SQL clause `IDENTIFIED VIA ...` for `rules`.

    Raises HookFailed if a rule contains characters that would need escaping.
    """
    clauses = []
    for rule in dict.fromkeys(rules):
        if not _PLAIN.fullmatch(rule.stored) or not rule.plugin.isidentifier():
            raise HookFailed("the account has an authentication rule that the hook cannot copy")
        clauses.append(f"{rule.plugin} USING '{rule.stored}'" if rule.stored else rule.plugin)
    return "IDENTIFIED VIA " + " OR ".join(clauses)


def _make_rule(plugin: str, stored: str) -> Rule:
    if plugin != NATIVE or not stored.startswith("*"):
        is_old = plugin == NATIVE and len(stored) == _OLD_HASH_SIZE
        return Rule("mysql_old_password" if is_old else plugin, stored)
    return Rule(plugin, stored.upper())


def _make_account(rules: Sequence[Rule], *, is_locked: bool) -> Account:
    return Account(tuple(rule for rule in rules if rule != _NO_LOGIN), is_locked)
