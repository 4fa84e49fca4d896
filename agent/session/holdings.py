"""Tracks a node's assignments, the secret values it has received, and its highest revision.

This module ensures that a node never returns to an older revision. A received value is *staged*: it
waits in memory, still encrypted, until it is written to a mount. The methods `stage`, `work` and
`record_results` take a value through these steps.

A *suspended* service keeps its files and reports an error. The agent neither updates the service
nor requests values for it. A service is suspended in three cases:

- A manager sent an error instead of the service's files.
- An update failed, and cannot succeed until the assignment changes or space is freed.
- The service's values were discarded to save memory, and have not been requested again.

This module must not decrypt a value or do any IO. `agent.session.session` explains the design.
Source: ADR 0006.
"""

import math
from collections.abc import Callable, Collection, Iterable, Mapping
from collections.abc import Set as AbstractSet
from enum import Enum, auto
from itertools import islice

import msgspec

from strongroom.agent.session.assignments import share_inserts, version_key
from strongroom.agent.session.detached import select_remaining
from strongroom.agent.session.effects import Apply
from strongroom.agent.session.lapsed import LapsedFiles, as_lapsed
from strongroom.agent.session.retained import (
    list_files,
    with_former_task_files,
    with_retained_files,
)
from strongroom.agent.session.staging import StagedValues
from strongroom.cluster.pki.node_envelope import SealedValue
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import Incarnation, is_id

Covers = Callable[[wire.FileSpec], bool]
"""A predicate that is true if a file has no lease, or if its lease has not expired."""


class Verdict(Enum):
    """How a received revision compares with the highest revision that the node has accepted."""

    CURRENT = auto()
    OLDER = auto()
    FOREIGN = auto()
    """The revision belongs to another history of the store, such as the one before a restore.

    Each restore starts a new history (incarnation), with a higher counter and a new id. The node
    accepts the history that it knows, and any with a higher counter. All others are foreign.
    """


