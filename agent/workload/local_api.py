"""Handles local requests: a service gets its own secrets, and root a description of a service.

Besides reading its files, a program can ask the agent for them over a socket. That must give it
nothing that its mount would not. So every response is read from the service's mount at that moment,
and no request reaches a manager. A file whose lease has ended is refused even before it is wiped,
and a service under a signing policy gets nothing, because a caller shows no image.

`agent.workload.socket` has the sockets, and passes the id of the service that a socket belongs to.
Source: docs/reference/formats.md#workload-socket.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from strongroom.agent.config import AgentConfig
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.session.assignments import describe_versions
from strongroom.cluster.protocol.errors import PermissionDenied, Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import FileSpec

_UNREADABLE: Final = "the file cannot be read now; ask again"

MayServe = Callable[[FileSpec], bool]
"""Returns whether a service may get a file now, according to its lease."""


@dataclass(frozen=True, slots=True)
class ServiceDescription:
    """The data that `exec` needs about a service. `mounted`: its files are in place."""

    service: str
    uid: int
    gid: int
    mount_path: str
    workload_socket: str
    mounted: bool
    hidden: tuple[str, ...] = ()
    """More directories that the service must not see."""
    logs: bool = False
    """Whether the last lines of its output are stored for `service logs`."""
    service_id: str = ""
    """The service's id, which distinguishes it from earlier and later ones of that name."""
    complete: bool = True
    """Whether a program may start: no file is left out because its lease has ended."""
    has_account: bool = False
    """Whether its uid is that of an account of this machine."""
    unisolated: bool = False
    """Whether this is a node of `strongroom dev` that may not mount."""
    labels: tuple[str, ...] = ()
    """The service's labels, each as `KEY=VALUE`."""
    versions: dict[str, str] | None = None
    """By target: a text that changes with the file's content, for `agent.programs.starts`."""
    has_certificate: bool = False
    certificate_fault: str = ""
    """Why its certificate is not renewed, and whether that is overdue or has expired."""


@dataclass(eq=False, repr=False)
class LocalApi:
    """Serves local requests from the files that are mounted on this node now."""

    config: AgentConfig
    table: MountTable
    may_serve: MayServe
    has_policy: Callable[[str], bool] = lambda _name: False
    """Whether a service has a signing policy that its mount may not show yet."""

    def explain_refusal(self, service: str) -> str:
        """Return why a service gets nothing here, or "". `service`: its id."""
        mounted = self.table.get_mounted(service)
        if mounted is None or (mounted.signing is None and not self.has_policy(mounted.name)):
            return ""
        return (
            f"service {mounted.name} has a signing policy, so only containers of signed images get"
            " its files; mount a volume with driver strongroom"
        )

    def ls(self, service: str) -> Sequence[Mapping[str, object]]:
        """Return a row for each file of the service. `service`: its id."""
        return [
            {"name": file.name, "target": file.target, "version": file.version}
            for file in self._mounted_files(service)
            if self.may_serve(file)
        ]

    def get(self, service: str, name: str) -> SecretBytes:
        """Return the value with this target, or else of the secret or config with this name.

        Raises PermissionDenied if the service has no such file, so that it cannot find out whether
        the secret exists. `service`: its id.
        """
        try:
            return self.table.read(service, self.find(service, name))
        except OSError:
            raise Unavailable(_UNREADABLE) from None

    def find(self, service: str, name: str) -> FileSpec:
        """Return the file whose value `get` returns. Raises PermissionDenied as `get` does."""
        files = self._mounted_files(service)
        for file in files:
            if file.target == name and self.may_serve(file):
                return file
        # A secret comes before a config of the same name.
        for file in sorted((file for file in files if file.name == name), key=lambda f: f.config):
            if self.may_serve(file):
                return file
        raise PermissionDenied

    def written_at(self, service: str, file: FileSpec) -> datetime:
        """Return when a file was written on this node. Raises Unavailable."""
        try:
            modified_s = self.table.mount_of(service).modified_s(file.target)
        except OSError:
            raise Unavailable(_UNREADABLE) from None
        return datetime.fromtimestamp(modified_s, UTC)

    def describe(self, name: str, workload_socket: str) -> ServiceDescription | None:
        """Return the data that `exec` needs about the service with this name, or None.

        Raises PermissionDenied under a signing policy.
        """
        for service_id, service in self.table.mounted.items():
            if service.name == name:
                self._require_no_policy(service_id)
                return ServiceDescription(
                    service=name,
                    uid=service.uid,
                    gid=service.gid,
                    mount_path=str(self.table.path_of(service_id)),
                    workload_socket=workload_socket,
                    mounted=True,
                    hidden=(str(self.config.data_dir), str(self.config.mount_root)),
                    logs=service.logs,
                    has_account=bool(service.account),
                    has_certificate=service.certificate,
                    service_id=service_id,
                    complete=self.table.mount_of(service_id).is_complete
                    and all(map(self.may_serve, service.files)),
                    unisolated=self.config.unisolated,
                    labels=service.labels,
                    versions=describe_versions(service),
                    certificate_fault=self.table.certificate_faults.get(service_id, ""),
                )
        return None

    def _require_no_policy(self, service: str) -> None:
        if refusal := self.explain_refusal(service):
            raise PermissionDenied(refusal)

    def _mounted_files(self, service: str) -> Sequence[FileSpec]:
        self._require_no_policy(service)
        mounted = self.table.get_mounted(service)
        return () if mounted is None else mounted.files


ServiceHttpHandler = Callable[[LocalApi, str, str, str], tuple[int, SecretBytes]]
"""Takes the files, a service's id, an HTTP method and a target; returns a status and JSON."""
