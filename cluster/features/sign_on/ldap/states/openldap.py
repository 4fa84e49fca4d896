"""Evaluates OpenLDAP's password policies for an account (slapo-ppolicy)."""

from collections.abc import Callable
from typing import Final

from strongroom.cluster.features.sign_on.ldap.names import is_within, normalise_dn
from strongroom.cluster.features.sign_on.ldap.searches import Entry, Match, SearchFailed
from strongroom.cluster.features.sign_on.ldap.states import marks, reasons, values
from strongroom.cluster.features.sign_on.ldap.states.entries import Entries

_OWN_POLICY: Final = "pwdPolicySubentry"
ATTRIBUTES: Final = (_OWN_POLICY, "pwdLastSuccess", "pwdChangedTime")
_BLOCKING_TIMES: Final = ("pwdChangedTime", "pwdAccountLockedTime", "pwdAccountTmpLockoutEnd")
_PASSWORD: Final = (_OWN_POLICY, *_BLOCKING_TIMES, "pwdReset", "pwdGraceUseTime")
_POLICY: Final = (
    "pwdLockout", "pwdLockoutDuration", "pwdMaxIdle", "pwdMaxAge", "pwdMustChange",
    "pwdGraceAuthNLimit", "pwdGraceExpiry",
)  # fmt: skip

Rule = Callable[[Entry, Entry, float], str]
"""A function that checks an LDAP account against one rule of a password policy.

Its arguments are the account, the policy and the current Unix time. It returns the reason for
refusing the account, or "".
"""


def _why_idle(entry: Entry, policy: Entry, now_s: float) -> str:
    since = "pwdLastSuccess" if entry.get_values("pwdLastSuccess") else "pwdChangedTime"
    is_idle = 0 < values.read_number(policy, "pwdMaxIdle") < now_s - values.read_time(entry, since)
    return reasons.INACTIVE if is_idle and values.is_on(policy, "pwdLockout") else ""


def _why_blocked(entry: Entry, policy: Entry, now_s: float) -> str:
    locked_s = now_s - values.read_time(entry, "pwdAccountLockedTime")
    is_locked = 0 <= locked_s < (values.read_number(policy, "pwdLockoutDuration") or float("inf"))
    is_delayed = now_s < values.read_time(entry, "pwdAccountTmpLockoutEnd", 0)
    if values.is_on(policy, "pwdLockout") and (is_locked or is_delayed):
        return reasons.LOCKED_OUT
    if values.is_on(policy, "pwdMustChange") and values.is_on(entry, "pwdReset"):
        return ""  # the server accepts such a password at any age
    max_age_s = values.read_number(policy, "pwdMaxAge")
    overdue_s = now_s - values.read_time(entry, "pwdChangedTime") - max_age_s
    if not max_age_s or overdue_s <= 0:
        return ""
    logins_left = values.read_number(policy, "pwdGraceAuthNLimit") - len(
        entry.get_values("pwdGraceUseTime")
    )
    is_too_late = 0 < values.read_number(policy, "pwdGraceExpiry") < overdue_s
    return reasons.PASSWORD_EXPIRED if logins_left <= 0 or is_too_late else ""


class OpenLdap:
    """Checks accounts against the password policies of one OpenLDAP database."""

    def __init__(self, entries: Entries, root: Entry, base: str, now_s: float) -> None:
        self._entries = entries
        self._now_s = now_s
        suffixes = (
            normalise_dn(dn.decode(errors="replace")) for dn in root.get_values("namingContexts")
        )
        self._suffix = next((dn for dn in suffixes if dn and is_within(base, dn)), base)
        self._policies: list[str] | None = None
        self._defaults: list[str] | None = None

    async def fetch_why_ended(self, entry: Entry) -> str:
        """Return a message if the account has been inactive for too long, otherwise "".

        The limit comes from the account's password policy.
        """
        await self._entries.check_complete(entry, (*marks.PPOLICY, *ATTRIBUTES))
        return await self._apply(_why_idle, entry) if entry.get_values("pwdLastSuccess") else ""

    async def fetch_why_blocked(self, dn: str) -> str:
        """Return why the account `dn` cannot log in even with the correct password, or ""."""
        entry = await self._entries.fetch(dn, (*_PASSWORD, "pwdLastSuccess"))
        if not any(map(entry.get_values, _BLOCKING_TIMES)):
            return ""
        # Before the first login, the password's age counts, if the server records logins at all.
        if await self._apply(_why_idle, entry) and await self._finds(Match("pwdLastSuccess")):
            return reasons.INACTIVE
        return await self._apply(_why_blocked, entry)

    async def _apply(self, rule: Rule, entry: Entry) -> str:
        own = values.read_text(entry, _OWN_POLICY)
        by_policy = {
            dn: rule(entry, await self._entries.fetch(dn, _POLICY), self._now_s)
            for dn in ([own] if own else await self._fetch_policies())
        }
        if not by_policy and any(map(entry.get_values, _BLOCKING_TIMES)):
            raise SearchFailed("the reader sees no password policy")
        if own or not any(by_policy.values()):
            return by_policy.get(own, "")
        results = {by_policy[dn] for dn in await self._fetch_defaults()}
        if len(results) != 1:
            raise SearchFailed(
                "the reader cannot tell the default policy without olcPPolicyDefault"
            )
        return results.pop()

    async def _fetch_policies(self) -> list[str]:
        if self._policies is None:
            condition = (Match("objectClass", b"pwdPolicy"),)
            found = await self._entries.connection.search(self._suffix, [condition])
            self._policies = [policy.dn for policy in found]
        return self._policies

    async def _fetch_defaults(self) -> list[str]:
        """Return the DNs of the password policies that may be OpenLDAP's default policy.

        The server's configuration names the default, but is usually not readable. The fallback is
        to return every policy that is assigned to no account. Such a policy would be pointless
        unless it were the default.
        """
        if self._defaults is None:
            policies = await self._fetch_policies()
            configured = [
                dn
                for dn in policies
                if await self._finds(Match("olcPPolicyDefault", dn.encode()), "cn=config")
            ]
            self._defaults = configured or [
                dn for dn in policies if not await self._finds(Match(_OWN_POLICY, dn.encode()))
            ]
        return self._defaults

    async def _finds(self, match: Match, base: str = "") -> bool:
        connection = self._entries.connection
        return bool(await connection.search(base or self._suffix, [(match,)], limit=1))
