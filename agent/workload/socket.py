"""The agent's local sockets: one for each service, and one for root.

Some programs would rather ask for a secret than read a file. A program must get only its own
service's secrets, so a request never names a service. Instead, each service has its own socket, and
every client that may connect to that socket is treated as the service.

A service's socket is `<run dir>/workload/<service>/workload.sock`. It serves `ls`, `get` and HTTP
requests, but only to the service's uid. The control socket is `<run dir>/control.sock`. It serves
`service`, `status` and `mount-points` requests to root and the agent's user.

In containers, a service's socket is in a volume that only this service mounts, and every process
that reaches it is served. A service gets the same response for a secret that does not exist and for
a secret of another service.

Paths contain the service's name, but everything else uses its id. A new service can take the name
of a removed service whose programs are still running. Those programs must not get the new service's
secrets.

`ServiceSockets` decides which sockets exist, `agent.workload.server` serves each, and
`agent.workload.local_api` builds the responses.
"""

import json
import os
import shutil
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path

import structlog

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.workload.call import MOUNT_POINTS
from strongroom.agent.workload.local_api import LocalApi, ServiceDescription, ServiceHttpHandler
from strongroom.agent.workload.server import Access, LocalServer
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.ids import check_service_name
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import ServiceAssignment

log = structlog.get_logger(__name__)

CONTROL_SOCKET = "control.sock"
WORKLOAD_SOCKET = "workload.sock"
WORKLOAD_DIRECTORY = "workload"
_FAILURE_LENGTH = 500
"""How much of a mount's failure is passed on. A refusal must fit one line of the protocol."""

_Owner = tuple[str, int, int]
"""A service's name, uid and gid."""


class WorkloadServer:
    """The sockets of the services on this node, by service id."""

    def __init__(
        self, run_directory: Path, source: LocalApi, handle_http: ServiceHttpHandler | None = None
    ) -> None:
        self._handle_http = handle_http
        self._directory = run_directory / WORKLOAD_DIRECTORY
        self._source = source
        self._servers: dict[str, LocalServer] = {}

    def socket_path(self, name: str) -> Path:
        """Return the path of the socket for service `name`, whether or not the socket exists."""
        return self._directory / check_service_name(name) / WORKLOAD_SOCKET

    def keep_only(self, names: Collection[str]) -> None:
        """Remove the socket directories of all services that are not in `names`.

        A removed service's program may still have its directory mounted. If a new service with the
        same name reused the directory, that program could reach the new socket.
        """
        with suppress(FileNotFoundError):
            # Each delivery calls this, and a Path for each of a node's services would be costly.
            for name in set(os.listdir(self._directory)).difference(names):  # noqa: PTH208
                shutil.rmtree(self._directory / name)

    def make_directory(self, name: str) -> None:
        """Create the socket directory for a new service. Raises OSError if it already exists."""
        _make_passable(self._directory)
        self.socket_path(name).parent.mkdir(mode=0o750)

    async def open(
        self, service: str, name: str, uid: int, gid: int, *, keep_alive: bool = False
    ) -> Path:
        """Start listening on a service's socket, and return the socket's path.

        `service` is the service's id, and `name` is its name. Only processes that run as `uid` are
        served. With `keep_alive`, HTTP connections stay open between requests.
        """
        path = self.socket_path(name)
        if service in self._servers:
            return path
        _make_passable(self._directory)
        path.parent.mkdir(exist_ok=True)
        os.chown(path.parent, -1, gid)
        path.parent.chmod(0o750)
        await self.open_at(path, service, uid, gid, frozenset({uid}), keep_alive=keep_alive)
        return path

    async def open_at(
        self,
        path: Path,
        service: str,
        uid: int,
        gid: int,
        peers: frozenset[int] | None,
        *,
        keep_alive: bool = False,
    ) -> None:
        """Start listening on a service's socket at `path`, such as in a Docker volume.

        The caller must choose a `path` that other services cannot reach. `service` is the service's
        id. `uid` and `gid` own the socket file. `peers` is the set of uids that may connect. Pass
        None to allow every uid, for containers whose uid is unknown.
        """
        access = Access(uid, gid, 0o660, peers)
        server = LocalServer(
            path,
            access,
            lambda request: handle_request(self._source, service, request),
            partial(self._handle_http, self._source, service) if self._handle_http else None,
            keep_alive=keep_alive,
        )
        await server.start()
        self._servers[service] = server

    async def close(self, service: str) -> None:
        """Close the socket of the service with the id `service`."""
        server = self._servers.pop(service, None)
        if server is not None:
            await server.close()

    async def close_all(self) -> None:
        """Stop listening for every service."""
        for service in list(self._servers):
            await self.close(service)


