"""Serves the agent's local API on a socket inside each Docker volume with the option `socket`.

The socket is in the volume's tmpfs. Only containers that mount the volume can connect, and they see
the new socket after the agent restarts.

The socket gives no more access than the volume's files do. It has the same owner as the files, and
only users who may read the files can connect. Requests succeed only while the volume contains its
service's current files. Any restriction on the volume, such as a signing policy, therefore also
applies to the socket.
"""

import asyncio
import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import structlog

from strongroom.agent.features.volume_plugin.volumes import Volumes
from strongroom.agent.mounts.generations import SOCKET
from strongroom.agent.workload.local_api import LocalApi, ServiceHttpHandler
from strongroom.agent.workload.server import Access, LocalServer
from strongroom.agent.workload.socket import handle_request
from strongroom.cluster.protocol.errors import ClusterError, Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.vault_requests import Headers

log = structlog.get_logger(__name__)


class VolumeApi(LocalApi):
    """The agent's API for reading secrets, as served on the socket inside a Docker volume."""

    def explain_refusal(self, service: str) -> str:
        """Return an empty string, which means that the service's requests are allowed.

        The base class refuses requests to enforce signing policies. Here that is unnecessary,
        because the container's image was already checked when the container mounted the volume.
        """
        del service
        return ""


class _Listening(NamedTuple):
    server: LocalServer
    directory: int
    """An open file descriptor of the volume's directory.

    The socket is created through this descriptor, under `/proc/self/fd/<directory>/`.
    """
    access: Access
    keep_alive: bool


class VolumeSockets:
    """Manages the sockets inside Docker volumes on which containers can request secrets."""

    def __init__(
        self,
        volumes: Volumes,
        api: VolumeApi,
        keep_alive: Collection[str],
        handle_http: ServiceHttpHandler | None,
    ) -> None:
        """Store the settings, without opening any socket yet.

        `handle_http`, if given, serves HTTP requests on the sockets. `keep_alive` names the
        services whose HTTP connections stay open between requests.
        """
        self._keep_alive = keep_alive
        self._volumes = volumes
        self._api = api
        self._handle_http = handle_http
        self._open: dict[str, _Listening] = {}
        self._changing = asyncio.Lock()

    async def start(self) -> None:
        """Reopen the sockets in the volumes that are still mounted from the agent's last run."""
        for name in list(self._volumes.known):
            try:
                await self.open(name)
            except (ClusterError, OSError) as error:
                log.warning("volume.no_socket", volume=name, reason=str(error))

    async def open(self, name: str) -> None:
        """Create the socket in volume `name`, if that is mounted and has the option `socket`.

        Raises OSError if the socket cannot be created.
        """
        async with self._changing:
            volume = self._volumes.find(name)
            if not volume.socket:
                return
            readable = volume.mode & 0o444
            access = Access(*volume.owner, readable | readable >> 1, None)  # connecting is writing
            keep_alive = volume.service in self._keep_alive
            listening = self._open.get(name)
            if listening and (listening.access, listening.keep_alive) == (access, keep_alive):
                return
            await self._close(name)
            if (directory := self._volumes.open_directory(name)) is not None:
                await self._listen(name, directory, access, keep_alive=keep_alive)

    async def close(self, name: str) -> None:
        """Close the socket inside volume `name`, if there is one."""
        async with self._changing:
            await self._close(name)

    async def close_all(self) -> None:
        """Close the sockets inside all Docker volumes."""
        for name in list(self._open):
            await self.close(name)

    async def _listen(self, name: str, directory: int, access: Access, *, keep_alive: bool) -> None:
        def handle(request: Mapping[str, object]) -> SecretBytes:
            return handle_request(self._api, self._find_service(name), request)

        def handle_with(
            respond: ServiceHttpHandler, method: str, target: str, headers: Headers
        ) -> tuple[int, SecretBytes]:
            return respond(self._api, self._find_service(name), method, target, headers)

        http = partial(handle_with, self._handle_http) if self._handle_http else None
        path = Path(f"/proc/self/fd/{directory}/{SOCKET}")
        server = LocalServer(path, access, handle, http, keep_alive=keep_alive)
        try:
            with suppress(FileNotFoundError):
                os.unlink(SOCKET, dir_fd=directory)  # of a killed agent
            await server.start()
        except BaseException:
            os.close(directory)
            raise
        self._open[name] = _Listening(server, directory, access, keep_alive)

    async def _close(self, name: str) -> None:
        if (listening := self._open.pop(name, None)) is not None:
            try:
                await listening.server.close()
            finally:
                os.close(listening.directory)

    def _find_service(self, name: str) -> str:
        """Return the id of the service whose files are in volume `name`.

        Raises Unavailable if the volume does not contain the service's current files.
        """
        service_id = self._volumes.find_copied_service(name)
        if service_id is None:
            raise Unavailable(
                f"the volume lacks its service's present files; see `docker volume inspect {name}`"
            )
        return service_id
