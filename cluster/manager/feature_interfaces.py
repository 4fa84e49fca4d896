"""The interfaces through which a feature extends a manager. `features.py` lists the features."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self, cast

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.manager_interfaces import StatusSource
from strongroom.cluster.api.request_log import RequestCounters
from strongroom.cluster.api.router import Router
from strongroom.cluster.backup.creating import Backups
from strongroom.cluster.config import Config
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.hook.database import DatabaseHookReader
from strongroom.cluster.host.system import Clock
from strongroom.cluster.manager.duties import Duty
from strongroom.cluster.manager.keys.certificate import ManagerCertificate
from strongroom.cluster.manager.recovery.engine_change import MigrateStore
from strongroom.cluster.manager.reporting.status import FindingSource
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.manager.writability import Writability
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.errors import InvalidRequest


@dataclass(frozen=True, slots=True)
class ManagerParts:
    """The parts of an unlocked manager from which a feature builds its routes."""

    cases: UseCases
    status: StatusSource
    local_edge: Edge
    """The `Edge` for the admin socket: it authenticates requests and builds HTTP responses."""
    audit_exports: Path
    get_certificate: Callable[[], ManagerCertificate]
    """Returns the manager's TLS certificate. Raises Locked if it is not available yet."""
    _created: dict[object, object] = field(default_factory=dict)

    def create_once[T](self, create: Callable[[Self], T]) -> T:
        """Return `create(self)`, and cache the result for later calls with the same `create`.

        This lets several routers of a feature share one object.
        """
        if create not in self._created:
            self._created[create] = create(self)
        return cast("T", self._created[create])


@dataclass(frozen=True, slots=True)
class Routers:
    """A feature's routers for the main API, the join API and the admin socket."""

    api: Sequence[Router]
    join: Sequence[Router] = ()
    local: Sequence[Router] = ()


@dataclass(frozen=True, slots=True)
class FeatureRoutes:
    """Says which URL paths an optional feature serves, and how to build its routes.

    The routes' code is imported only when the first request for such a path arrives.
    """

    load: Callable[[ManagerParts], Routers]
    paths: str
    """A regular expression that matches the start of every URL path that the feature serves."""
    join_paths: str = ""
    """A regular expression for the feature's URL paths in the join API (port 7444).

    Empty if the feature adds no routes to that API.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class MonitoredParts:
    """The components of an unlocked manager from which a `Monitor` collects metrics."""

    cases: UseCases
    engine: Engine
    writability: Writability
    certificate_end_s: Callable[[], float]
    count_audit_records: Callable[[], int]
    fetch_findings: Callable[[], Awaitable[list[Finding]]]


@dataclass
class Monitor:
    """The base class for collecting a manager's metrics.

    This class collects nothing. The optional metrics feature provides a subclass that does.
    """

    clock: Clock
    get_state: Callable[[], State]
    health: Callable[[], tuple[bool, str]]
    counters: RequestCounters = field(default_factory=RequestCounters)

    def measure(self, engine: Engine) -> Engine:
        """Return `engine` unchanged. A subclass may return a wrapper that measures each call."""
        return engine

    def follow(self, parts: MonitoredParts) -> None:
        """Start collecting metrics from `parts`, just before the manager serves requests.

        The base class does nothing.
        """

    def create_routes(self, _cases: UseCases, /) -> Router:
        """Return the API routes that serve the metrics to operators."""
        return Router()

    def create_loopback_routes(self) -> Router:
        """Return the routes that serve the metrics to any user of this machine."""
        return Router()


@dataclass(frozen=True, slots=True, kw_only=True)
class Features:
    """The routes, duties and other extensions that optional features add to a manager."""

    routes: Sequence[FeatureRoutes] = ()
    admin_routes: Sequence[Callable[[Callable[[], ManagerParts]], Router]] = ()
    """Factories for the routers that features add under the URL path /admin.

    Each factory receives a function that returns the `ManagerParts`. The parts cannot be passed
    directly, because they do not exist until the manager is unlocked. Before then, that function
    raises an exception.
    """
    duties: Mapping[str, Duty] = field(default_factory=dict)
    findings: Sequence[FindingSource] = ()
    monitor: type[Monitor] = Monitor
    read_database_hook: DatabaseHookReader | None = None
    run_backup_schedule: Callable[[Config, Backups, UseCases], Awaitable[None]] | None = None
    migrate_store: MigrateStore | None = None

    def check_settings(self, config: Config) -> None:
        """Raise InvalidRequest if `config` requires a feature that this build does not include."""
        if self.run_backup_schedule is None and config.backup_every is not None:
            raise InvalidRequest("this build schedules no backups; remove the backup_* settings")
        if self.monitor is Monitor and config.metrics_listen is not None:
            raise InvalidRequest("this build has no metrics; remove the setting metrics_listen")
