"""Remembers, on disk, which services crashed when they were restarted with new secrets.

After such a crash, the old password must stay valid for a rollback. So the record must survive even
a reboot. Otherwise the rotation would look successful, and a hook would revoke the old password.

The record is cleared when the service recovers (see `FailedRestarts.follow`). Source:
docs/design/internals.md#restarts.
"""

import hashlib
import math
from collections import defaultdict
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path

from strongroom.agent.host.state_files import load_state, save_state
from strongroom.agent.programs.restart import PROBATION_S, PROOF_S
from strongroom.agent.session.assignments import describe_versions
from strongroom.cluster.protocol.notices import RESTART_FAILED, UNPROVEN
from strongroom.cluster.protocol.wire import ServiceAssignment


@dataclass(slots=True)
class _Seen:
    """The observations that show whether a service has recovered from a failed restart.

    All times are CLOCK_BOOTTIME seconds.
    """

    programs: frozenset[str] = frozenset()
    """The names of the service's running programs and containers."""
    same_since_s: float = math.inf
    crashed_s: float = -math.inf
    replaced_s: float = math.inf
    """When the service's secrets changed again after the crash. Infinite if they have not."""


class FailedRestarts:
    """Tracks the services whose restart has failed, until one of their programs runs again."""

    def __init__(self, file: Path, now_s: Callable[[], float]) -> None:
        self._file = file
        self._now_s = now_s
        self._failed = load_state(file, dict[str, str]) or {}
        """Maps each failed service's id to a hash of the secret versions with which it failed.

        A different hash means that the service has received new versions. Only the versions'
        identifiers are hashed, never their values.
        """
        self._seen: defaultdict[str, _Seen] = defaultdict(_Seen)

    @property
    def service_ids(self) -> set[str]:
        """The ids of the services whose restart failed. Some may have recovered since."""
        return set(self._failed)

    def add(self, service: ServiceAssignment, mounted: Collection[str]) -> None:
        """Record that `service` failed to restart with its current secret versions.

        Also drops the records of services whose ids are not in `mounted`.
        """
        if self._failed.get(service.service_id) != (versions := _identify_versions(service)):
            self._failed = {i: old for i, old in self._failed.items() if i in mounted}
            self._failed[service.service_id] = versions
            self._seen.pop(service.service_id, None)
            save_state(self._file, self._failed)

    def add_crash(self, service: ServiceAssignment, mounted: Collection[str]) -> None:
        """Record another crash of a service that is already marked as failed.

        Does nothing if `service` is not marked. `mounted` is passed on to `add`, and has the ids of
        all services on this node.
        """
        if service.service_id in self._failed:
            self.add(service, mounted)
            self._seen[service.service_id] = _Seen(crashed_s=self._now_s())

    def follow(self, service: ServiceAssignment, programs: frozenset[str], *, fails: bool) -> str:
        """Check whether a service has recovered from a failed restart.

        `programs` names the service's running programs and containers. `fails` is True if any of
        them is still marked as failed. Returns a status message for the managers, or "" after
        recovery.

        The service has recovered in either of these cases:

        - Its programs have run without interruption for `PROOF_S` seconds.
        - It got new secrets, and then did not crash for `PROBATION_S` seconds. That is enough time
          for systemd to start the program again.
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
        stays_down = math.isfinite(seen.crashed_s) and not programs
        still_fails = stays_down or now_s - seen.crashed_s < PROBATION_S
        return RESTART_FAILED if still_fails and not is_replaced else UNPROVEN


def _identify_versions(service: ServiceAssignment) -> str:
    return hashlib.sha256(repr(sorted(describe_versions(service).items())).encode()).hexdigest()
