"""The cluster's side of managers that join and leave: admission, learner, voter, removal.

Every step of a join may be repeated, so a joining manager that lost a response sends its request
again. etcd allows one learner, so joins take turns by a campaign in the engine. A joining manager
receives the root key and the engine CA's key encrypted (HPKE) to a key that it stored before its
request, and only while its join is pending.

For `strongroom manager rm`, `ManagerRemoval` (`control.operations.managers`) records the decision.
The remaining managers watch for it, and the one that wins the membership campaign removes the
engine member. The removal therefore continues if the manager that received the request dies or is
itself the one to remove. etcd refuses to remove a running member until the others are connected.
Until then the member still votes, so a removal never costs the quorum.
"""

import asyncio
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
from strongroom.cluster.seal.aead import hpke_seal
from strongroom.cluster.seal.keyring import NEWEST_FORMAT
from strongroom.cluster.seal.unlock import SealFileContents
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState, RootKeyStep
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore

log = structlog.get_logger(__name__)

JOIN_PURPOSE = "strongroom manager join 1"
MEMBERSHIP_DUTY = "membership"
"""The campaign whose winner may change the engine's members: joins and removals take turns."""
JOIN_TTL_S = 60.0
"""How long the membership duty stays taken if its holder dies during a join."""

DUTY_TTL_S: Final = 10.0
POLL_S: Final = 5.0
"""The longest time between two checks for managers to remove, even without a change."""
RETRY_S: Final = 1.0


class JoinSecrets(msgspec.Struct, frozen=True, array_like=True):
    """The secrets that a joining manager receives, encrypted to its key."""

    root_key: bytes
    engine_ca_certificate: bytes
    engine_ca_key: bytes
    cluster_id: str

    def __repr__(self) -> str:
        return "JoinSecrets(<redacted>)"


@dataclass(frozen=True, slots=True)
class ManagerAdmission:
    """Admits managers to a cluster on etcd."""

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
        """Admit a manager, and return the reply; its keys stay the same while the join is pending.

        `reads`: the newest store format that the joining manager's release can read. `etcd`: the
        version of its etcd, if its release sends it.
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
                    "again when `strongroom key rotate --root` says that the new key is in use"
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
        """Raise Conflict for an etcd of an earlier minor version, or one that skips a version."""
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
        """Add the caller's member as a learner and return the members as `initial_cluster`.

        `fresh`: the caller has no engine data. A learner that had started before is then removed
        and added again. A voter is refused: without its data it would have forgotten acknowledged
        writes.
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
        """Make the caller's member a voter and its record active; may be repeated."""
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
        """Return peer address -> name. etcd knows a member's name only after its first start."""
        return {
            stored.record.peer_address: stored.record.name
            for stored in self.store.view.managers.values()
        }


@dataclass(frozen=True, slots=True)
class NoAdmission:
    """Refuses to admit managers, because SQLite supports only one."""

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
    """Removes managers and their engine members; runs on every manager."""

    store: SealedStore
    engine: Engine
    membership: EngineMembership | None
    """The engine's members; None on SQLite, whose only manager cannot be removed."""
    removal: ManagerRemoval
    own: Principal
    manager_id: ManagerId

    async def remove(self, context: RequestContext, name: str) -> Result[api.RemovedManager]:
        """Record the removal of a manager; `run` does the rest. Raises NotFound, Conflict."""
        self.removal.check(context.principal, name)
        return await self.removal.begin(context, name, await self._fetch_live_managers())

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
        """Remove all leaving managers. If one fails, the others are still removed."""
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
        """Return the leaving managers; none if this manager is one of them.

        It could not record its own removal, and leaves the work to the remaining managers.
        """
        leaving = leaving_managers(self.store.view)
        if any(record.id == self.manager_id for record in leaving):
            return []
        return leaving

    def _has_successor(self, record: ManagerRecord) -> bool:
        """Return whether a remaining manager has the same address, and so owns the engine member.

        That happens if a join was abandoned and repeated from the same address.
        """
        records = (stored.record for stored in self.store.view.managers.values())
        return any(
            other.peer_address == record.peer_address
            and other.state in {ManagerState.PENDING, ManagerState.ACTIVE}
            for other in records
        )

    async def _fetch_live_managers(self) -> frozenset[ManagerId]:
        """Return the live managers, always including this one."""
        return live_managers(await self.engine.holders()) | {self.manager_id}
