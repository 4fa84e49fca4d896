"""Builds the complete set of a service's files, and replaces the set in its mount."""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Final, NamedTuple

import msgspec

from strongroom.agent.certificates.certificates import CertificateFiles
from strongroom.agent.config import MountKind
from strongroom.agent.mounts.mounts import DEFAULT_FILE_MODE, File, ServiceMount
from strongroom.agent.mounts.rendering import contents_of, texts_of
from strongroom.cluster.protocol.errors import MountRefused, StorageFull
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import KEY_TARGET, ServiceAssignment, VersionKey

SIGNED_MARK: Final = b"\xc1"
"""Precedes the manifest of a service with a signing policy. It is no valid msgpack, so an earlier
release, which would ignore the policy, wipes the mount instead of adopting it."""
_AGENT_ONLY: Final = 0o400


class FileSet(NamedTuple):
    """A service's secrets, rendered templates and certificate, and its manifest."""

    files: list[File]
    manifest: bytes

    @property
    def sizes(self) -> list[int]:
        """The size of each file, and of the manifest."""
        return [*(len(file.value) for file in self.files), len(self.manifest)]


def check_certificate(service: ServiceAssignment, certificate: CertificateFiles) -> None:
    """Raise MountRefused if a service needs a certificate and has none."""
    if service.certificate and not certificate:
        raise MountRefused("the service's certificate is missing; the agent requests it again")


@contextmanager
def build_set(
    mount: ServiceMount,
    service: ServiceAssignment,
    values: Mapping[VersionKey, SecretBytes],
    certificate: CertificateFiles,
) -> Iterator[FileSet]:
    """Yield a service's files; what was rendered is wiped at the end of the block.

    Raises MountRefused if a template cannot be rendered, and StorageFull as soon as the files are
    larger than the mount.
    """
    files = [
        File(target, content, mode=_certificate_mode(mount, target))
        for target, content in certificate.items()
    ]
    size = 0
    with ExitStack() as rendered:
        for file in service.files:
            content = rendered.enter_context(contents_of((file,), values))[file.target]
            size += len(content)
            mount.check_fits(size)
            files.append(File(file.target, content, file.uid, file.gid, file.mode))
        texts = texts_of(service.files, values)
        manifest = msgspec.msgpack.encode(msgspec.structs.replace(service, templates=texts))
        if service.signing is not None:
            # Only the copies in checked volumes are for programs.
            files = [File(file.target, file.value, mode=_AGENT_ONLY) for file in files]
            manifest = SIGNED_MARK + manifest
        yield FileSet(files, manifest)


def write_set(mount: ServiceMount, file_set: FileSet, *, complete: bool) -> None:
    """Replace a mount's files atomically. Raises what `ServiceMount.publish` raises."""
    try:
        mount.publish(file_set.files, file_set.manifest, link_unchanged=True, complete=complete)
    except StorageFull:
        # Superseded generations stay for slow readers only while there is space for new files.
        mount.drop_superseded()
        mount.publish(file_set.files, file_set.manifest, link_unchanged=True, complete=complete)


def publish_set(
    mount: ServiceMount,
    service: ServiceAssignment,
    values: Mapping[VersionKey, SecretBytes],
    certificate: CertificateFiles,
    *,
    complete: bool,
) -> None:
    """Build and write a service's files. After any failure the old files stay."""
    check_certificate(service, certificate)
    with build_set(mount, service, values, certificate) as file_set:
        write_set(mount, file_set, complete=complete)


def _certificate_mode(mount: ServiceMount, target: str) -> int:
    """Return a mode that PostgreSQL accepts: it refuses a key that its group can read.

    On a given volume the agent owns the files, and the service reads them as their group.
    """
    is_own_key = target == KEY_TARGET and mount.kind is MountKind.KERNEL
    return 0o400 if is_own_key else DEFAULT_FILE_MODE
