"""The values for a change of the mounts: decrypted, or read back from a mount, and then wiped."""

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
    """Return a file's value as a manager sent it: for a template its text, not what was rendered.

    Raises OSError if it is missing.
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
    """Provides the values for one change of the mounts, from a manager or from a mount.

    `sealed`: those that a manager sent, which `open_value` decrypts. `read_mounted`: reads one from
    a mount. Either kind is in plaintext only while its service's files are written, and is wiped
    afterwards (ADR 0012). `resting`: values that were read ahead, from mounts that are about to
    lose them; the caller wipes these.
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
        """The versions whose sealed value could not be decrypted."""
        return tuple(self._unopened)

    @contextmanager
    def of(self, files: Iterable[wire.FileSpec]) -> Iterator[Mapping[wire.VersionKey, SecretBytes]]:
        """Yield the values of `files`; those opened here are wiped at the end of the block.

        Raises MountRefused, which names the secret, if a value is missing or does not open.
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
