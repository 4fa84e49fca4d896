"""Remembers which versions a container started with, if it needs a restart to get new ones.

That is a container behind the wrapper of `compose adopt`, or one whose volume has
`on-change-restart`. The managers revoke none of those versions while the container runs. Source:
docs/design/rotation.md#holders-of-an-old-version.
"""

from collections.abc import Callable, Collection, Iterator
from pathlib import Path

import msgspec

from strongroom.agent.features.volume_plugin.engine import SHORT_ID
from strongroom.agent.features.volume_plugin.running import Run
from strongroom.agent.host.state_files import load_state, save_state
from strongroom.agent.programs.notifications.held_versions import Held, Sources, list_replaced


class _OldRun(msgspec.Struct, frozen=True):
    run: Run
    sources: Sources | None
    """What the volume held when the container started, or None if the agent did not see that."""


class _Volume(msgspec.Struct, frozen=True):
    service_id: str
    sources: Sources
    runs: tuple[_OldRun, ...] = ()


class OldRuns:
    """The containers that have been running since before a change of their volume's secrets."""

    def __init__(self, run_dir: Path, find_runs: Callable[[str], set[Run]]) -> None:
        """Load the state from `run_dir`. `find_runs` returns a volume's running containers."""
        self._find_runs = find_runs
        self._file = run_dir / "volume-versions.json"
        self._volumes = load_state(self._file, dict[str, _Volume]) or {}

    def follow(self, name: str, service_id: str, sources: Sources, *, has_changed: bool) -> None:
        """Record that volume `name` holds `sources`, and what its containers got before.

        `has_changed` says that its files were just replaced. This matters only if the volume is
        seen for the first time.
        """
        before = self._volumes.get(name)
        if before is not None and (before.service_id, before.sources) == (service_id, sources):
            return
        earlier = {old.run: old for old in before.runs} if before else {}
        runs = sorted(self._find_runs(name)) if before or has_changed else []
        old_runs = tuple(
            earlier.get(run) or _OldRun(run, before.sources if before else None) for run in runs
        )
        self._save({**self._volumes, name: _Volume(service_id, sources, old_runs)})

    def drop_ended(self, known: Collection[str]) -> None:
        """Forget the containers that have stopped, and the volumes that are not `known`."""
        volumes = {name: volume for name, volume in self._volumes.items() if name in known}
        for name, volume in volumes.items():
            running = self._find_runs(name) if volume.runs else set()
            runs = tuple(old for old in volume.runs if old.run in running)
            volumes[name] = msgspec.structs.replace(volume, runs=runs)
        self._save(volumes)

    def list_held(self) -> Iterator[tuple[str, Held]]:
        """Yield a service's id for each replaced version that one of its containers has."""
        for volume in self._volumes.values():
            for old in volume.runs:
                container = f"container {old.run[0][:SHORT_ID]}"
                for target, now in volume.sources.items():
                    then = None if old.sources is None else old.sources.get(target, ())
                    for version in list_replaced(then, now):
                        yield volume.service_id, (container, version)

    def _save(self, volumes: dict[str, _Volume]) -> None:
        if volumes != self._volumes:
            self._volumes = volumes
            save_state(self._file, volumes)
