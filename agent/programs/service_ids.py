"""Checks that a service's uid and gid belong to no account of this machine.

An operator who may change a service can run commands with its ids: health checks and `on-change`.
With the ids of an account, these commands could use that account's files and sockets, and often
become root. So a service needs unused ids, or an account that an admin named. A service that was
mounted before this check existed keeps its files, but its commands do not run.

Accounts may come from a directory service (nsswitch.conf(5)) that responds slowly or never. The
wait is limited, so that it does not delay wipes and leases. Until the response arrives, a service
has its files but no commands, and its health is unknown: a rollout waits. Source:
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
from strongroom.agent.programs.id_owners import owners_of
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.service_ids import LOWEST, NOBODY, IdRange
from strongroom.cluster.protocol.wire import HealthCheck, ServiceAssignment

log = structlog.get_logger(__name__)

WITHHELD: Final = "withheld"
"""The kind of a health check that may not run; its `url` has the reason."""
FRESH_S: Final = 60.0
"""How long the result for unused ids is valid, so that most deliveries need no new lookup."""
LOOKUP_TIMEOUT_S: Final = 5.0
"""The time limit for a lookup."""
_UNKNOWN: Final = "the owner of its ids could not be determined"


@dataclass(frozen=True, slots=True)
class Facts:
    """The results of looking up services' uids, gids and accounts on this machine."""

    owners: Mapping[tuple[int, int], str] = field(default_factory=dict)
    """The owner of a pair of uid and gid, for a message; empty: both are unused."""
    accounts: Mapping[str, tuple[int, int] | None] = field(default_factory=dict)
    """Uid and gid of an account; None: it does not exist."""


LookUp = Callable[[Iterable[ServiceAssignment]], Facts]


class NodeIds:
    """Checks the ids of one agent's services."""

    have_checked = False
    """Whether `check` was called in this process, so that the mounted services are checked."""

    def __init__(
        self,
        config: AgentConfig,
        clock: Clock,
        look_up: LookUp | None = None,
        patience_s: float = LOOKUP_TIMEOUT_S,
    ) -> None:
        """`look_up`: returns the owners of ids; it may block, and runs in a thread."""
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
        """Whether a lookup has finished after its timeout, so that `check` should run again."""
        return self._lookup_task is not None and self._lookup_task.done()

    async def check(
        self, services: Collection[ServiceAssignment], mounted: Collection[str]
    ) -> Collection[ServiceAssignment]:
        """Return the services, with a `fault` if their ids are refused, or without commands.

        `mounted`: ids of the services that are mounted; they keep their files.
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
        """Look up the owners of the services' ids; after a timeout, keep the earlier results."""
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
    """Return a service adapted to a lookup: with its account's ids, a fault, or no commands."""
    if service.account:
        return _as_account(service, known)
    owner = known.owners.get((service.uid, service.gid), _UNKNOWN)
    if not owner:
        return service
    if service.own_ids and not is_mounted and owner != _UNKNOWN:
        return msgspec.structs.replace(
            service, fault=f"{owner}; give the service other ids, or have an admin name its account"
        )
    return _without_commands(service, owner)


def _is_allowed(service: ServiceAssignment, known: Facts) -> bool:
    """Return whether the known results allow this service."""
    if service.account:
        return known.accounts.get(service.account) is not None
    return known.owners.get((service.uid, service.gid), _UNKNOWN) == ""


def _is_looked_up(service: ServiceAssignment, known: Facts) -> bool:
    """Return whether the known results are about this service."""
    return service.account in known.accounts or (service.uid, service.gid) in known.owners


def facts_of(services: Iterable[ServiceAssignment], allowed: IdRange | None) -> Facts:
    """Look up the ids and accounts of services. May block."""
    owners: dict[tuple[int, int], str] = {}
    accounts: dict[str, tuple[int, int] | None] = {}
    for service in services:
        if service.account:
            accounts[service.account] = _account(service.account)
        else:
            owners[service.uid, service.gid] = owner_of(service.uid, service.gid, allowed)
    return Facts(owners, accounts)


def owner_of(uid: int, gid: int, allowed: IdRange | None) -> str:
    """Return why a uid or gid is taken or not allowed; empty if both are free. May block."""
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


def _without_commands(service: ServiceAssignment, why: str) -> ServiceAssignment:
    check = service.health
    if check is not None and check.kind == "exec":
        # Without a result no rollout would go on, ever; an owner that is unknown is known soon.
        withheld = HealthCheck(kind=WITHHELD, url=why, interval_s=check.interval_s)
        check = None if why == _UNKNOWN else withheld
    if service.on_change_command or check is not service.health:
        log.warning("service.commands_withheld", service=service.name, reason=why)
    return msgspec.structs.replace(service, on_change_command=(), health=check)
