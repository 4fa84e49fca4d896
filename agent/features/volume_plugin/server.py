"""The HTTP server of the Docker plugin, which is a volume driver and a Swarm secret driver.

Only a mount request can wait for a manager. Other requests must not, because Docker queries every
volume at startup, before it runs any container.

A mount is refused if the service's files do not arrive in time (see `admission.py`). Docker does
not try to start that container again, so the agent does that later. Source: Docker's volume plugin
protocol; RFC 9112, implemented by h11.
"""

import asyncio
import json
import os
import re
import socket
import struct
from base64 import b64encode
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Final

import h11

from strongroom.agent.features.volume_plugin.admission import ERROR_TAG, Admission
from strongroom.agent.features.volume_plugin.blocked import BlockedContainers
from strongroom.agent.features.volume_plugin.containers import Containers
from strongroom.agent.features.volume_plugin.volume_sockets import VolumeSockets
from strongroom.agent.features.volume_plugin.volumes import Volume, Volumes, demanded_labels, parse
from strongroom.agent.host import linux
from strongroom.agent.host.bounded_log import BoundedLog
from strongroom.agent.host.local_http import (
    REQUEST_LIMIT,
    encoded_response,
    read_request,
    server_side,
)
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.addresses import short_address
from strongroom.cluster.protocol.secret_bytes import SecretBytes

REQUEST_TIMEOUT_S: Final = 10.0
"""The timeout for reading a request, and for sending its response."""
BACKLOG: Final = 128
_RECHECK_S: Final = 0.25
"""How often a mount request that waits for files checks that a manager is still reachable."""
_CONTENT_TYPE: Final = "application/vnd.docker.plugins.v1.2+json"
_CREDENTIALS: Final = struct.Struct("3i")
_REMAPPED: Final = re.compile(r"/([0-9]{5,10})\.([0-9]{5,10})/volumes/metadata\.db$")
"""Matches the path of Docker's volume database, and captures the `userns-remap` uid and gid."""
_SERVICE_LABEL: Final = "strongroom.service"
_DEMAND_LABEL: Final = "strongroom.label"

_Request = Mapping[str, object]
_Response = Mapping[str, object]
ReadSecret = Callable[[str, str, tuple[str, ...]], SecretBytes]
"""A function (service name, secret name, labels) that returns the secret's value.

The labels are a condition: the value is returned only if the service has all of them.
"""


