"""Remembers that a restarted program has failed with its files, until a program runs with them.

The failure is otherwise known only while its `exec` lives. After a restart of the unit or a reboot,
a hook would revoke the password that is the way back. Source: docs/design/internals.md#restarts.
"""

import hashlib
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NamedTuple

from strongroom.agent.programs.restart import PROOF_S
from strongroom.agent.session.assignments import describe_versions
from strongroom.agent.state_files import load_state, save_state
from strongroom.cluster.protocol.wire import ServiceAssignment


class _Running(NamedTuple):
    """The programs and containers of a service, and since when they are the same."""

    programs: frozenset[str]
    since_s: float


class FailedRestarts:
    """The services whose files no program has been seen to run with since one failed."""

    def __init__(self, file: Path, now_s: Callable[[], float]) -> None:
        self._file = file
        self._now_s = now_s
        self._failed = load_state(file, dict[str, str]) or {}
        """By service id: a digest of the numbers of the versions, never of a value."""
        self._running: dict[str, _Running] = {}

    @property
    def service_ids(self) -> set[str]:
        """The services that have failed; `follow` says whether that still counts."""
        return set(self._failed)

    def add(self, service: ServiceAssignment, mounted: Collection[str]) -> None:
        """Note a failure with the present files, and forget services that are not `mounted`."""
        if self._failed.get(service.service_id) != (versions := _identify_versions(service)):
            self._failed = {i: old for i, old in self._failed.items() if i in mounted}
            self._failed[service.service_id] = versions
            self._running.pop(service.service_id, None)
            save_state(self._file, self._failed)

    def follow(self, service: ServiceAssignment, programs: frozenset[str], *, fails: bool) -> bool:
        """Return whether a failed service has yet to run. `fails`: its failure is still visible.

        A program that its unit starts again and again never stays the same for `PROOF_S`.
        """
        service_id, now_s = service.service_id, self._now_s()
        running = self._running.get(service_id)
        if running is None or running.programs != programs:
            running = self._running[service_id] = _Running(programs, now_s)
        has_run = bool(programs) and now_s - running.since_s >= PROOF_S and not fails
        if has_run or self._failed[service_id] != _identify_versions(service):
            del self._failed[service_id], self._running[service_id]
            save_state(self._file, self._failed)
        return service_id in self._failed


def _identify_versions(service: ServiceAssignment) -> str:
    return hashlib.sha256(repr(sorted(describe_versions(service).items())).encode()).hexdigest()
