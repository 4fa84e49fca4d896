"""Checks that no user account on this machine has a service's uid or gid.

Operators can make a service run commands, such as health checks, under the service's uid and gid.
If an account had these ids, the commands would get its rights, and could often become root. So a
service needs unused ids, unless an admin has chosen an account for it. A mounted service that fails
this check keeps its files, but its commands do not run.

Accounts may come from a slow directory service (nsswitch.conf(5)). Lookups have a timeout, so that
they do not delay the wiping of files. Until the response arrives, a service gets its files but runs
no commands. Its health is then unknown, so a rollout waits. Source:
docs/design/exec.md#uids-and-accounts.
"""

import asyncio
import pwd
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec
import structlog

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.host.id_owners import owners_of
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.service_ids import LOWEST, NOBODY, IdRange
from strongroom.cluster.protocol.wire import HealthCheck, ServiceAssignment

log = structlog.get_logger(__name__)

WITHHELD: Final = "withheld"
"""The value of `HealthCheck.kind` for a check that the agent refuses to run.

The agent refuses if the service's uid or gid is not allowed. It puts the reason in the check's
`url` field.
"""
FRESH_S: Final = 60.0
"""How long the agent remembers that no account has a service's uid or gid.

Most updates of the service's files then need no account lookup.
"""
LOOKUP_TIMEOUT_S: Final = 5.0
"""The timeout for looking up the services' uids and gids in the user database."""
_UNKNOWN: Final = "the owner of its ids could not be determined"


@dataclass(frozen=True, slots=True)
class Facts:
    """The results of looking up services' uids, gids and accounts on this machine."""

    owners: Mapping[tuple[int, int], str] = field(default_factory=dict)
    """For each (uid, gid), the reason why services must not use it, or "" if it is free."""
    accounts: Mapping[str, tuple[int, int] | None] = field(default_factory=dict)
    """The (uid, gid) for each account name, or None if the account does not exist."""


LookUp = Callable[[Iterable[ServiceAssignment]], Facts]


class NodeIds:
    """Checks that the uids and gids of this node's services belong to no user account."""

    have_checked = False
    """Whether the services' uids and gids have been checked since the agent started."""

    def __init__(
        self,
        config: AgentConfig,
        clock: Clock,
        look_up: LookUp | None = None,
        patience_s: float = LOOKUP_TIMEOUT_S,
    ) -> None:
        """Create a checker whose lookups time out after `patience_s`.

        `look_up` finds the accounts that own the services' uids and gids. It runs in a thread, so
        it may block.
        """
        self._clock = clock
        self._timeout_s = patience_s
        # With given volumes, files belong to the agent and it runs no commands as a service.
        self._matters = config.mounts is MountKind.KERNEL
        self._look_up = look_up or partial(facts_of, allowed=config.service_ids)
        self._lookup_task: asyncio.Task[Facts] | None = None
        self._known = Facts()
        self._known_at_s = -FRESH_S

    @property
    def has_late_result(self) -> bool:
        """Whether an account lookup finished after its timeout, so `check` should run again."""
        return self._lookup_task is not None and self._lookup_task.done()

    async def check(
        self, services: Collection[ServiceAssignment], mounted: Collection[str]
    ) -> Collection[ServiceAssignment]:
        """Check each service's uid and gid, and return the services in a form that is safe to run.

        A service that fails the check cannot run commands. If it is new, it can be refused entirely
        (see `with_allowed_ids`). `mounted` has the ids of the existing services, which keep their
        files.
        """
        self.have_checked = True
        if is_late := self.has_late_result:
            self._take_result()
        if not self._matters or not services:
            return services
        if is_late:
            # Else a slow directory service would hold up the agent again and again.
            is_known = all(_is_looked_up(service, self._known) for service in services)
        else:
            is_fresh = self._clock.monotonic_s() - self._known_at_s < FRESH_S
            is_known = is_fresh and all(_is_allowed(service, self._known) for service in services)
        if not is_known:
            await self._run_lookup(tuple(services))
        return tuple(
            with_allowed_ids(service, service.service_id in mounted, self._known)
            for service in services
        )

    async def _run_lookup(self, services: tuple[ServiceAssignment, ...]) -> None:
        """Look up who owns the services' uids and gids. On a timeout, keep the cached results."""
        if self._lookup_task is not None:
            return  # that one is late already: waiting again would hold up every delivery
        self._lookup_task = asyncio.create_task(asyncio.to_thread(self._look_up, services))
        done, _ = await asyncio.wait((self._lookup_task,), timeout=self._timeout_s)
        if not done:
            log.warning("service_ids.no_answer", patience_s=self._timeout_s)
            return
        self._take_result()

    def _take_result(self) -> None:
        if self._lookup_task is not None:
            self._known, self._lookup_task = self._lookup_task.result(), None
            self._known_at_s = self._clock.monotonic_s()