def handle_request(source: LocalApi, service: str, request: Mapping[str, object]) -> SecretBytes:
    """Return the response to a service's `ls` or `get` request. `service` is its id."""
    match request:
        case {"op": "ls"}:
            return _as_json(list(source.ls(service)))
        case {"op": "get", "name": str(name)}:
            try:
                return source.get(service, name)
            except errors.NotFound:
                raise errors.PermissionDenied from None
        case _:
            raise errors.MalformedMessage("operations are ls, and get with a name")


class ControlServer:
    """Serves the control socket, through which commands such as `exec` query the agent.

    Only root and the agent's own user may connect.
    """

    def __init__(
        self,
        run_directory: Path,
        describe: Callable[[str], ServiceDescription | None],
        status: Callable[[], Mapping[str, object]],
        is_in_session: Callable[[], bool] = lambda: True,
        get_mount_failure: Callable[[str], str | None] = lambda _name: None,
    ) -> None:
        self._get_mount_failure = get_mount_failure
        self._is_in_session = is_in_session
        self._describe = describe
        self._status = status
        self.path = run_directory / CONTROL_SOCKET
        own = os.geteuid()
        access = Access(own, os.getegid(), 0o600, frozenset({0, own}))
        self._server = LocalServer(self.path, access, self._handle_request)

    async def start(self) -> None:
        """Listen. Raises AlreadyExists if another agent uses the run directory."""
        _make_passable(self.path.parent)
        await self._server.start()

    async def close(self) -> None:
        """Stop listening."""
        await self._server.close()

    def _handle_request(self, request: Mapping[str, object]) -> SecretBytes:
        match request:
            case {"op": "service", "name": str(name)}:
                description = self._describe(name)
                if description is None:
                    raise self._explain_missing(name)
                return _as_json(asdict(description))
            case {"op": "status"}:
                return _as_json(dict(self._status()))
            case {"op": "mount-points"}:
                for directory in MOUNT_POINTS:
                    with suppress(OSError):  # `exec` reports the one that it needs
                        Path(directory).mkdir(mode=0o755)
                return _as_json({})
            case _:
                raise errors.MalformedMessage(
                    "operations are status, mount-points, and service with a name"
                )

    def _explain_missing(self, name: str) -> errors.ServiceNotFound:
        if self._is_in_session():
            if failure := self._get_mount_failure(name):
                return errors.ServiceNotFound(
                    f"service {name!r} has no files here: {failure[:_FAILURE_LENGTH]}"
                )
            return errors.ServiceNotFound(
                f"service {name!r} is not placed on this node (check the name with "
                "`strongroom service ls`)",
                reason=errors.Reason.NOT_PLACED,
            )
        return errors.ServiceNotFound(
            f"service {name!r} has no files here, and the agent has reached no manager (start or "
            "unlock the managers; the agent's log has the reason)"
        )


def _make_passable(directory: Path) -> None:
    """Create `directory` with mode 0711, so that services can enter it but not list it."""
    if not directory.exists():
        directory.mkdir(parents=True)
        directory.chmod(0o711)


def _as_json(value: object) -> SecretBytes:
    return SecretBytes(json.dumps(value).encode())


