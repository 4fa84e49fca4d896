"""Handles socket requests: services read their secrets, and root looks up services.

A program can request its secrets over a socket instead of reading the files. The socket must give
no more access than the files do. So each response is read from the service's mount, never from a
manager. A file whose lease has expired is refused even before it is wiped.

A service that requires signed images cannot use its socket, because the agent cannot verify a
client's container image.

The sockets themselves are in `agent.workload.socket`. Source:
docs/reference/formats.md#workload-socket.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from strongroom.agent.config import AgentConfig
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.session.assignments import describe_versions
from strongroom.cluster.protocol.errors import PermissionDenied, Reason, Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.vault_requests import Headers
from strongroom.cluster.protocol.wire import FileSpec

_UNREADABLE: Final = "the file cannot be read now; ask again"

MayServe = Callable[[FileSpec], bool]
"""A function that returns whether the agent may still give a file to a program.

It returns False once the file's lease has expired.
"""


@dataclass(frozen=True, slots=True)
class ServiceDescription:
    """The data that `exec` needs to run a program as a service.

    `mounted` is true if the service's files are mounted on this node.
    """

    service: str
    uid: int
    gid: int
    mount_path: str
    workload_socket: str
    mounted: bool
    hidden: tuple[str, ...] = ()
    """Directories of the agent that `exec` must hide from the service's programs."""
    logs: bool = False
    """Whether the service's most recent output is retained for `service logs`."""
    service_id: str = ""
    """The service's id. Unlike the name, the id is never reused for another service."""
    complete: bool = True
    """Whether the service has all its files, so that a program may start.

    This is False if the lease of any file has expired.
    """
    has_account: bool = False
    """Whether the service runs as an existing user account of this machine."""
    unisolated: bool = False
    """Whether each service gets a plain directory, which other services can read too.

    This is the case under `strongroom dev` if the agent cannot create mounts.
    """
    labels: tuple[str, ...] = ()
    """The service's labels, each as `KEY=VALUE`."""
    versions: dict[str, str] | None = None
    """For each file name, a version string that changes whenever the file's content does.

    `agent.programs.starts` records these strings when a program starts.
    """
    has_failed: bool = False
    """Whether a restart has failed, so that the agent needs to see any program run."""
    has_certificate: bool = False
    certificate_fault: str = ""
    """Why the service's certificate could not be renewed, or "".

    The message also says whether the renewal is overdue or the certificate has expired.
    """


@dataclass(eq=False, repr=False)
class LocalApi:
    """Serves local requests from the files that are mounted on this node now."""

    config: AgentConfig
    table: MountTable
    may_serve: MayServe
    has_policy: Callable[[str], bool] = lambda _name: False
    """A function that returns whether the named service requires signed container images.

    The result is true as soon as the agent receives the signing policy, even if the service's mount
    has not been updated yet.
    """
    has_failed: Callable[[str], bool] = lambda _service_id: False
    """A function that returns whether a service has yet to recover from a failed restart."""

    def explain_refusal(self, service: str) -> str:
        """Return why a service is forbidden to use its socket, or "" if it is allowed.

        `service` is the service's id.
        """
        mounted = self.table.get_mounted(service)
        if mounted is None or (mounted.signing is None and not self.has_policy(mounted.name)):
            return ""
        return (
            f"service {mounted.name} has a signing policy, so only containers of signed images get"
            " its files; mount a volume with driver strongroom"
        )

    def ls(self, service: str) -> Sequence[Mapping[str, object]]:
        """List the secret name, file name and version of each file of a service, given its id."""
        return [
            {"name": file.name, "target": file.target, "version": file.version}
            for file in self._mounted_files(service)
            if self.may_serve(file)
        ]

    def get(self, service: str, name: str) -> SecretBytes:
        """Return the content of one of a service's files. `service` is the service's id.

        `name` is tried first as a file name, and then as the name of a secret or config. Raises
        PermissionDenied if nothing matches, so that the service cannot learn whether the secret
        exists.
        """
        try:
            return self.table.read(service, self.find(service, name))
        except OSError:
            raise Unavailable(_UNREADABLE) from None

    def find(self, service: str, name: str) -> FileSpec:
        """Look up one of a service's files by `name`. `service` is the service's id.

        `name` is tried as a file name, then as a secret's name, and then as a config's name. Raises
        PermissionDenied if no file matches that the service may read.
        """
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
        """Return the data that `exec` needs about service `name`, or None if it is not mounted.

        `workload_socket` is the path of the service's socket, and is copied into the result. Raises
        PermissionDenied if the service has an image signing policy.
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
                    has_failed=self.has_failed(service_id),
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
            raise PermissionDenied(refusal, reason=Reason.SIGNING_POLICY)

    def _mounted_files(self, service: str) -> Sequence[FileSpec]:
        self._require_no_policy(service)
        mounted = self.table.get_mounted(service)
        return () if mounted is None else mounted.files


ServiceHttpHandler = Callable[[LocalApi, str, str, str, Headers], tuple[int, SecretBytes]]
"""A function that handles an HTTP request on a service's socket.

It takes the `LocalApi`, the service id, the method, the path and the headers. It returns the status
code and a JSON body.
"""
