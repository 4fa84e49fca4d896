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
        """Remember which services' files the agent has just failed to update, and why.

        The driver uses these errors to tell the user why a container cannot start.
        """

    def follow(self) -> None:
        """Copy each service's current files into the service's Docker volumes.

        The agent calls this after every change to the files, so that the volumes follow the change.
        """

    async def wait_for_image_checks(self) -> None:
        """Wait briefly until the signatures of the containers' images have been rechecked.

        A signing policy says who must have signed an image. When a policy changes, the agent calls
        this before it acknowledges the change to the manager.
        """

    def sweep(self, now_s: float) -> None:
        """Do the periodic maintenance of the Docker volumes. `now_s` is a monotonic time."""

    def reports(
        self, _connection_id: int, _moved: Collection[str], /
    ) -> tuple[wire.VolumeReport, ...]:
        """Return reports that tell the manager how each service's Docker volumes are used.

        Reports that were already sent on the given connection are left out. So are reports for the
        service ids in `_moved`, which no longer have a task on this node.
        """
        return ()

    def report_engine(self, _connection_id: int, /) -> wire.EngineReport | None:
        """Return a report of the containers that Docker Engine cannot start without their files.

        The report is for the manager. Returns None if the same report was already sent on the given
        connection.
        """
        return None

    def find_notices(self) -> dict[str, set[str]]:
        """Return status messages about containers that might not use their new files yet.

        The messages are keyed by service id. For example, a container's restart may have failed.
        """
        return {}

    def find_restarting(self) -> set[str]:
        """Return the ids of the services whose containers are restarted when files change."""
        return set()

    def find_containers(self, _is_wanted: Callable[[str], bool], /) -> Iterable[tuple[str, str]]:
        """Return (service name, container id) for each running container that uses a volume.

        `_is_wanted` is a filter: it takes a service's name, and returns whether to include that
        service's containers.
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

        `has_plugin_socket` means that systemd passed a socket, which turns on the Docker plugin.

        Without this check, the agent could tell the managers that it verifies container images, for
        example, although it has no code to do so.
        """
        if self.build_volume_driver is None and (has_plugin_socket or config.docker_plugin):
            raise InvalidRequest("this build has no Docker plugin; remove its setting or socket")
        if self.build_metrics_listener is None and config.metrics_listen is not None:
            raise InvalidRequest("this build serves no metrics; remove metrics_listen")
