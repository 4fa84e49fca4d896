"""Provides plaintext secret values while a service's files are written, and then wipes them."""

import errno
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager

from strongroom.agent.mounts import file_sets
from strongroom.agent.mounts.mounts import ServiceMount
from strongroom.agent.session import assignments
from strongroom.cluster.pki.node_envelope import OpenValue, SealedValue
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import MountRefused, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def read_value(mount: ServiceMount, file: wire.FileSpec) -> SecretBytes:
    """Read a secret's or config's original value back from a service's tmpfs.

    For a template, the result is the unrendered source text. Raises OSError if the value is
    missing.
    """
    if file.template is None:
        return mount.read(file.target)
    manifest = file_sets.read_manifest(mount)
    texts = manifest.templates if manifest is not None else ()
    for template in texts:
        if template.target == file.target:
            return SecretBytes(template.text)
    raise FileNotFoundError(errno.ENOENT, "the mount has no text of this template")


class AvailableValues:
    """Provides the plaintext secret values that one update of the services' files needs.

    There are three sources:

    - `sealed` holds encrypted values from a manager, which `open_value` decrypts.
    - `read_mounted` reads a value back from a service's tmpfs.
    - `resting` holds values that were read in advance from files that are about to be removed.

    Values from the first two sources are wiped as soon as a service's files are written (ADR 0012).
    The caller must wipe the values in `resting`.
    """

    def __init__(
        self,
        sealed: Mapping[wire.VersionKey, SealedValue],
        open_value: OpenValue,
        resting: Mapping[wire.VersionKey, SecretBytes],
        read_mounted: Callable[[wire.VersionKey], SecretBytes | None] = lambda _key: None,
    ) -> None:
        self._read_mounted = read_mounted
        self._sealed = sealed
        self._open_value = open_value
        self._resting = resting
        self._unopened: set[wire.VersionKey] = set()

    @property
    def unopened(self) -> tuple[wire.VersionKey, ...]:
        """The secret versions whose value, as received from the manager, could not be decrypted."""
        return tuple(self._unopened)

    @contextmanager
    def of(self, files: Iterable[wire.FileSpec]) -> Iterator[Mapping[wire.VersionKey, SecretBytes]]:
        """Yield the plaintext values of `files`, keyed by secret version.

        Values that this call decrypts or reads are wiped when the `with` block ends. Raises
        MountRefused, with the secret's name, if a value is missing or cannot be decrypted.
        """
        values: dict[wire.VersionKey, SecretBytes] = {}
        opened: list[SecretBytes] = []
        try:
            for file in files:
                key = assignments.version_key(file)
                if key in values:
                    continue
                if key in self._resting:
                    values[key] = self._resting[key]
                    continue
                values[key] = self._open_or_read(key, file.name)
                opened.append(values[key])
            yield values
        finally:
            for value in opened:
                value.wipe()

    def _open_or_read(self, key: wire.VersionKey, name: str) -> SecretBytes:
        if key not in self._sealed:
            if (mounted := self._read_mounted(key)) is not None:
                return mounted
            raise MountRefused(
                f"the value of {name} has not arrived yet; the agent requests it again"
            )
        try:
            return self._open_value(self._sealed[key])
        except OpenFailed:
            self._unopened.add(key)
            raise MountRefused(
                f"the value of {name} was not sealed for this node; the agent requests it again"
            ) from None