class AssignmentState:
    """Tracks a node's assigned services, mounted versions, and values waiting to be mounted."""

    def __init__(
        self,
        highest: wire.RevisionPair | None,
        mounted: Iterable[wire.ServiceAssignment],
        staged_bytes: int = 0,
        size_bytes: int = 0,
    ) -> None:
        """Start with the services that are already `mounted`.

        `staged_bytes` limits the total size of the values waiting to be mounted. `size_bytes`
        limits the size of one service's files. For both, 0 means no limit.
        """
        self.highest = highest
        """The highest store revision that this node has ever accepted from a manager."""
        self.desired: Mapping[str, wire.ServiceAssignment] = {s.service_id: s for s in mounted}
        self._mounted = {i: service.versions for i, service in self.desired.items()}
        self._in_place = dict(self.desired)
        """The last successfully applied assignment of each service, by service id.

        Secrets that have since been removed from the service are omitted.
        """
        self._outdated: tuple[wire.ServiceAssignment, ...] = ()
        """The old assignments that are still mounted, because their update has not succeeded yet.

        The agent needs them to renew the old files' leases in time. Only assignments with leases
        are listed.
        """
        self.unreadable: frozenset[wire.VersionKey] = frozenset()
        """The secret versions that a manager must resend, because their files cannot be read."""
        self._leased = _with_leases(self.desired.values())
        self._staged = StagedValues(staged_bytes)
        self._service_bytes = min(filter(None, (staged_bytes, size_bytes)), default=math.inf)
        self._failed: dict[str, tuple[wire.ServiceAssignment, str]] = {}
        """The assignment and error message of each persistently failing service, by its id."""
        self._retries: dict[str, int] = {}
        """For each service id, how often its values were discarded and then requested again.

        The agent discards values when it is short of memory. Services with fewer retries go first.
        """
        self._request_ids: tuple[str, ...] = ()
        """The ids of the API requests whose changes have not reached the mounts yet."""

    def judge(self, revision: wire.RevisionPair) -> Verdict:
        """Compare `revision` with the highest revision that this node has accepted.

        An equal revision counts as CURRENT, because it has the same assignments.
        """
        if self.highest is None:
            return Verdict.CURRENT
        new, seen = _incarnation(revision), _incarnation(self.highest)
        if not new.supersedes(seen):
            return Verdict.FOREIGN
        if new == seen and revision.number < self.highest.number:
            return Verdict.OLDER
        return Verdict.CURRENT

    def stage(self, values: Mapping[wire.VersionKey, SealedValue]) -> None:
        """Keep sealed values until the manifest that needs them is applied."""
        self._staged.add(values)
        if self._staged.dropped:
            # A manager that sends a mounted version again does not make it a missing one.
            for mounted in self._mounted.values():
                self._staged.want_again(self._staged.dropped.keys() & mounted)

    def compact(self, service: wire.ServiceAssignment) -> wire.ServiceAssignment:
        """Return an assignment equal to `service`, reusing existing objects to save memory."""
        known = self.desired.get(service.service_id)
        return known if known is not None and known == service else share_inserts(service)

    def discard(self, keys: Iterable[wire.VersionKey]) -> None:
        """Discard the buffered values of the versions in `keys`, so that a manager resends them.

        This is used, for example, for values that could not be decrypted.
        """
        self._staged.discard(keys)

    def held(self) -> tuple[wire.VersionKey, ...]:
        """Return the secret versions that the node already has, in a mount or in memory."""
        mounted = set[wire.VersionKey]().union(*self._mounted.values())
        keys = (mounted - self.unreadable).union(self._staged.values)
        return tuple(sorted(keys, key=lambda key: (key.secret_id, key.version)))

    def inventory(self) -> list[wire.HeldFile]:
        """Return the node's mounted files, plus the files wiped because their lease expired."""
        services = filter(None, map(self._find_with_lapsed, sorted(self._in_place)))
        return [file for service in services for file in list_files(service)]

    def lapsed(self) -> LapsedFiles:
        """Return the files that are not mounted because their lease has ended."""
        return {i: files for i in self._in_place if (files := self._list_lapsed(i))}

    def adopt_lapsed(self, lapsed: LapsedFiles) -> None:
        """Record the files that were wiped on lease expiry before the agent restarted."""
        for service_id in lapsed.keys() & self._in_place.keys():
            service = self._in_place[service_id]
            targets = {file.target for file in service.files}
            files = (*service.files, *(f for f in lapsed[service_id] if f.target not in targets))
            self._in_place[service_id] = msgspec.structs.replace(service, files=files)

    def with_retained(
        self, services: Mapping[str, wire.ServiceAssignment]
    ) -> dict[str, wire.ServiceAssignment]:
        """Return a copy of `services` that includes the files to retain after a restore.

        A restored backup may lack a secret version that this node has. The manager cannot send that
        version, so it tells the node to go on using the existing file.
        """
        merged = {
            i: with_retained_files(service, self._find_with_lapsed(i))
            if service.retained
            else service
            for i, service in services.items()
        }
        return {i: service for i, service in merged.items() if service is not None}

    def lacks(self, services: Iterable[wire.ServiceAssignment], covers: Covers) -> bool:
        """Return whether the node lacks a secret value that it needs for `services`.

        Suspended services need no values. Nor do files whose lease has expired, for which `covers`
        returns False.
        """
        active = under_lease((s for s in services if not self._find_suspension(s)), covers)
        missing = self._list_unmounted(active)
        if self.unreadable:
            missing |= self.unreadable & version_keys(active)
        return not missing <= self._staged.values.keys()

    def accept(
        self,
        revision: wire.RevisionPair,
        desired: Mapping[str, wire.ServiceAssignment],
        request_ids: Iterable[str] = (),
    ) -> bool:
        """Make `desired` the node's assignments; return whether the highest revision changed.

        Check `revision` with `judge` first. Request ids that are malformed, or that exceed the
        limit `wire.REQUEST_IDS`, are ignored.
        """
        raised = revision != self.highest
        self.highest = revision
        services = filter(None, map(self._with_known_files, desired.values()))
        self.desired = {service.service_id: service for service in services}
        self._leased = _with_leases(self.desired.values())
        self._retries = {i: count for i, count in self._retries.items() if i in desired}
        self._failed = {
            i: failure
            for i, failure in self._failed.items()
            if i in desired and (desired[i].fault or desired[i] == failure[0])
        }
        known = dict.fromkeys((*filter(is_id, request_ids), *self._request_ids))
        self._request_ids = tuple(islice(known, wire.REQUEST_IDS))
        staged = self._staged.values.keys() | self._staged.dropped.keys()
        self._drop_values(keep=_select_among(staged, (s.versions for s in self.desired.values())))
        return raised

    def work(self, revision: wire.RevisionPair, covers: Covers) -> Apply:
        """Return the work for the main loop: an `Apply` effect that updates the mounts.

        `covers` says whether a file's lease is still valid. Files with an expired lease are left
        out.
        """
        services = (
            msgspec.structs.replace(service, fault=fault)
            if (fault := self._find_suspension(service))
            else service
            for service in self.desired.values()
        )
        values = dict(self._staged.values)
        return Apply(revision, under_lease(services, covers), values, self._request_ids)

    def record_results(
        self,
        results: Collection[wire.ServiceResult],
        lasting: Collection[str] = (),
        *,
        complete: bool,
    ) -> None:
        """Record the results of updating the mounts, and discard values no longer needed.

        `lasting` has the ids of failed services for which a retry would be useless. They are
        suspended. Pass `complete=False` if files were left out because their lease has expired.
        """
        if complete and not any(result.error for result in results):
            self._request_ids = ()
        self._mounted = {r.service_id: self._as_set(r) for r in results if r.mounted}
        self._note_in_place(results)
        unmounted = self._list_unmounted(self.desired.values())
        self._drop_values(keep=unmounted)
        for result in results:
            if result.service_id in lasting and result.service_id in self.desired:
                self._failed[result.service_id] = self.desired[result.service_id], result.error
        active = (s.versions for s in self.desired.values() if not self._find_suspension(s))
        self._staged.set_aside(unmounted - _select_among(unmounted, active))

    def may_heal(self, service_id: str) -> bool:
        """Return whether a failed service may succeed on a retry with the same assignment."""
        service = self.desired.get(service_id)
        if service is None or not self._find_suspension(service):
            return True
        return not service.fault and self._awaits_dropped(service)

    def resume(self, service_ids: Iterable[str]) -> None:
        """Allow failed services to be retried, for example because space has been freed."""
        failed = (self._failed.pop(i)[0] for i in service_ids if i in self._failed)
        self._staged.want_again(version_keys(failed))

    def resume_changed(self, services: Mapping[str, wire.ServiceAssignment]) -> None:
        """Resume the failed services whose assignment in `services` has changed.

        When a service fails, the agent discards its secret values without the manager knowing. If a
        new or changed service needs those values, they are marked to be requested again.
        """
        if failed := version_keys(service for service, _ in self._failed.values()):
            changed = (s for i, s in services.items() if s != self.desired.get(i))
            self._staged.want_again(failed & version_keys(changed) & self._staged.unwanted)
        known = (services[i] for i in services.keys() & self._failed.keys())
        self.resume([s.service_id for s in known if not s.fault and not self._find_failure(s)])

    def resume_dropped(self) -> None:
        """Resume the services whose secret values were dropped because memory was short.

        Their values will be requested again. Only as many services are resumed as fit into memory.
        """
        waiting = [s for s in self.desired.values() if not s.fault and self._awaits_dropped(s)]
        sizes = {service.service_id: self._unmounted_bytes(service) for service in waiting}
        left = self._staged.limit_bytes or math.inf
        for service_id in sorted(sizes, key=lambda i: (self._retries.get(i, 0), sizes[i])):
            if sizes[service_id] <= left:
                left -= sizes[service_id]
                self._retries[service_id] = self._retries.get(service_id, 0) + 1
                self._staged.want_again(self.desired[service_id].versions)

    def uncovered(self, covers: Covers) -> frozenset[tuple[str, str]]:
        """Return (service id, file name) for each file that a valid lease no longer covers."""
        return frozenset(
            (service.service_id, file.target)
            for service in self._leased
            for file in service.files
            if not covers(file)
        )

    def lapse(self, covers: Covers) -> tuple[wire.ServiceAssignment, ...]:
        """Forget the files whose lease has expired, and return the affected services.

        Each returned service lists only its remaining files.
        """
        lapsed = [s for s in self._leased if not all(map(covers, s.files))]
        remaining = under_lease(lapsed, covers)
        for before, service in zip(lapsed, remaining, strict=True):
            mounted = self._mounted.pop(service.service_id, frozenset())
            ended = before.versions - service.versions
            self._mounted[service.service_id] = mounted - ended
        self._drop_values(keep=version_keys(under_lease(self.desired.values(), covers)))
        return remaining

    def note_mounted(self, services: Iterable[wire.ServiceAssignment]) -> None:
        """Record the files that these services have in their mounts now."""
        self._mounted |= {service.service_id: service.versions for service in services}

    def shortest_lease_s(self) -> float:
        """Return the shortest lease that any file specifies, or infinity if none does."""
        files = (file for service in (*self._leased, *self._outdated) for file in service.files)
        leases = (f.lease_s for f in files if f.wipe_on_lease_loss and f.lease_s)
        return min(leases, default=math.inf)

    def clear(self) -> None:
        """Forget all assignments and buffered values, but keep the highest accepted revision."""
        self.desired, self._mounted, self._request_ids = {}, {}, ()
        self._leased, self._failed, self._retries, self._in_place = (), {}, {}, {}
        self._drop_values(keep=frozenset())

    def _note_in_place(self, results: Iterable[wire.ServiceResult]) -> None:
        before, self._in_place = self._in_place, {}
        for result in results:
            service, earlier = self.desired.get(result.service_id), before.get(result.service_id)
            # A service that waits for its certificate has no error, and its earlier files.
            if service is None or result.error or result.spec_number != service.spec_number:
                service = select_remaining(earlier, service) if earlier and service else earlier
            if service is not None:
                self._in_place[result.service_id] = service
        self._outdated = _with_leases(
            service for i, service in self._in_place.items() if service is not self.desired.get(i)
        )

    def _find_mounted(self, service_id: str) -> wire.ServiceAssignment | None:
        """Return a service as it is mounted, without the files whose lease has ended."""
        service, keys = self._in_place.get(service_id), self._mounted.get(service_id, frozenset())
        if service is None:
            return None
        files = tuple(file for file in service.files if version_key(file) in keys)
        return msgspec.structs.replace(service, files=files)

    def _find_with_lapsed(self, service_id: str) -> wire.ServiceAssignment | None:
        if (service := self._find_mounted(service_id)) is None:
            return None
        files = (*service.files, *self._list_lapsed(service_id))
        return msgspec.structs.replace(service, files=files)

    def _list_lapsed(self, service_id: str) -> tuple[wire.FileSpec, ...]:
        service, keys = self._in_place[service_id], self._mounted.get(service_id, frozenset())
        leased = filter(wire.has_lease, service.files if service.has_leases else ())
        return tuple(as_lapsed(file) for file in leased if version_key(file) not in keys)

    def _as_set(self, result: wire.ServiceResult) -> frozenset[wire.VersionKey]:
        """Return the mounted versions: the assignment's own set, if they are exactly those."""
        service = self.desired.get(result.service_id)
        if service is not None and result.mounted == service.sorted_versions:
            return service.versions
        return frozenset(result.mounted)

    def _list_unmounted(
        self, services: Iterable[wire.ServiceAssignment]
    ) -> frozenset[wire.VersionKey]:
        """Return the versions that `services` refer to, and that are in no service's mount."""
        # Most services have all their versions in their own mount; see `_as_set`.
        outdated = (s for s in services if s.versions is not self._mounted.get(s.service_id))
        keys = version_keys(outdated)
        return keys - _select_among(keys, self._mounted.values())

    def _drop_values(self, keep: frozenset[wire.VersionKey]) -> None:
        self._staged.keep_only(keep)

    def _with_known_files(self, service: wire.ServiceAssignment) -> wire.ServiceAssignment | None:
        """Return `service`, with its existing files filled in if the manager listed none.

        A manager lists no files if it cannot deliver them, or if the service's task has moved away.
        The node can keep the existing files, but must still track their leases.

        Return None if the service's mount must be removed instead.
        """
        if service.spec_number == wire.FORMER_TASK:
            return with_former_task_files(service, self._find_mounted(service.service_id))
        known = self.desired.get(service.service_id)
        if known is None or not service.fault:
            return service
        return msgspec.structs.replace(service, files=select_remaining(known, service).files)

    def _find_suspension(self, service: wire.ServiceAssignment) -> str:
        """Return why updates of `service` are suspended, or "" if they are not."""
        if reason := service.fault or self._find_failure(service):
            return reason
        if not self._has_dropped(service):
            return ""
        if (size := self._unmounted_bytes(service)) > self._service_bytes:
            return (
                f"its files need {size} bytes, and this node takes {self._service_bytes} for a "
                "service; raise size_bytes or the memory limit of the agent, and restart it"
            )
        return "the agent had no memory for the values of all services; it requests these again"

    def _find_failure(self, service: wire.ServiceAssignment) -> str:
        failed, reason = self._failed.get(service.service_id, (None, ""))
        return reason if failed == service else ""

    def _has_dropped(self, service: wire.ServiceAssignment) -> bool:
        dropped = self._staged.dropped
        return bool(dropped) and any(version_key(file) in dropped for file in service.files)

    def _awaits_dropped(self, service: wire.ServiceAssignment) -> bool:
        """Return whether `service` only waits for values that were discarded to save memory."""
        return (
            self._has_dropped(service)
            and not self._find_failure(service)
            and self._unmounted_bytes(service) <= self._service_bytes
        )

    def _unmounted_bytes(self, service: wire.ServiceAssignment) -> int:
        return sum(map(self._staged.size_of, service.versions))