class ServiceSockets:
    """Creates and removes each mounted service's socket and socket directory.

    A removed service's programs may still see its socket directory, so no new service must reuse
    it. The directory is deleted before the service is unmounted. Then even a crash cannot leave it
    behind.
    """

    def __init__(
        self, config: AgentConfig, api: LocalApi, handle_http: ServiceHttpHandler | None = None
    ) -> None:
        self._config = config
        self._api = api
        self._makes_directories = config.mounts is MountKind.KERNEL or config.unisolated
        self._workloads = WorkloadServer(config.run_dir, api, handle_http)
        self._open: dict[str, _Owner] = {}
        """The (name, uid, gid) of each service that has an open socket, by service id."""
        self._placed: dict[str, str] = {}
        """The name of each service that has a socket directory, by service id."""

    async def adopt(self, mounted: Mapping[str, ServiceAssignment]) -> None:
        """Take over the socket directories that the agent created before it restarted.

        `mounted` holds the services that are still mounted, by id. Their sockets are reopened. The
        directories of all other services are deleted.
        """
        self._placed = {service_id: service.name for service_id, service in mounted.items()}
        await self.leave(mounted.keys())
        await self.follow(mounted)

    async def leave(self, staying: Collection[str]) -> None:
        """Remove the socket and socket directory of each service that is leaving this node.

        `staying` holds the ids of the services that remain. Call this method before a service is
        unmounted.
        """
        await self._close([i for i in self._open if i not in staying])
        self._placed = {i: name for i, name in self._placed.items() if i in staying}
        if self._makes_directories:
            try:
                self._workloads.keep_only(set(self._placed.values()))
            except OSError as error:
                # The next service with this name gets no socket, because the removed service's
                # programs could use it.
                log.warning("workload.directory_stays", reason=str(error))

    async def follow(self, mounted: Mapping[str, ServiceAssignment]) -> None:
        """Open and close sockets so that exactly the services in `mounted` have a socket.

        The keys of `mounted` are service ids. A socket is reopened if its service's name, uid or
        gid has changed.
        """
        if not self._makes_directories and self._config.socket_root is None:
            return
        wanted = {i: (s.name, s.uid, s.gid) for i, s in mounted.items()}
        await self._close([i for i, owner in self._open.items() if wanted.get(i) != owner])
        for service_id, owner in wanted.items():
            if service_id not in self._open:
                await self._start(service_id, owner)

    async def close_all(self) -> None:
        """Close all services' sockets, but leave their directories for the agent's next start."""
        await self._workloads.close_all()

    def describe(self, name: str) -> ServiceDescription | None:
        """Return what `exec` needs to know about service `name`, or None if it has no socket."""
        if name not in {owner[0] for owner in self._open.values()}:
            return None
        return self._api.describe(name, str(self._workloads.socket_path(name)))

    async def _start(self, service_id: str, owner: _Owner) -> None:
        name, uid, gid = owner
        keep_alive = name in self._config.keep_alive
        if self._config.unisolated:
            uid, gid = os.geteuid(), os.getegid()
        try:
            if self._config.socket_root is None:
                if service_id not in self._placed:
                    self._workloads.make_directory(name)
                    self._placed[service_id] = name
                await self._workloads.open(service_id, name, uid, gid, keep_alive=keep_alive)
            else:
                # The directory is a volume that only this service's containers mount.
                directory = self._config.socket_root / name
                path = directory / "workload.sock"
                group = directory.stat().st_gid
                await self._workloads.open_at(
                    path, service_id, os.geteuid(), group, None, keep_alive=keep_alive
                )
        except (errors.ClusterError, OSError) as error:
            log.warning("workload.no_socket", service=name, reason=str(error))
            return
        self._open[service_id] = owner

    async def _close(self, services: Collection[str]) -> None:
        for service_id in services:
            await self._workloads.close(service_id)
            del self._open[service_id]
