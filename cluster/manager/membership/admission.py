"""Adds managers to the cluster and removes them. This code runs on the existing managers.

A join has three steps, and each is safe to repeat:

1. The new manager is admitted, and receives the root key and the private key of etcd's CA.
2. It is added to etcd as a non-voting member (a learner).
3. It is promoted to a voter.

The two keys are sent only while the join is pending. They are encrypted with the new manager's
public key (HPKE). etcd allows only one learner at a time, so membership changes take a lock in
etcd.

A removal begins when `control.operations.managers` marks a manager as leaving. Any remaining
manager can then remove it from etcd, so no single crash stops the removal. The quorum is safe: etcd
refuses to remove a running member until the other members are connected.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NoReturn

import msgspec
import structlog

from strongroom.cluster.control.duties.reconcile_loop import Pause, ReconcileLoop, changes_of
from strongroom.cluster.control.operations.keys import is_unlock_key
from strongroom.cluster.control.operations.managers import (
    ManagerAddresses,
    ManagerRemoval,
    Managers,
    leaving_managers,
)
from strongroom.cluster.control.operations.upgrade import live_managers
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.engine.etcd_version import (
    UPGRADE_PAGE,
    Minor,
    format_version,
    next_minor,
    parse_version,
)
from strongroom.cluster.engine.interface import Engine, EngineMembership, ReplicatedEngine
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import managers as api
from strongroom.cluster.protocol.api.enrolment import ManagerEnrolment, ManagerJoinRequest
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.seal.aead import hpke_seal
from strongroom.cluster.seal.unlock import SealFileContents
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState, RootKeyStep
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore

log = structlog.get_logger(__name__)

JOIN_PURPOSE = "strongroom manager join 1"
MEMBERSHIP_DUTY = "membership"
"""The name of the election that acts as a lock around adding and removing etcd members."""
JOIN_TTL_S = 60.0
"""The time after which the etcd membership lock expires if its holder dies during a join."""

DUTY_TTL_S: Final = 10.0
POLL_S: Final = 5.0
"""The maximum time between two checks for managers that are waiting to be removed."""
RETRY_S: Final = 1.0


class JoinSecrets(msgspec.Struct, frozen=True, array_like=True):
    """The cluster keys that are sent to a joining manager, encrypted with its public key."""

    root_key: bytes
    engine_ca_certificate: bytes
    engine_ca_key: bytes
    cluster_id: str

    def __repr__(self) -> str:
        return "JoinSecrets(<redacted>)"


@dataclass(frozen=True, slots=True)
class ManagerAdmission:
    """Handles the join requests of new managers in a cluster that uses etcd."""

    store: SealedStore
    managers: Managers
    engine: ReplicatedEngine
    contents: SealFileContents
    load_cluster_version: Callable[[], Awaitable[Minor | None]]

    async def admit(
        self,
        request: ManagerJoinRequest,
        address: str,
        *,
        reads: int = NEWEST_FORMAT,
        etcd: str = "",
    ) -> ManagerEnrolment:
        """Accept a new manager's join request, and return its certificate and the cluster's keys.

        While the join is pending, a repeated request gets the same keys.

        `reads` is the newest store format that the new manager can read. `etcd` is its etcd
        version, if known. Raises Conflict if they are incompatible with the cluster, and also while
        a new root key is being shared. Raises PermissionDenied for a wrong unlock key.
        """
        if reads < self.store.view.format:
            raise errors.Conflict(
                "this cluster's store cannot be read by the release of the joining manager; join "
                "with the release that the other managers run"
            )
        # Checked before the token is used up.
        if not is_unlock_key(self.store.cluster, SecretBytes(request.unlock_verifier)):
            raise errors.PermissionDenied(
                "the unlock key is not this cluster's; use a key that `strongroom key unlock ls` "
                "shows"
            )

        if etcd:
            await self._require_etcd(etcd)

        def sealed(hpke_key: bytes) -> bytes:
            rotation = self.store.cluster.root_rotation
            if rotation is not None and rotation.step is RootKeyStep.SHARE:
                raise errors.Conflict(
                    "the root key is being replaced, and managers join before or after that; join "
                    "again when `strongroom status` no longer reports it"
                )
            secrets = JoinSecrets(
                self.store.root_key.reveal(),
                self.contents.engine_ca_certificate,
                self.contents.engine_ca_key.reveal(),
                self.contents.cluster_id,
            )
            plaintext = SecretBytes(msgspec.msgpack.encode(secrets))
            return hpke_seal(hpke_key, JOIN_PURPOSE, hpke_key, plaintext)

        return await self.managers.join(
            JoinToken.parse(request.token),
            request.csr,
            request.hpke_key,
            request.name,
            ManagerAddresses(request.api_address, request.join_address, request.peer_address),
            sealed,
            address,
        )

    async def _require_etcd(self, version: str) -> None:
        """Raise Conflict unless a manager with etcd `version` can join this cluster.

        The new manager's etcd must not be older than this manager's, and must not skip a minor
        version. For example, a cluster on 3.4 accepts 3.4.x and 3.5.x.
        """
        own = (await self.engine.status()).version
        if parse_version(version)[:2] < parse_version(own)[:2]:
            raise errors.Conflict(
                f"the etcd of the joining manager is older than this cluster's ({own}); install "
                "that version on it, then join again with the same token"
            )
        cluster = await self.load_cluster_version() or parse_version(own)[:2]
        if parse_version(version)[:2] > next_minor(cluster):
            between = format_version(next_minor(cluster))
            raise errors.Conflict(
                f"this cluster's data are of etcd {format_version(cluster)}, and the joining "
                f"manager's etcd must not skip version {between}; install etcd {between} on it, "
                f"then join again with the same token; see {UPGRADE_PAGE}"
            )

    async def add_learner(
        self, principal: Principal, body: api.LearnerRequest
    ) -> api.EngineMembers:
        """Add the joining manager to etcd as a non-voting member, and return all members.

        etcd calls such a member a learner. `body.fresh` means that the manager has no etcd data on
        disk. That is a problem if it ran in an earlier attempt, because the leader assumes that it
        still has the data. A learner in that state is removed and added again. A voter is refused
        with Conflict.
        """
        joiner = self._get_joining_manager(principal)
        leadership = await self.engine.campaign(
            MEMBERSHIP_DUTY, self.contents.manager_id, JOIN_TTL_S
        )
        try:
            await self.store.barrier()
            self._get_joining_manager(principal)  # it may have been removed during the wait
            for member in await self.engine.membership.members():
                if member.is_learner and member.peer_address != joiner.peer_address:
                    log.warning("engine.stale_learner_removed", name=member.name)
                    await self.engine.membership.remove_member(member.member_id)
            members = await self.engine.membership.members()
            own = next((m for m in members if m.peer_address == joiner.peer_address), None)
            if own is not None and own.name and body.fresh:
                if not own.is_learner:
                    raise errors.Conflict(
                        "this manager's member is a voter and its data are gone; remove the "
                        "member, then join with a new token"
                    )
                await self.engine.membership.remove_member(own.member_id)
                own = None
            if own is None:
                members = await self.engine.membership.add_learner(joiner.peer_address)
        finally:
            await leadership.resign()
        names = self._get_names_by_address()
        return {
            "added": own is None,
            "initial_cluster": {
                names.get(member.peer_address, member.name): member.peer_address
                for member in members
            },
        }

    async def promote(self, principal: Principal) -> api.PromotedManager:
        """Promote the calling manager to a voting etcd member, and mark the manager as active.

        The call is idempotent.
        """
        joiner = self._get_joining_manager(principal)
        for member in await self.engine.membership.members():
            if member.peer_address == joiner.peer_address:
                if member.is_learner:
                    await self.engine.membership.promote(member.member_id)
                await self.managers.activate(principal, ManagerId(joiner.id))
                return {"state": "active"}
        raise errors.Conflict(
            "this manager's member is not in the engine; run `strongroom join` again"
        )

    def _get_joining_manager(self, principal: Principal) -> ManagerRecord:
        if principal.identity is None or principal.role not in {Role.JOINING_MANAGER, Role.MANAGER}:
            raise errors.PermissionDenied
        stored = self.store.view.managers.get(principal.identity.subject)
        if stored is None or stored.record.state not in {ManagerState.PENDING, ManagerState.ACTIVE}:
            raise errors.PermissionDenied
        return stored.record

    def _get_names_by_address(self) -> dict[str, str]:
        """Return the managers' names from the store, keyed by etcd peer address.

        etcd itself does not know a member's name until that member has started.
        """
        return {
            stored.record.peer_address: stored.record.name
            for stored in self.store.view.managers.values()
        }


@dataclass(frozen=True, slots=True)
class NoAdmission:
    """Rejects all joining managers, because a cluster on SQLite supports only one manager."""

    async def admit(
        self,
        request: ManagerJoinRequest,  # noqa: ARG002  # signature of the Protocol
        address: str,  # noqa: ARG002  # signature of the Protocol
        *,
        reads: int = NEWEST_FORMAT,  # noqa: ARG002  # signature of the Protocol
        etcd: str = "",  # noqa: ARG002  # signature of the Protocol
    ) -> NoReturn:
        """Raise WrongEngine: a cluster on SQLite has only one manager."""
        raise _make_sqlite_error()

    async def add_learner(self, principal: Principal, body: api.LearnerRequest) -> NoReturn:  # noqa: ARG002  # signature of the Protocol
        """Raise WrongEngine: SQLite has no members to add."""
        raise _make_sqlite_error()

    async def promote(self, principal: Principal) -> NoReturn:  # noqa: ARG002  # signature of the Protocol
        """Raise WrongEngine: SQLite has no members to promote."""
        raise _make_sqlite_error()


def _make_sqlite_error() -> errors.WrongEngine:
    return errors.WrongEngine(
        "this cluster runs on SQLite, which supports one manager; move it to etcd with "
        "`strongroom store migrate --to etcd` first"
    )


@dataclass(frozen=True, slots=True)
class MemberRemoval:
    """Removes managers from the cluster and from etcd. Every manager runs an instance."""

    store: SealedStore
    engine: Engine
    membership: EngineMembership | None
    """The interface for listing and changing etcd members, or None on SQLite."""
    removal: ManagerRemoval
    own: Principal
    manager_id: ManagerId
    removed: asyncio.Event | None = None
    """Set when this manager's own etcd member has left the cluster."""

    async def remove(
        self, context: RequestContext, name: str, *, wait: float = 0.0
    ) -> Result[api.RemovedManager]:
        """Mark the manager `name` as leaving, so that the background task `run` removes it.

        If that is this manager, wait up to `wait` seconds for the removal.

        Raises NotFound if there is no such manager, and Conflict if the manager cannot be removed.
        """
        self.removal.check(context.principal, name)
        result = await self.removal.begin(context, name, await self._fetch_live_managers())
        if wait and self.removed is not None and result.body["id"] == self.manager_id:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.removed.wait(), wait)
                result.body["state"] = "removed"
        return result

    async def run(self) -> None:
        """Remove the managers that are recorded as leaving, until cancelled."""
        await ReconcileLoop(self.store.view, changes_of(Kind.MANAGER), self._reconcile).run()

    async def _reconcile(self) -> Pause:
        try:
            await self._remove_all()
        except errors.IntegrityError:
            raise
        except errors.ClusterError as error:
            log.warning("manager.removal_waits", code=error.code)
            await asyncio.sleep(RETRY_S)
            return Pause(0.0)
        return Pause(POLL_S)

    async def _remove_all(self) -> None:
        """Remove all managers that are marked as leaving, continuing even if one removal fails."""
        if self.membership is None or not self._list_leaving():
            return
        failure: errors.ClusterError | None = None
        leadership = await self.engine.campaign(MEMBERSHIP_DUTY, self.manager_id, DUTY_TTL_S)
        try:
            await self.store.barrier()
            alive = await self._fetch_live_managers()
            # Dead managers first: etcd may refuse to remove a running one until they are removed.
            for record in sorted(self._list_leaving(), key=lambda record: record.id in alive):
                try:
                    await self._remove_member(self.membership, record)
                except errors.IntegrityError:
                    raise
                except errors.ClusterError as error:
                    failure = error
        finally:
            await leadership.resign()
        if failure is not None:
            raise failure

    async def _remove_member(self, membership: EngineMembership, record: ManagerRecord) -> None:
        if not self._has_successor(record):
            for member in await membership.members():
                if member.peer_address == record.peer_address:
                    await membership.remove_member(member.member_id)
        await self.removal.finish(self.own, ManagerId(record.id))
        log.info("manager.removed", name=record.name)

    def _list_leaving(self) -> list[ManagerRecord]:
        """Return the managers marked as leaving, or an empty list if this manager is leaving.

        A manager cannot record the completion of its own removal, so the remaining managers perform
        the removals instead.
        """
        leaving = leaving_managers(self.store.view)
        if any(record.id == self.manager_id for record in leaving):
            return []
        return leaving

    def _has_successor(self, record: ManagerRecord) -> bool:
        """Return whether another manager now uses the address of the leaving manager (`record`).

        This happens when an abandoned join is repeated from the same address. The etcd member at
        that address then belongs to the new manager, and must not be removed.
        """
        records = (stored.record for stored in self.store.view.managers.values())
        return any(
            other.peer_address == record.peer_address
            and other.state in {ManagerState.PENDING, ManagerState.ACTIVE}
            for other in records
        )

    async def _fetch_live_managers(self) -> frozenset[ManagerId]:
        """Return the ids of the running managers, always including this manager's id."""
        return live_managers(await self.engine.holders()) | {self.manager_id}
