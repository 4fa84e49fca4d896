"""An unlocked manager: connects the store, its use cases, the two listeners and the duties.

The composition root of everything that needs the root key. `cluster.manager.lifecycle` creates it.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog
import uvicorn
from fastapi import FastAPI

from strongroom.cluster.api import (
    routes_agent,
    routes_audit,
    routes_backup,
    routes_cluster,
    routes_events,
    routes_join,
    routes_metrics,
    routes_secrets,
    routes_services,
    routes_sign_on,
    routes_signing,
    routes_teams,
)
from strongroom.cluster.api.application import Router, application
from strongroom.cluster.api.docker import routes as docker
from strongroom.cluster.api.docker.routes import DockerCases
from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.limits import Limits, Rate, RateLimiter
from strongroom.cluster.api.listener import Listener
from strongroom.cluster.api.peer import ConnectionRegistry, connection_places, peer_protocols
from strongroom.cluster.api.refused import CountRefused, LimitedLog, Refused
from strongroom.cluster.api.request_log import RequestLog
from strongroom.cluster.backup.creating import Backups, RecoveryKeys
from strongroom.cluster.backup.lost import LostVersions
from strongroom.cluster.backup.schedule import Schedule, ScheduledBackups
from strongroom.cluster.config import Config
from strongroom.cluster.control.issuing import trust_bundle
from strongroom.cluster.control.operations.audit import AuditArchives, AuditStatements
from strongroom.cluster.control.operations.image_signatures import ImageSignatures
from strongroom.cluster.control.operations.keys import UnlockKeys
from strongroom.cluster.control.operations.signing_keys import SigningKeys
from strongroom.cluster.control.operations.signing_policies import SigningPolicies
from strongroom.cluster.control.operations.teams import Projects, Teams
from strongroom.cluster.control.policy import Role
from strongroom.cluster.doctor.members import MemberChecks
from strongroom.cluster.hook.directory import HookDirectory
from strongroom.cluster.manager.admission import ManagerAdmission, MemberRemoval, NoAdmission
from strongroom.cluster.manager.certificate import ManagerCertificate
from strongroom.cluster.manager.damage import DamageAnnouncer
from strongroom.cluster.manager.duties import Duties, Writability
from strongroom.cluster.manager.engine_start import StartedEngine
from strongroom.cluster.manager.gauges import Gauges, Receipts, state_gauges
from strongroom.cluster.manager.root_key import RootKeyShares
from strongroom.cluster.manager.status import ClusterStatus
from strongroom.cluster.manager.unlocking import SealFile, UnlockKeyFollower
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.metrics import Metrics
from strongroom.cluster.pki.tls import LiveContext
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.errors import Locked
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.identity import SpiffeId
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.seal.unlock import SealFileContents
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.records import (
    Kind,
    ManagerRecord,
    ManagerState,
    NodeRecord,
    OperatorRecord,
)
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.view import ViewChange
from strongroom.cluster.system import Clock, Entropy

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from strongroom.cluster.api.routes_join import Membership

log = structlog.get_logger(__name__)

VALUE_BYTES: Final = 512_000
"""More than a secret's largest value: the use case then refuses it with an error that names the
limit."""
JSON_BYTES: Final = 256 * 1024
JOIN_BYTES: Final = 16 * 1024
API_RATE: Final = Rate(per_s=5_000, burst=10_000)
"""Per identity."""
JOIN_RATE: Final = Rate(per_s=5, burst=50)
"""Per address, on the listener without client certificates."""
SESSION_RATE: Final = Rate(per_s=2, burst=50)
"""Sessions opened per identity: an agent may reconnect often for a short time only."""
API_CONCURRENCY: Final = 512
OPERATOR_CONCURRENCY: Final = 128
"""The part of `API_CONCURRENCY` that nodes cannot use, so that operators can always evict them."""
JOIN_CONCURRENCY: Final = 64
LISTENERS: Final = ("api", "join")
"""The names in metrics of ports 7443 and 7444."""
START_POLL_S: Final = 0.01
CUT_AFTER_S: Final = 2.5
"""A revoked node may use its sessions for up to 2 s to wipe its files; then its connections are
closed."""


@dataclass(slots=True)
class UnlockedManager:
    """Everything that runs while a manager is unlocked."""

    config: Config
    seal_file: SealFile
    started: StartedEngine
    store: SealedStore
    clock: Clock
    entropy: Entropy
    api_socket: socket.socket
    join_socket: socket.socket
    health: Callable[[], tuple[bool, str]]
    metrics: Metrics
    cases: UseCases = field(init=False)
    archives: AuditArchives = field(init=False)
    writability: Writability = field(init=False)
    certificate: ManagerCertificate | None = None
    """None until `serve`."""
    gauges: Gauges | None = None
    """None until `serve`."""
    status: ClusterStatus = field(init=False)
    local_api: "ASGIApp" = field(init=False)
    """The cluster's routes that the admin socket serves."""

    def __post_init__(self) -> None:
        contents = self.seal_file.contents
        self.cases = UseCases.build(
            self.store, contents.trust_domain, contents.manager_id, self.clock, self.entropy,
            admits_managers=self.started.member is not None, hooks=self._hooks(),
        )  # fmt: skip
        self.writability = Writability(
            self.store.engine, self.store, self.cases.manager_id, self.clock, self.entropy
        )
        self.archives = AuditArchives(
            self.cases.requests, self._exports, self.cases.own, self.cases.manager_id,
            self.config.audit_keep_s,
        )  # fmt: skip
        self.status = ClusterStatus(
            self.config, self.store, self.started, self.cases.requests, self.cases.presence,
            lambda: self.writability.reason,
        )  # fmt: skip
        self.local_api = self.cases.api_of_root(
            self.status, self._membership(), self._member_removal(), self._backups
        )

    async def serve(self, on_serving: Callable[[], None]) -> None:
        """Serve until cancelled. Calls `on_serving` once both listeners answer.

        They stay closed if the records that TLS needs are damaged; all else runs.
        """
        cases = self.cases
        certificate = self.certificate = ManagerCertificate(
            self.config,
            self.seal_file,
            self.store,
            cases.managers,
            cases.own,
            self.clock,
            self.entropy,
            None if self.started.etcd is None else self.started.etcd.membership,
        )
        suspensions = self.store.view.suspensions
        with suspensions.skip_if_damaged("activation"):
            await self._be_active()
        listeners: dict[str, tuple[Listener, socket.socket]] = {}
        with suspensions.skip_if_damaged("listeners"):
            await certificate.ensure_fresh()
            listeners = self._create_listeners(certificate)
        trim = AuditTrim(self.store, self.clock, self.entropy, self._exports, cases.manager_id)
        self.gauges = self._gauges(trim, certificate)
        tasks = self._background_tasks(trim)
        if listeners:
            tasks["certificate"] = certificate.run
        async with asyncio.TaskGroup() as group:
            for name, (listener, bound) in listeners.items():
                group.create_task(listener.serve(sockets=[bound]), name=name)
            for name, run in tasks.items():
                group.create_task(suspensions.repeat_if_damaged(run), name=name)
            while not all(one.started for one, _ in listeners.values()):  # noqa: ASYNC110  # uvicorn only sets a flag
                await asyncio.sleep(START_POLL_S)
            on_serving()

    def _background_tasks(self, trim: AuditTrim) -> dict[str, Callable[[], Awaitable[None]]]:
        """Return the functions that run while the manager serves, by the name of their task."""
        cases, view = self.cases, self.store.view
        root_key = RootKeyShares(self.seal_file, self.store, cases.manager_id, self.entropy)
        duties = Duties(
            self.started.engine, self.store, cases.own, self.clock, cases.manager_id, trim,
            self._hooks(), self.entropy, root_key,
            lambda: not (self.writability.is_lost() or view.suspensions.has_intact_peer),
        )  # fmt: skip
        return {
            "presence": cases.presence.run,
            "refusals": lambda: cases.refusals.run(self.store),
            "alive": duties.stay_alive,
            "duties": duties.run,
            "damage": DamageAnnouncer(self.started.engine, view, cases.manager_id).run,
            "unlock-keys": UnlockKeyFollower(self.seal_file, self.store, cases.manager_id).run,
            "root-key-shares": root_key.run,
            "member-removal": self._member_removal().run,
            "writability": self.writability.run,
            "archives": self.archives.run,
            "backups": self._scheduled_backups().run,
        }

    def _create_listeners(
        self, certificate: ManagerCertificate
    ) -> dict[str, tuple[Listener, socket.socket]]:
        """Return both listeners with their sockets, by name."""
        refused_api, refused_join = (self.metrics.refusing(name, Refused) for name in LISTENERS)
        limited_api, limited_join = (LimitedLog(self.clock, name) for name in LISTENERS)
        registry = ConnectionRegistry(
            self.contents.trust_domain, self.clock,
            on_eviction=lambda: refused_join(Refused.CONNECTIONS),
            places=connection_places(), limited=limited_api,
        )  # fmt: skip
        certificate.on_distrust = registry.cut_untrusted
        self._watch_changes(registry, certificate)
        api = self._listener(
            self._limited(
                self._api(), limited_api, API_RATE, API_CONCURRENCY, _body_limit, refused_api,
                OPERATOR_CONCURRENCY,
            ),
            registry,
            certificate.api_context,
            refused_api,
        )  # fmt: skip
        join = self._listener(
            self._limited(
                self._join_api(), limited_join, JOIN_RATE, JOIN_CONCURRENCY,
                lambda _path: JOIN_BYTES, refused_join,
            ),
            registry,
            certificate.join_context,
            refused_join,
        )  # fmt: skip
        return {"api": (api, self.api_socket), "join": (join, self.join_socket)}

    def member_checks(self) -> MemberChecks:
        """Return the checks that `strongroom doctor` requests."""
        return MemberChecks(self.store.view, self.contents.trust_domain, self.clock)

    @property
    def _exports(self) -> Path:
        return self.config.data_dir / "audit"

    def _hooks(self) -> HookDirectory:
        return HookDirectory(self.config.hook_directory, self.config.hook_timeout_s)

    async def _be_active(self) -> None:
        """Record this manager as active if the manager that admitted it crashed before doing so."""
        stored = self.store.view.managers.get(self.cases.manager_id)
        if stored is not None and stored.record.state is ManagerState.PENDING:
            joining = replace(self.cases.own, role=Role.JOINING_MANAGER)
            await self.cases.managers.activate(joining, self.cases.manager_id)

    @property
    def contents(self) -> SealFileContents:
        """The seal file's current contents."""
        return self.seal_file.contents

    # --- listeners ---

    def _api(self) -> FastAPI:
        """Return the API of the listener that requires a client certificate."""
        cases = self.cases
        event_places = routes_events.event_places()
        docker_cases = DockerCases(
            cases.secrets, cases.configs, cases.nodes, cases.services, self.status, cases.events,
            event_places,
        )  # fmt: skip
        return application(
            "Strongroom API",
            routes_agent.routes(cases.edge, cases.requests, cases.sessions, cases.issue),
            routes_secrets.routes(cases.edge, cases.secrets),
            routes_secrets.version_routes(cases.edge, cases.versions),
            routes_secrets.config_routes(cases.edge, cases.configs),
            routes_secrets.rotation_routes(cases.edge, cases.secrets, cases.scheduled),
            routes_services.routes(cases.edge, cases.services),
            routes_services.rollout_routes(cases.edge, cases.rollouts, cases.rollout_actions),
            routes_services.log_routes(cases.edge, cases.service_logs),
            routes_cluster.routes(
                cases.edge,
                cases.nodes,
                cases.tokens,
                cases.operators,
                cases.upgrade,
                self.status,
            ),
            routes_cluster.key_routes(cases.edge, cases.keys, cases.root_key),
            routes_cluster.exposure_routes(cases.edge, cases.exposure, cases.evictions),
            routes_sign_on.routes(cases.edge, cases.sign_on),
            routes_cluster.authority_routes(cases.edge, cases.authorities),
            routes_events.routes(cases.edge, cases.events, event_places),
            routes_audit.routes(cases.edge, cases.audit),
            routes_audit.checkpoint_routes(cases.edge, self._statements),
            routes_metrics.routes(cases.edge, cases.requests, self.read_metrics),
            self._backups(cases.edge),
            routes_teams.team_routes(cases.edge, Teams(cases.requests)),
            routes_teams.project_routes(cases.edge, Projects(cases.requests)),
            routes_signing.key_routes(cases.edge, SigningKeys(cases.requests)),
            routes_signing.signature_routes(cases.edge, ImageSignatures(cases.requests)),
            routes_signing.policy_routes(cases.edge, SigningPolicies(cases.requests)),
            routes_cluster.unlock_key_routes(cases.edge, UnlockKeys(cases.requests)),
            routes_cluster.manager_routes(cases.edge, self._membership(), self._member_removal()),
            *(docker.routes(prefix, cases.edge, docker_cases) for prefix in docker.PREFIXES),
            docker.refusals(cases.edge, docker_cases),
        )

    def _backups(self, edge: Edge) -> Router:
        recovery_keys = RecoveryKeys(self.cases.requests)
        lost = LostVersions(self.cases.requests, self.cases.scheduled)
        return routes_backup.routes(
            edge, self._created_backups(), recovery_keys, self.cases.enrolment, lost
        )

    def _created_backups(self) -> Backups:
        return Backups(self.cases.requests, self.seal_file.seal_key, self.entropy)

    def _scheduled_backups(self) -> ScheduledBackups:
        cases = self.cases
        return ScheduledBackups(
            Schedule.of(self.config), self._created_backups(), cases.requests, cases.own,
            cases.manager_id,
        )  # fmt: skip

    def _statements(self) -> AuditStatements:
        if self.certificate is None:
            raise Locked
        return AuditStatements(
            self.cases.audit, self.store, self.clock, self.cases.manager_id, self.certificate.sign
        )

    def _join_api(self) -> FastAPI:
        """Return the API of the listener without client certificates."""
        return application(
            "Strongroom join API",
            routes_join.routes(
                self.cases.enrolment,
                self.cases.operators,
                self._membership(),
                lambda: trust_bundle(self.store.view),
                self.health,
            ),
            routes_sign_on.login_routes(self.cases.sign_on),
        )

    def _membership(self) -> "Membership":
        if self.started.etcd is None:
            return NoAdmission()
        return ManagerAdmission(
            self.store, self.cases.managers, self.started.etcd, self.contents,
            self.started.load_cluster_version,
        )  # fmt: skip

    def _member_removal(self) -> MemberRemoval:
        etcd = self.started.etcd
        return MemberRemoval(
            self.store, self.started.engine, None if etcd is None else etcd.membership,
            self.cases.manager_removal, self.cases.own, self.cases.manager_id,
        )  # fmt: skip

    def _limited(
        self,
        app: FastAPI,
        limited: LimitedLog,
        rate: Rate,
        concurrency: int,
        body_limit: Callable[[str], int],
        count_refused: CountRefused,
        kept: int = 0,
    ) -> "ASGIApp":
        # The request log is inside the limits, so that refused requests cannot fill the disk.
        # `LimitedLog` logs each limited caller once a minute.
        return Limits(
            RequestLog(app, self.clock, self.entropy, self.metrics, limited.listener),
            RateLimiter(rate, self.clock),
            RateLimiter(SESSION_RATE, self.clock),
            concurrency,
            body_limit,
            limited,
            count_refused,
            kept,
        )

    def _listener(
        self,
        app: "ASGIApp",
        registry: ConnectionRegistry,
        context: LiveContext,
        count_refused: CountRefused,
    ) -> Listener:
        http, websocket = peer_protocols(registry, count_refused)
        return Listener(
            uvicorn.Config(
                app,
                http=http,
                ws=websocket,
                ws_max_size=wire.MAX_AGENT_MESSAGE_BYTES,
                ws_per_message_deflate=False,
                ssl_context_factory=lambda _config, _default: context.front,
                log_config=None,
                access_log=False,
                server_header=False,
                proxy_headers=False,
                timeout_graceful_shutdown=2,
                lifespan="off",
            ),
            count_refused,
        )

    # --- metrics and changes of the store ---

    async def read_metrics(self) -> bytes:
        """Return all metrics as text."""
        gauges = state_gauges(State.SERVING, ready=self.health()[0])
        if self.gauges is not None:
            gauges += await self.gauges.read()
        return self.metrics.render(gauges)

    def _gauges(self, trim: AuditTrim, certificate: ManagerCertificate) -> Gauges:
        receipts = Receipts(self.store, self.cases.manager_id, self.metrics)
        receipts.follow()
        return Gauges(
            self.store, self.started.engine, self.cases.presence, self.cases.refusals,
            self.writability, receipts, self.clock,
            certificate.ends_at_s, lambda: trim.links,
        )  # fmt: skip

    def _watch_changes(self, registry: ConnectionRegistry, certificate: ManagerCertificate) -> None:
        """Wake the sessions that a change affects, and close the connections of revoked nodes,
        operators and managers."""

        def on_change(change: ViewChange) -> None:
            for kind, record_id, _before, after in change.changed:
                if (
                    kind is Kind.NODE
                    and isinstance(after, NodeRecord)
                    and after.revoked_at is not None
                ):
                    self._cut(registry, IdentityKind.NODE, NodeId(record_id), CUT_AFTER_S)
                elif (
                    kind is Kind.OPERATOR and isinstance(after, OperatorRecord) and after.removed_at
                ):
                    self._cut(registry, IdentityKind.OPERATOR, record_id, 0.0)
                elif kind is Kind.AUTHORITY:
                    certificate.wake()
                elif isinstance(after, ManagerRecord) and after.state is ManagerState.REMOVING:
                    self._cut(registry, IdentityKind.MANAGER, record_id, 0.0)

        # Two subscribers: if waking needs a damaged record, connections are still closed.
        self.store.view.subscribe(self.cases.presence.on_change)
        self.store.view.subscribe(on_change)

    def _cut(
        self, registry: ConnectionRegistry, kind: IdentityKind, subject: str, after_s: float
    ) -> None:
        identity = str(SpiffeId(self.contents.trust_domain, kind, subject))
        asyncio.get_running_loop().call_later(after_s, registry.cut, identity)


def _body_limit(path: str) -> int:
    if path.endswith(("/secrets/create", "/configs/create")):  # Docker's clients send base64
        return VALUE_BYTES * 4 // 3 + JSON_BYTES
    return VALUE_BYTES if path.startswith(("/v1/secrets", "/v1/configs")) else JSON_BYTES
