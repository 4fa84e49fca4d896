"""The interfaces between a running agent and its optional features. Source: ADR 0031."""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from strongroom.agent.config import AgentConfig
from strongroom.agent.counters import AgentState, Counters
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.session.session import Session
from strongroom.agent.signing_policies import SigningPolicies
from strongroom.agent.workload.local_api import LocalApi, MayServe, ServiceHttpHandler
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import InvalidRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentParts:
    """The parts of a running agent that a volume driver uses."""

    config: AgentConfig
    clock: Clock
    group: asyncio.TaskGroup
    table: MountTable
    session: Session
    policies: SigningPolicies
    api: LocalApi
    handle_http: ServiceHttpHandler | None
    may_serve: MayServe
    get_connection_failure: Callable[[], str]
    plugin_socket: socket.socket | None
    """The Docker plugin's listening socket, if the agent's supervisor has passed one."""


class VolumeDriver:
    """Copies the files of services into containers' volumes. This base class has no volumes."""

    async def start(self) -> None:
        """Take over an earlier agent's volumes, and serve."""

    async def close(self) -> None:
        """Stop; the volumes stay for their containers."""

    def record_results(self, results: Iterable[wire.ServiceResult]) -> None:
        """Remember why services failed when the assignments were last applied."""

    def follow(self) -> None:
        """Update each volume to the present files of its service."""

    async def wait_for_image_checks(self) -> None:
        """Wait briefly until changed signing policies have reached the volumes."""

    def sweep(self, now_s: float) -> None:
        """Do the work that is due. `now_s`: seconds of a monotonic clock."""

    def reports(
        self, _connection_id: int, _moved: Collection[str], /
    ) -> tuple[wire.VolumeReport, ...]:
        """Return the volume reports that were not sent on this connection yet."""
        return ()

    def report_engine(self, _connection_id: int, /) -> wire.EngineReport | None:
        """Return the report of blocked containers, or None if this connection has had it."""
        return None

    def find_notices(self) -> dict[str, set[str]]:
        """Return why containers do not use their present files yet, by service id."""
        return {}

    def find_restarting(self) -> set[str]:
        """Return the ids of the services with a volume that restarts its containers on change."""
        return set()

    def find_containers(self, _is_wanted: Callable[[str], bool], /) -> Iterable[tuple[str, str]]:
        """Return (service name, container id) for the wanted services' running containers."""
        return ()


class Listener(Protocol):
    """A server that runs as long as the agent does."""

    async def start(self) -> None:
        """Listen. Raises Unavailable if the address is in use."""

    async def close(self) -> None:
        """Stop listening, also after a failed start."""


class LogReader(Protocol):
    """Handles the managers' requests for the output of services."""

    def handle_request(self, connection_id: int, request: wire.LogRequest) -> None:
        """Start to handle a request; the response is sent on the same connection."""

    def cancel(self) -> None:
        """Cancel all requests in progress."""


SendLogs = Callable[[int, wire.LogChunk], Awaitable[None]]
BuildLogReader = Callable[[Path, MountTable, Clock, asyncio.TaskGroup, SendLogs], LogReader]
BuildMetricsListener = Callable[[str, Counters, Callable[[], AgentState]], Listener]


@dataclass(frozen=True, slots=True, kw_only=True)
class Features:
    """The components that features add to an agent. A field is None if its feature is absent."""

    handle_http: ServiceHttpHandler | None = None
    build_log_reader: BuildLogReader | None = None
    build_metrics_listener: BuildMetricsListener | None = None
    build_volume_driver: Callable[[AgentParts], VolumeDriver] | None = None

    def check_settings(self, config: AgentConfig, *, has_plugin_socket: bool) -> None:
        """Raise InvalidRequest if a setting needs a missing feature.

        The settings decide what an agent announces, such as that it checks images.
        """
        if self.build_volume_driver is None and (has_plugin_socket or config.docker_plugin):
            raise InvalidRequest("this build has no Docker plugin; remove its setting or socket")
        if self.build_metrics_listener is None and config.metrics_listen is not None:
            raise InvalidRequest("this build serves no metrics; remove metrics_listen")
