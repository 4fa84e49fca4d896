"""Builds the complete set of a service's files, and writes them to its tmpfs atomically."""

from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final, NamedTuple

import msgspec

from strongroom.agent.certificates.certificates import CertificateFiles
from strongroom.agent.config import MountKind
from strongroom.agent.mounts.access import CLOSED_MODE
from strongroom.agent.mounts.mounts import DEFAULT_FILE_MODE, File, ServiceMount
from strongroom.agent.mounts.rendering import contents_of, texts_of
from strongroom.cluster.protocol.errors import MountRefused, StorageFull
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.protocol.wire import (
    CERTIFICATE_TARGETS,
    KEY_TARGET,
    ServiceAssignment,
    VersionKey,
)

SIGNED_MARK: Final = b"\xc1"
"""The prefix that agents up to 0.9.0 put before the `..manifest` of a service with signed images.

It is not valid msgpack. An agent that did not skip it would wipe the mounts that it takes over.
"""
_AGENT_ONLY: Final = 0o400


class FileSet(NamedTuple):
    """All files to write to a service's tmpfs: secrets, templates, certificate and manifest."""

    files: list[File]
    manifest: bytes
    carried: Collection[str] = ()
    """The names of existing files in the tmpfs that the update keeps unchanged."""
    directory_mode: int = CLOSED_MODE

    @property
    def sizes(self) -> list[int]:
        """The size of each file, and of the manifest."""
        return [*(len(file.value) for file in self.files), len(self.manifest)]


def read_manifest(mount: ServiceMount) -> ServiceAssignment | None:
    """Return the service assignment in the mount's `..manifest`, or None if missing or invalid."""
    return decode_manifest(mount.manifest())


def decode_manifest(manifest: bytes | None) -> ServiceAssignment | None:
    """Decode the content of a `..manifest` file. Returns None if it is empty or invalid."""
    if not manifest:
        return None
    try:
        return msgspec.msgpack.decode(manifest.removeprefix(SIGNED_MARK), type=ServiceAssignment)
    except UNDECODABLE:
        return None


def encode_manifest(service: ServiceAssignment) -> bytes:
    """Serialise `service` as the content of the `..manifest` file in the service's tmpfs."""
    return msgspec.msgpack.encode(service)


def check_certificate(
    mount: ServiceMount, service: ServiceAssignment, certificate: CertificateFiles
) -> None:
    """Raise MountRefused if `service` needs a certificate, but none is available.

    The certificate may be passed in `certificate`, or already be in `mount`.
    """
    if (
        service.certificate
        and not certificate
        and not set(CERTIFICATE_TARGETS) <= set(mount.held())
    ):
        raise MountRefused("the service's certificate is missing; the agent requests it again")


@contextmanager
def build_set(
    mount: ServiceMount,
    service: ServiceAssignment,
    values: Mapping[VersionKey, SecretBytes],
    certificate: CertificateFiles,
) -> Iterator[FileSet]:
    """Prepare all of a service's files in memory, for use in a `with` block.

    `values` has the decrypted secrets. `certificate` has the new certificate files, if there are
    any. Rendered templates are wiped from memory when the block ends.

    Raises MountRefused if a template cannot be rendered, and StorageFull as soon as the files
    exceed the size of `mount`.
    """
    files = _list_certificate_files(mount, service, certificate)
    size = 0
    with ExitStack() as rendered:
        for file in service.files:
            content = rendered.enter_context(contents_of((file,), values, service.name))[
                file.target
            ]
            size += len(content)
            mount.check_fits(size)
            files.append(File(file.target, content, file.uid, file.gid, file.mode))
        texts = texts_of(service.files, values)
        manifest = encode_manifest(msgspec.structs.replace(service, templates=texts))
        if service.signing is not None:
            # Only the copies in checked volumes are for programs.
            files = [File(file.target, file.value, mode=_AGENT_ONLY) for file in files]
        carried = CERTIFICATE_TARGETS if service.certificate and not certificate else ()
        yield FileSet(files, manifest, carried)


def write_set(mount: ServiceMount, file_set: FileSet, *, complete: bool) -> None:
    """Atomically replace the files in `mount` with `file_set`.

    Pass `complete=False` if some of the service's files are missing from the set, so that no
    program starts. Errors from `ServiceMount.publish` are propagated.
    """
    publish = partial(
        mount.publish,
        file_set.files,
        file_set.manifest,
        file_set.directory_mode,
        link_unchanged=True,
        carried=file_set.carried,
        complete=complete,
    )
    try:
        publish()
    except StorageFull:
        # Superseded generations stay for slow readers only while there is space for new files.
        mount.drop_superseded()
        publish()


def replace_certificate(
    mount: ServiceMount, service: ServiceAssignment, certificate: CertificateFiles
) -> None:
    """Replace the certificate files in a service's tmpfs, leaving its other files unchanged.

    On failure, the old certificate stays in place.
    """
    files = _list_certificate_files(mount, service, certificate)
    file_set = FileSet(files, mount.manifest() or b"", [file.target for file in service.files])
    write_set(mount, file_set, complete=mount.is_complete)


def _list_certificate_files(
    mount: ServiceMount, service: ServiceAssignment, certificate: CertificateFiles
) -> list[File]:
    return [
        File(
            target,
            content,
            mode=_AGENT_ONLY if service.signing else _certificate_mode(mount, target),
        )
        for target, content in certificate.items()
    ]


def _certificate_mode(mount: ServiceMount, target: str) -> int:
    """Return the permission bits for the certificate or private key file named `target`.

    The private key normally gets 0400, because PostgreSQL refuses a group-readable key file. That
    is impossible if Docker mounted the tmpfs. The agent then owns the files, and the service can
    read them only through its group.
    """
    is_own_key = target == KEY_TARGET and mount.kind is MountKind.KERNEL
    return 0o400 if is_own_key else DEFAULT_FILE_MODE
