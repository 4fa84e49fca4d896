"""Remembers that a restarted program has failed, until a program of its service runs.

The failure is otherwise known only while its `exec` lives. After a restart of the unit or a reboot,
a hook would revoke the password that is the way back. Source: docs/design/internals.md#restarts.
"""

import hashlib
import math
from collections import defaultdict
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path

from strongroom.agent.programs.restart import PROBATION_S, PROOF_S
from strongroom.agent.session.assignments import describe_versions
from strongroom.agent.state_files import load_state, save_state
from strongroom.cluster.protocol.notices import RESTART_FAILED, UNPROVEN
from strongroom.cluster.protocol.wire import ServiceAssignment


@dataclass(slots=True)
class _Seen:
    """What this process has seen of a failed service; times are those of `now_s`."""

    programs: frozenset[str] = frozenset()
    """The names of the service's running programs and containers."""
    same_since_s: float = math.inf
    crashed_s: float = -math.inf
    replaced_s: float = math.inf
    """When the versions with which the service failed were replaced."""


class FailedRestarts:
    """Tracks the services whose restart has failed, until one of their programs runs again."""

    def __init__(self, file: Path, now_s: Callable[[], float]) -> None:
        self._file = file
        self._now_s = now_s
        self._failed = load_state(file, dict[str, str]) or {}
        """By service id: a digest of the numbers of the versions, never of a value."""
        self._seen: defaultdict[str, _Seen] = defaultdict(_Seen)

    @property
    def service_ids(self) -> set[str]:
        """The services that have failed; `follow` says whether that still counts."""
        return set(self._failed)

    def add(self, service: ServiceAssignment, mounted: Collection[str]) -> None:
        """Note a failure with the present files, and forget services that are not `mounted`."""
        if self._failed.get(service.service_id) != (versions := _identify_versions(service)):
            self._failed = {i: old for i, old in self._failed.items() if i in mounted}
            self._failed[service.service_id] = versions
            self._seen.pop(service.service_id, None)
            save_state(self._file, self._failed)

    def add_crash(self, service: ServiceAssignment, mounted: Collection[str]) -> None:
        """Record that a program's first start has failed, if its service had failed before."""
        if service.service_id in self._failed:
            self.add(service, mounted)
            self._seen[service.service_id] = _Seen(crashed_s=self._now_s())

    def follow(self, service: ServiceAssignment, programs: frozenset[str], *, fails: bool) -> str:
        """Update a failed service's state, and return its notice for the managers.

        `fails`: whether an `exec` or a container still shows the failure.

        A program that its unit starts again and again never stays the same for `PROOF_S`. The unit
        has `PROBATION_S` to start it with other versions, so that the next rotation is judged too.
        """
        service_id, now_s = service.service_id, self._now_s()
        seen = self._seen[service_id]
        if seen.programs != programs:
            seen.programs, seen.same_since_s = programs, now_s if programs else math.inf
        is_replaced = self._failed[service_id] != _identify_versions(service)
        seen.replaced_s = min(seen.replaced_s, now_s) if is_replaced else math.inf
        has_run = now_s - seen.same_since_s >= PROOF_S and not fails
        if has_run or now_s - seen.replaced_s >= PROBATION_S:
            del self._failed[service_id], self._seen[service_id]
            save_state(self._file, self._failed)
            return ""
        still_crashes = now_s - seen.crashed_s < PROBATION_S and not is_replaced
        return RESTART_FAILED if still_crashes else UNPROVEN


def _identify_versions(service: ServiceAssignment) -> str:
    return hashlib.sha256(repr(sorted(describe_versions(service).items())).encode()).hexdigest()
