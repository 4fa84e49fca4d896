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
from strongroom.cluster.protocol.task_states import NoticeCode


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentParts:
    """The components that the agent passes to the Docker volume plugin when creating it."""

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
    """The Docker plugin's listening socket if systemd passed it to the agent, or None."""


class VolumeDriver:
    """The interface for copying services' files into Docker volumes.

    The methods of this base class do nothing.
    """

    async def start(self) -> None:
        """Take over the volumes from the agent's previous run, and start serving Docker."""

    async def close(self) -> None:
        """Stop the volume driver. The volumes stay mounted, so containers keep their files."""

    def record_results(self, results: Iterable[wire.ServiceResult]) -> None:
        """Remember the errors from the latest update of the services' files.

        The driver uses these errors to tell the user why a container cannot start.
        """

    def follow(self) -> None:
        """Copy each service's current files into the service's Docker volumes.

        The agent calls this after every change to the files, so that the volumes follow the change.
        """

    async def wait_for_image_checks(self) -> None:
        """Wait briefly while the driver checks the containers' images against signing policies.

        A signing policy says who must have signed an image. When a policy changes, the agent calls
        this before it acknowledges the change to the manager.
        """

    def sweep(self, now_s: float) -> None:
        """Do the periodic maintenance of the Docker volumes. `now_s` is a monotonic time."""

    def reports(
        self, _connection_id: int, _moved: Collection[str], /
    ) -> tuple[wire.VolumeReport, ...]:
        """Return reports that tell the manager how each service's Docker volumes are used.

        An unchanged report is normally returned only once per connection to a manager. `_moved`
        contains the ids of services that have moved off this node. They get no report.
        """
        return ()

    def report_engine(self, _connection_id: int, /) -> wire.EngineReport | None:
        """Return a report for the manager about containers that are waiting for their files.

        Docker Engine cannot start these containers yet. Returns None if there is nothing new to
        report on this connection.
        """
        return None

    def find_notices(self) -> dict[str, dict[NoticeCode, str]]:
        """Return status messages about containers that might not use their new files yet.

        The messages are keyed by service id. For example, a container's restart may have failed.
        """
        return {}

    def list_held(self) -> Iterable[tuple[str, tuple[str, wire.VersionKey]]]:
        """Return (service id, (container, version)) for each old version that a container has."""
        return ()

    def find_restarting(self) -> set[str]:
        """Return the ids of the services whose containers are restarted when files change."""
        return set()

    def find_containers(self, _is_wanted: Callable[[str], bool], /) -> Iterable[tuple[str, str]]:
        """Return (service name, container id) for each running container that uses a volume.

        A service's containers are included only if `_is_wanted(service_name)` is true.
        """
        return ()


class Listener(Protocol):
    """A server that runs as long as the agent does."""

    async def start(self) -> None:
        """Listen. Raises Unavailable if the address is in use."""

    async def close(self) -> None:
        """Stop listening. This is safe to call even if `start` failed."""


class LogReader(Protocol):
    """Handles the managers' requests for the output of services."""

    def handle_request(self, connection_id: int, request: wire.LogRequest) -> None:
        """Start handling a manager's log request. The response is sent on `connection_id`."""

    def cancel(self) -> None:
        """Cancel all log requests that are in progress."""


SendLogs = Callable[[int, wire.LogChunk], Awaitable[None]]
BuildLogReader = Callable[[Path, MountTable, Clock, asyncio.TaskGroup, SendLogs], LogReader]
BuildMetricsListener = Callable[[str, Counters, Callable[[], AgentState]], Listener]


@dataclass(frozen=True, slots=True, kw_only=True)
class Features:
    """The functions through which the agent uses its optional features.

    A field is None if this build does not include that feature.
    """

    handle_http: ServiceHttpHandler | None = None
    build_log_reader: BuildLogReader | None = None
    build_metrics_listener: BuildMetricsListener | None = None
    build_volume_driver: Callable[[AgentParts], VolumeDriver] | None = None

    def check_settings(self, config: AgentConfig, *, has_plugin_socket: bool) -> None:
        """Raise InvalidRequest if `config` turns on a feature that is missing from this build.

        The agent announces its capabilities according to its settings. Without this check, it could
        promise to verify container images although it has no code for that.

        `has_plugin_socket` means that systemd passed a socket, which turns on the Docker plugin.
        """
        if self.build_volume_driver is None and (has_plugin_socket or config.docker_plugin):
            raise InvalidRequest("this build has no Docker plugin; remove its setting or socket")
        if self.build_metrics_listener is None and config.metrics_listen is not None:
            raise InvalidRequest("this build serves no metrics; remove metrics_listen")