class PluginServer:
    """The HTTP server for Docker's plugin requests. Call `close` to shut it down."""

    def __init__(
        self,
        volumes: Volumes,
        containers: Containers,
        admission: Admission,
        blocked: BlockedContainers,
        read_secret: ReadSecret,
        run_dir: Path,
        now: Callable[[], datetime],
        *,
        sockets: VolumeSockets,
    ) -> None:
        self._sockets = sockets
        self._volumes = volumes
        self._containers = containers
        self._admission = admission
        self._blocked = blocked
        self._read_secret = read_secret
        self._run_dir = run_dir
        self._now = now
        self._calls: Mapping[str, Callable[[_Request], _Response]] = {
            "Plugin.Activate": self._activate,
            "VolumeDriver.Capabilities": lambda _: {"Capabilities": {"Scope": "local"}},
            "VolumeDriver.Create": self._create,
            "VolumeDriver.Get": self._get,
            "VolumeDriver.List": self._list,
            "VolumeDriver.Path": self._path,
            "VolumeDriver.Unmount": self._unmount,
            "VolumeDriver.Remove": self._remove,
            "SecretProvider.GetSecret": self._get_secret,
        }
        self._server: asyncio.Server | None = None
        self._open: set[asyncio.Task[None]] = set()
        self._log = BoundedLog()
        self._closing = False
        self._changed = asyncio.Event()

    async def start(self, listening: socket.socket) -> None:
        """Start serving Docker's plugin requests on the socket `listening`.

        Closing the server leaves the socket's file, on which systemd may go on listening.
        """
        self._server = await asyncio.start_unix_server(
            self._on_connection, sock=listening, limit=REQUEST_LIMIT, cleanup_socket=False
        )

    def files_changed(self) -> None:
        """Wake up Docker's mount requests that are waiting for a service's files."""
        self._changed.set()

    async def close(self) -> None:
        """Refuse the mount requests that are still waiting for files, then stop the server.

        If a mount request got no response, Docker would repeat it with an empty body, which no
        plugin can handle.
        """
        if self._server is None:
            return
        self._closing = True
        self._changed.set()
        self._server.close()
        if self._open:
            await asyncio.wait(self._open, timeout=REQUEST_TIMEOUT_S)
        self._server = None

    # --- HTTP -----------------------------------------------------------------------------------

    async def _on_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        task = asyncio.current_task()
        if task is not None:
            self._open.add(task)
            task.add_done_callback(self._open.discard)
        http = server_side()
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                request = await read_request(reader, http)
            call = request.target.removeprefix("/")
            response = await self._respond(call, request.body, writer)
            writer.write(_encode_response(http, response))
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                await writer.drain()
        except TimeoutError, OSError, h11.ProtocolError:
            self._log.info("plugin.connection_dropped")
        finally:
            writer.close()

    async def _respond(self, call: str, body: bytes, writer: asyncio.StreamWriter) -> _Response:
        try:
            return await self._carry_out(call, _decode_request(body), writer)
        except errors.ClusterError as error:
            if call != "VolumeDriver.Get":  # the engine asks so whether it must create a volume
                self._log.warning("plugin.refused", call=call, reason=error.message)
            return {"Err": f"{ERROR_TAG}{error.message}"}
        except OSError as error:
            reason = (error.strerror or "").lower()
            self._log.warning("plugin.failed", call=call, reason=reason)
            return {"Err": f"{ERROR_TAG}{reason}; see the agent's log"}

    # --- calls ----------------------------------------------------------------------------------

    async def _carry_out(
        self, call: str, request: _Request, writer: asyncio.StreamWriter
    ) -> _Response:
        if call == "VolumeDriver.Mount":
            name = _get_volume_name(request)
            try:
                response = await self._mount(name, writer)
            except errors.ClusterError, OSError:
                self._blocked.note_refusal(name)
                raise
            self._blocked.note_mount(name)
            return response
        if call == "VolumeDriver.Remove":
            await self._sockets.close(_get_volume_name(request))
        if call not in self._calls:
            raise errors.InvalidRequest(f"there is no call {call!r}")
        return {"Err": "", **self._calls[call](request)}

    def _activate(self, _request: _Request) -> _Response:
        self._blocked.note_engine()
        return {"Implements": ["VolumeDriver", "secretprovider"]}

    def _create(self, request: _Request) -> _Response:
        options = request.get("Opts") or {}
        if not isinstance(options, dict) or not all(isinstance(v, str) for v in options.values()):
            raise errors.InvalidRequest("options are names with texts")
        volume = parse(_get_volume_name(request), options)
        if volume.restart and not self._containers.may_restart:
            raise errors.InvalidRequest(
                "on-change-restart needs an agent that may restart containers; start it with"
                " --engine-socket /run/docker.sock"
            )
        self._volumes.create(volume, self._now())
        self._blocked.note_engine()
        return {}

    def _get(self, request: _Request) -> _Response:
        return {"Volume": self._describe_volume(_get_volume_name(request))}

    def _list(self, _request: _Request) -> _Response:
        return {"Volumes": [self._describe_volume(name) for name in self._volumes.known]}

    def _path(self, request: _Request) -> _Response:
        return {"Mountpoint": self._describe_volume(_get_volume_name(request))["Mountpoint"]}

    def _unmount(self, request: _Request) -> _Response:
        # The tmpfs stays: another container may use it, and the engine loses count of its mounts.
        self._volumes.find(_get_volume_name(request))
        self._containers.look_soon()
        return {}

    def _remove(self, request: _Request) -> _Response:
        self._volumes.remove(_get_volume_name(request))
        return {}

    def _get_secret(self, request: _Request) -> _Response:
        sent = request.get("SecretLabels")
        labels = sent if isinstance(sent, dict) else {}
        label = labels.get(_SERVICE_LABEL)
        service, secret = label or request.get("ServiceName"), request.get("SecretName")
        if not isinstance(service, str) or not isinstance(secret, str):
            raise errors.InvalidRequest(f"name the service in the label {_SERVICE_LABEL}")
        demanded = demanded_labels(_DEMAND_LABEL, labels.get(_DEMAND_LABEL))
        return {"Value": b64encode(self._read_secret(service, secret, demanded).reveal()).decode()}

    async def _mount(self, name: str, writer: asyncio.StreamWriter) -> _Response:
        """Handle Docker's request to mount volume `name`, and respond with the volume's path.

        Raises Unavailable if containers are not allowed to start with the volume now.
        """
        _require_visible(self._run_dir, writer)
        volume, path = self._volumes.find(name), self._volumes.mount(name, _first_ids(writer))
        await self._sockets.open(name)
        await self._wait_for_files(volume)
        reason = await self._admission.find_refusal(volume)
        if not path.is_mount():
            raise errors.Unavailable(
                f"volume {name} was removed meanwhile; start the container again"
            )
        if reason:
            raise errors.Unavailable(self._admission.describe_refusal(volume, reason))
        if self._admission.explain_missing(volume):
            self._log.warning("volume.empty", volume=name, service=volume.service)
        self._containers.look_soon()
        return {"Mountpoint": str(path), "Err": ""}

    async def _wait_for_files(self, volume: Volume) -> None:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        while self._admission.awaits_files(volume) and not self._closing:
            left_s = began_s + self._admission.get_wait_s(volume) - loop.time()
            if left_s <= 0:
                return
            self._changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(min(left_s, _RECHECK_S)):
                    await self._changed.wait()

    def _describe_volume(self, name: str) -> dict[str, object]:
        volume, path = self._volumes.find(name), self._volumes.path(name)
        status = {"service": volume.service, "files": self._volumes.held(name)}
        fault = self._volumes.faults.get(name, "")
        if path is not None:
            fault = fault or self._admission.explain_missing(volume)
        if fault:
            status["fault"] = fault
        return {
            "Name": name,
            "Mountpoint": str(path or ""),
            "CreatedAt": volume.created_at,
            "Status": status,
        }