def _with_leases(services: Iterable[wire.ServiceAssignment]) -> tuple[wire.ServiceAssignment, ...]:
    """Return the services that have at least one file with a lease."""
    return tuple(service for service in services if service.has_leases)


def _select_among(
    keys: AbstractSet[wire.VersionKey], groups: Iterable[frozenset[wire.VersionKey]]
) -> frozenset[wire.VersionKey]:
    """Return the `keys` that are in any of `groups`, without building the groups' union."""
    return frozenset(key for group in groups for key in group & keys) if keys else frozenset()


def version_keys(services: Iterable[wire.ServiceAssignment]) -> frozenset[wire.VersionKey]:
    """Return the versions that `services` refer to."""
    return frozenset[wire.VersionKey]().union(*(service.versions for service in services))


def under_lease(
    services: Iterable[wire.ServiceAssignment], covers: Covers
) -> tuple[wire.ServiceAssignment, ...]:
    """Return `services` without the files whose lease has expired."""
    return tuple(
        msgspec.structs.replace(service, files=tuple(filter(covers, service.files)))
        if service.has_leases and not all(map(covers, service.files))
        else service
        for service in services
    )


def _incarnation(revision: wire.RevisionPair) -> Incarnation:
    return Incarnation(revision.counter, revision.unique)
