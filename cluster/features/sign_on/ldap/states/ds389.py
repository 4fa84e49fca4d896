"""Evaluates the account and password policies of 389 Directory Server."""

from typing import Final

from strongroom.cluster.features.sign_on.ldap.searches import Entry
from strongroom.cluster.features.sign_on.ldap.states import reasons, values
from strongroom.cluster.features.sign_on.ldap.states.entries import Entries

_PLUGIN: Final = "cn=Account Policy Plugin,cn=plugins,cn=config"
_PLUGIN_DEFAULTS: Final = {
    "stateAttrName": "lastLoginTime",
    "altStateAttrName": "createTimestamp",
    "specAttrName": "acctPolicySubentry",
    "limitAttrName": "accountInactivityLimit",
}
_PASSWORD: Final = (
    "pwdPolicySubentry", "passwordRetryCount", "accountUnlockTime", "passwordExpirationTime",
    "passwordGraceUserTime",
)  # fmt: skip
_POLICY: Final = (
    "passwordLockout", "passwordMaxFailure", "passwordUnlock", "passwordExp", "passwordGraceLimit",
)  # fmt: skip
_DEFAULT_MAX_FAILURES: Final = 3


class Ds389:
    """Checks accounts against the account and password policies of a 389 Directory Server."""

    def __init__(self, entries: Entries, now_s: float) -> None:
        self._entries = entries
        self._now_s = now_s

    async def fetch_why_ended(self, entry: Entry) -> str:
        """Return a message if the account has been inactive for too long, otherwise "".

        The limit comes from the Account Policy plug-in of 389 Directory Server.
        """
        plugin = await self._entries.fetch(
            _PLUGIN, ("nsslapd-pluginEnabled", "nsslapd-pluginConfigArea")
        )
        settings_dn = values.read_text(plugin, "nsslapd-pluginConfigArea") or f"cn=config,{_PLUGIN}"
        if values.is_on(plugin, "nsslapd-pluginEnabled") and await self._is_inactive(
            entry.dn, settings_dn
        ):
            return reasons.INACTIVE
        await self._entries.check_complete(entry, ["nsAccountLock"])
        return ""

    async def _is_inactive(self, dn: str, settings_dn: str) -> bool:
        settings = await self._entries.fetch(settings_dn, (*_PLUGIN_DEFAULTS, "checkAllStateAttrs"))
        first, fallback, own_policy, limit = (
            values.read_text(settings, name) or default
            for name, default in _PLUGIN_DEFAULTS.items()
        )
        entry = await self._entries.fetch(dn, (first, fallback, own_policy))
        policy = await self._entries.fetch(
            values.read_text(entry, own_policy) or settings_dn, [limit]
        )
        limit_s = values.read_number(policy, limit, -1)
        times = [
            values.read_time(entry, name) for name in (first, fallback) if entry.get_values(name)
        ]
        if limit_s < 0 or not times:
            return False
        since_s = min(times) if values.is_on(settings, "checkAllStateAttrs") else times[0]
        return since_s + limit_s < self._now_s

    async def fetch_why_blocked(self, dn: str) -> str:
        """Return why the account `dn` cannot log in even with the correct password, or ""."""
        entry = await self._entries.fetch(dn, _PASSWORD)
        failures = values.read_number(entry, "passwordRetryCount")
        # The times 0 and 1 mark a password that was reset, which the server accepts.
        is_overdue = 1 < values.read_time(entry, "passwordExpirationTime") <= self._now_s
        if not failures and not is_overdue:
            return ""
        policy = await self._fetch_password_policy(entry)
        max_failures = values.read_number(policy, "passwordMaxFailure", _DEFAULT_MAX_FAILURES)
        if values.is_on(policy, "passwordLockout") and failures >= max_failures:
            unlock_s = values.read_time(entry, "accountUnlockTime", -1)
            if self._now_s < unlock_s or (
                unlock_s == 0 and not values.is_on(policy, "passwordUnlock")
            ):
                return reasons.LOCKED_OUT
        has_grace = values.read_number(entry, "passwordGraceUserTime") < values.read_number(
            policy, "passwordGraceLimit"
        )
        has_expired = is_overdue and values.is_on(policy, "passwordExp") and not has_grace
        return reasons.PASSWORD_EXPIRED if has_expired else ""

    async def _fetch_password_policy(self, entry: Entry) -> Entry:
        server = await self._entries.fetch("cn=config", (*_POLICY, "nsslapd-pwpolicy-local"))
        own = values.read_text(entry, "pwdPolicySubentry")
        if own and values.is_on(server, "nsslapd-pwpolicy-local"):
            return await self._entries.fetch(own, _POLICY)
        return server