def listen(path: Path) -> socket.socket:
    """Create a listening Unix socket at `path` for root only, replacing any existing file."""
    path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with short_address(path) as address:
            listening.bind(address)
        path.chmod(0o600)  # nobody can connect before `listen`
        listening.listen(BACKLOG)
    except BaseException:
        listening.close()
        raise
    return listening


def _encode_response(http: h11.Connection, response: Mapping[str, object]) -> bytes:
    return encoded_response(http, 200, _CONTENT_TYPE, json.dumps(response).encode())


def _decode_request(body: bytes) -> Mapping[str, object]:
    try:
        request = json.loads(body or b"{}")
    except ValueError, RecursionError:
        request = None
    if not isinstance(request, dict):
        raise errors.InvalidRequest("the engine's request cannot be read")
    return request


def _get_volume_name(request: Mapping[str, object]) -> str:
    name = request.get("Name")
    if not isinstance(name, str) or not name:
        # The engine repeats a call without its body if the agent ended while it waited.
        raise errors.InvalidRequest("the engine did not name the volume; start the container again")
    return name


def _require_visible(run_dir: Path, writer: asyncio.StreamWriter) -> None:
    """Raise MountRefused if the agent's mounts under `run_dir` are not visible to Docker.

    Without this check, a container would start with an empty, writable directory instead of its
    secrets.
    """
    if _shares_mounts(writer) or _propagates(run_dir):
        return
    raise errors.MountRefused(
        f"what the agent mounts below {run_dir} does not reach the engine; give the agent's"
        f" container that directory with propagation: {run_dir}:{run_dir}:rshared"
    )


def _shares_mounts(writer: asyncio.StreamWriter) -> bool:
    """Return whether Docker, the peer of `writer`, is in this process's mount namespace."""
    with suppress(OSError):
        own = Path("/proc/self/ns/mnt").stat().st_ino
        return (_find_engine(writer) / "ns/mnt").stat().st_ino == own
    return False


def _first_ids(writer: asyncio.StreamWriter) -> tuple[int, int]:
    """Return the uid and gid that a container's root user has on the host.

    They are normally (0, 0). With Docker's `userns-remap` option, they are the first ids of the
    remapped range. Docker names its data directory after them. `writer` is the connection to the
    Docker daemon.
    """
    with suppress(OSError):
        for descriptor in (_find_engine(writer) / "fd").iterdir():
            with suppress(OSError):  # closed in the meantime
                found = _REMAPPED.search(str(descriptor.readlink()))
                if found is not None:
                    return int(found[1]), int(found[2])
    return 0, 0


def _find_engine(writer: asyncio.StreamWriter) -> Path:
    """Return the /proc/PID directory of the Docker daemon, the peer of `writer`.

    The peer is trusted, because only root can connect to the plugin's socket.
    """
    connection: socket.socket = writer.get_extra_info("socket")
    raw = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return Path("/proc") / str(_CREDENTIALS.unpack(raw)[0])


def _propagates(directory: Path) -> bool:
    with linux.opened(directory, os.O_PATH | os.O_CLOEXEC) as descriptor:
        mount = linux.mount_of(descriptor)
    return mount is not None and mount.shared