def with_allowed_ids(
    service: ServiceAssignment, is_mounted: bool, known: Facts
) -> ServiceAssignment:
    """Return `service`, adjusted to the results of the account lookups in `known`.

    A service that names an account gets that account's uid and gid. Other services need unused ids,
    or their health check and on-change commands are disabled.

    The rule is stricter for ids that the cluster assigned to this service alone (`own_ids`). If
    they are taken, no new mount is created, because their owner could read the files. The service's
    `fault` field then says why.
    """
    if service.account:
        return _as_account(service, known)
    owner = known.owners.get((service.uid, service.gid))
    if owner == "":
        return service
    if service.own_ids and not is_mounted and owner is not None:
        return msgspec.structs.replace(
            service, fault=f"{owner}; give the service other ids, or have an admin name its account"
        )
    return _without_commands(service, owner)


def _is_allowed(service: ServiceAssignment, known: Facts) -> bool:
    """Return whether the lookup results in `known` allow the service to run.

    If the service names an account, that account must exist. Otherwise the service's uid and gid
    must be unused.
    """
    if service.account:
        return known.accounts.get(service.account) is not None
    return known.owners.get((service.uid, service.gid)) == ""


def _is_looked_up(service: ServiceAssignment, known: Facts) -> bool:
    """Return whether `known` has an entry for the service's account, or for its uid and gid."""
    return service.account in known.accounts or (service.uid, service.gid) in known.owners


def facts_of(services: Iterable[ServiceAssignment], allowed: IdRange | None) -> Facts:
    """Look up the services' uids, gids and account names in the user database. May block.

    If `allowed` is given, any uid or gid outside that range is recorded as unusable.
    """
    owners: dict[tuple[int, int], str] = {}
    accounts: dict[str, tuple[int, int] | None] = {}
    for service in services:
        if service.account:
            accounts[service.account] = _account(service.account)
        else:
            owners[service.uid, service.gid] = owner_of(service.uid, service.gid, allowed)
    return Facts(owners, accounts)


def owner_of(uid: int, gid: int, allowed: IdRange | None) -> str:
    """Return why a service cannot use this uid and gid, or "" if it can. May block.

    Each id must be unused on this machine, and must not be reserved for the system. It must also be
    within `allowed`, if that is given.
    """
    for name, number in (("uid", uid), ("gid", gid)):
        if allowed is not None and number not in allowed:
            return f"{name} {number} is outside {allowed}, the service_ids of this node"
        if number < LOWEST or number == NOBODY:
            return f"{name} {number} is reserved for the system"
        for owner in owners_of(name, number):
            return f"{name} {number} is {owner} on this node"
    return ""


def _account(name: str) -> tuple[int, int] | None:
    try:
        entry = pwd.getpwnam(name)
    except KeyError:
        return None
    return entry.pw_uid, entry.pw_gid


def _as_account(service: ServiceAssignment, known: Facts) -> ServiceAssignment:
    name = service.account
    ids = known.accounts.get(name)
    if ids is not None and 0 not in ids:
        return msgspec.structs.replace(service, uid=ids[0], gid=ids[1])
    fault = f"the account {name} is root on this node; a service never runs as root"
    if ids is None:
        fault = (
            f"this node has no account {name}; create it, then start the agent again, as with "
            "`sudo systemctl restart strongroom-agent`"
            if name in known.accounts
            else _UNKNOWN
        )
    return msgspec.structs.replace(service, fault=fault)


def _without_commands(service: ServiceAssignment, owner: str | None) -> ServiceAssignment:
    why, check = owner or _UNKNOWN, service.health
    if check is not None and check.kind == "exec":
        # Without a result no rollout would go on, ever; an owner that is unknown is known soon.
        withheld = HealthCheck(kind=WITHHELD, url=why, interval_s=check.interval_s)
        check = None if owner is None else withheld
    if service.on_change_command or check is not service.health:
        log.warning("service.commands_withheld", service=service.name, reason=why)
    return msgspec.structs.replace(service, on_change_command=(), health=check)
