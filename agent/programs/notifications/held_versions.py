"""Finds the replaced versions that running programs still have, so that no hook revokes them.

A program with its secrets in variables keeps them through any number of rotations. Only the
versions that it started with must stay valid, and not those in between. Its start record identifies
files, not versions, so the agent remembers which versions each of those files contained. Source:
docs/design/rotation.md#holders-of-an-old-version.
"""

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from strongroom.agent.host.state_files import load_state, save_state
from strongroom.agent.programs.starts import ENDED, Start
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.holders import UNKNOWN_VERSION

Sources = dict[str, tuple[wire.VersionKey, ...]]
"""The secret versions that each of a service's files contains, by file name."""
Held = tuple[str, wire.VersionKey]
"""The name of a program or container, and a replaced version that it has."""


def list_sources(service: wire.ServiceAssignment) -> Sources:
    """Return the secret versions in each file of `service`, also those in its templates."""
    return {file.target: _list_versions(file) for file in service.files}


def list_replaced(
    then: Iterable[wire.VersionKey] | None, now: Iterable[wire.VersionKey]
) -> set[wire.VersionKey]:
    """Return the versions that a file no longer contains. `then` is None if it is not known."""
    if then is None:
        return {wire.VersionKey(key.secret_id, UNKNOWN_VERSION) for key in now}
    return set(then).difference(now)


class HeldVersions:
    """Remembers the versions in the files that programs under `exec` started with."""

    def __init__(self, run_dir: Path) -> None:
        self._file = run_dir / "held-versions.json"
        self._by_stamp = load_state(self._file, Sources) or {}
        self._saved = dict(self._by_stamp)

    def list_held(
        self, service: wire.ServiceAssignment, starts: Iterable[Start], stamps: Mapping[str, str]
    ) -> Iterator[Held]:
        """Yield what the programs in `starts` have, and the files with `stamps` have replaced."""
        sources = list_sources(service)
        for start in starts:
            if start.state == "plain" or start.state in ENDED:
                continue
            for target in start.stamps.keys() & sources.keys():
                key = _get_key(start, target)
                if start.stamps[target] == stamps.get(target):
                    self._by_stamp[key] = sources[target]
                for version in list_replaced(self._by_stamp.get(key), sources[target]):
                    yield start.program, version

    def keep_only(self, starts: Iterable[Start]) -> None:
        """Forget the files that none of `starts` names, and save the rest for the next agent."""
        used = {_get_key(start, target) for start in starts for target in start.stamps}
        self._by_stamp = {key: self._by_stamp[key] for key in self._by_stamp.keys() & used}
        if self._by_stamp != self._saved:
            save_state(self._file, self._by_stamp)
            self._saved = dict(self._by_stamp)


def _list_versions(file: wire.FileSpec) -> tuple[wire.VersionKey, ...]:
    parts: tuple[wire.FileSpec | wire.Inserted, ...] = (file, *(file.template or ()))
    return tuple(wire.VersionKey(part.secret_id, part.version) for part in parts if not part.config)


def _get_key(start: Start, target: str) -> str:
    return f"{start.service_id}/{target}/{start.stamps[target]}"
