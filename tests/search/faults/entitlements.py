"""A reference model that computes which secret files each task must have at each revision.

The model is independent of Strongroom's own code. It represents store records as plain
dictionaries, and does no I/O.

Normally a task gets the version that its service pins, or else the primary version. During a staged
rollout, a task keeps its earlier version until the rollout reaches that task.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

Body = dict[str, Any]
Place = tuple[str, str]
"""Identifies a task as (service id, node id)."""
Files = Mapping[str, tuple[str, int]]
"""A task's secret files: maps each file name to (secret id, version number)."""
Event = tuple[int, float, Sequence[tuple[str, str, Body | None]]]
"""The changes of one store revision, as (revision, time when observed, changes).

Each change is (record type, record id, record). The record is None if it was deleted.
"""

KINDS: Final = ("secret", "service", "task", "node", "receipt", "rollout", "rotation")
_DECIDING: Final = frozenset({"secret", "service", "task", "rollout"})
_HOLDING: Final = frozenset({"running", "paused"})
_ISSUED: Final = frozenset({"primary", "active"})


@dataclass(slots=True)
class Records:
    """All store records as of one revision, indexed by record type and id."""

    tables: dict[str, dict[str, Body]] = field(default_factory=lambda: {kind: {} for kind in KINDS})

    def apply_change(self, kind: str, record_id: str, body: Body | None) -> None:
        """Store a record, or delete it if `body` is None."""
        if body is None:
            self.tables[kind].pop(record_id, None)
        else:
            self.tables[kind][record_id] = body

    def all_files(self) -> dict[Place, Files]:
        """Return the secret files that each task must have, omitting tasks without files."""
        rollouts = list(map(_index_targets, filter(is_holding, self.tables["rollout"].values())))
        found = {}
        for task in self.tables["task"].values():
            files = self._files(task, rollouts)
            if files:
                found[task["service_id"], task["node_id"]] = files
        return found

    def _files(self, task: Body, rollouts: Sequence[_OpenRollout]) -> Files:
        service = self.tables["service"].get(task["service_id"])
        if service is None or task["state"] != "running":
            return {}
        place = (task["service_id"], task["node_id"])
        spec = service["spec"]
        for holding in rollouts:
            if holding.rollout["service_id"] == service["id"] and (number := holding.number(place)):
                held = [s["spec"] for s in holding.rollout["held_specs"] if s["number"] == number]
                spec = held[0] if held else spec
        files: dict[str, tuple[str, int]] = {}
        for reference in spec["references"]:
            self._add(files, reference, place, rollouts)
        return files

    def _add(
        self,
        files: dict[str, tuple[str, int]],
        reference: Body,
        place: Place,
        rollouts: Sequence[_OpenRollout],
    ) -> None:
        secret = self.tables["secret"].get(reference["secret_id"])
        if secret is None:
            return
        versions = {version["number"]: version for version in secret["versions"]}
        number = reference["version"]
        if number is None:
            number = get_primary(secret)
            for holding in rollouts:
                if holding.rollout["secret_id"] == secret["id"]:
                    number = holding.number(place) or number
        if number not in versions or versions[number]["state"] not in _ISSUED:
            return
        files[reference["target"]] = (secret["id"], number)
        before = _find_previous_version(secret, versions[number])
        is_issued = before is not None and before["state"] == "active" and not before.get("leaked")
        if reference["previous"] and is_issued:
            files[reference["target"] + ".previous"] = (secret["id"], before["number"])


@dataclass(frozen=True, slots=True)
class _OpenRollout:
    """An unfinished rollout, during which some tasks keep their earlier version or spec.

    `targets` gives the rollout's progress for each task.
    """

    rollout: Body
    targets: Mapping[Place, Body]

    def number(self, place: Place) -> int | None:
        """Return the earlier version that the task at `place` must keep during this rollout.

        If the rollout changes a service's settings, the result is a spec number instead. Returns
        None if the task should already have the change.
        """
        good: int | None = self.rollout["before_version"] or self.rollout["before_spec_number"]
        target = self.targets.get(place)
        if target is None:
            passed = self.rollout["canary_passed"] and self.rollout["state"] == "running"
            return None if passed else good
        if target["released_at"] is not None:
            return None
        before: int | None = target["before"]
        return before or good


def _index_targets(rollout: Body) -> _OpenRollout:
    targets = {(target["service_id"], target["node_id"]): target for target in rollout["targets"]}
    return _OpenRollout(rollout, targets)


def is_holding(rollout: Body) -> bool:
    """Return whether a rollout may still withhold its change from some tasks."""
    started = rollout["policy"] is not None and rollout["finished_at"] is None
    return started and rollout["state"] in _HOLDING


def get_primary(secret: Body) -> int | None:
    """Return the number of the primary version."""
    return next((v["number"] for v in secret["versions"] if v["state"] == "primary"), None)


def _find_previous_version(secret: Body, version: Body) -> Body | None:
    """Return the version of `secret` that was primary before `version`, or None.

    Versions newer than `version` are ignored. For example, after a rollback from 3 to 2, the result
    for version 2 is version 1.
    """
    turn = version["left_turn"] or float("inf")
    earlier = [
        other
        for other in secret["versions"]
        if 0 < other["left_turn"] < turn and other["number"] < version["number"]
    ]
    return max(earlier, key=lambda other: other["left_turn"], default=None)


@dataclass(slots=True)
class Timeline:
    """The history of each task's expected files and delivery receipts during a run."""

    changes: dict[Place, list[tuple[int, Files]]] = field(default_factory=dict)
    """For each task, the changes of its expected secret files, as (revision, files) pairs.

    If `files` is empty, the task must have no secret files from that revision on.
    """
    first: dict[tuple[str, str, str, int], int] = field(default_factory=dict)
    """The revision at which each task was first supposed to have each secret version.

    The key is (service id, node id, secret id, version).
    """
    receipts: dict[tuple[str, str, str, int], list[tuple[int, str, bool]]] = field(
        default_factory=dict
    )
    """The changes to each delivery's receipts, by (service, node, secret, version).

    Each change is (revision, record id, is_open). A receipt is open until it is deleted or the node
    drops the version.
    """
    service_names: dict[str, str] = field(default_factory=dict)
    node_names: dict[str, str] = field(default_factory=dict)
    secret_names: dict[str, str] = field(default_factory=dict)

    @classmethod
    def of(cls, events: Iterable[Event]) -> Timeline:
        """Build the timeline of each task's expected files by replaying the store's `events`."""
        timeline, records = cls(), Records()
        now: dict[Place, Files] = {}
        for revision, _, changes in events:
            for kind, record_id, body in changes:
                if kind == "receipt":
                    timeline._note_receipt(
                        revision, record_id, records.tables[kind].get(record_id), body
                    )
                records.apply_change(kind, record_id, body)
                timeline._note_name(kind, record_id, body)
            if any(kind in _DECIDING for kind, _, _ in changes):
                after = records.all_files()
                timeline._note_changes(revision, now, after)
                now = after
        return timeline

    def _note_name(self, kind: str, record_id: str, body: Body | None) -> None:
        names = {
            "service": self.service_names,
            "node": self.node_names,
            "secret": self.secret_names,
        }.get(kind)
        if names is not None and body is not None:
            names[record_id] = body["name"]

    def _note_receipt(
        self, revision: int, record_id: str, was: Body | None, body: Body | None
    ) -> None:
        if (receipt := body or was) is not None:
            key = (
                receipt["service_id"],
                receipt["node_id"],
                receipt["secret_id"],
                receipt["version"],
            )
            is_open = body is not None and body["dropped_at"] is None
            self.receipts.setdefault(key, []).append((revision, record_id, is_open))

    def _note_changes(
        self, revision: int, before: Mapping[Place, Files], after: Mapping[Place, Files]
    ) -> None:
        for place in before.keys() | after.keys():
            files = after.get(place, {})
            if files == before.get(place, {}):
                continue
            self.changes.setdefault(place, []).append((revision, files))
            for secret_id, version in files.values():
                self.first.setdefault((*place, secret_id, version), revision)

    def list_node_files(self, node_id: str, revision: int) -> set[tuple[str, str, int]]:
        """Return the (service, secret, version) of each file assigned to a node at a revision."""
        found = set()
        for (service_id, node), changes in self.changes.items():
            if node != node_id:
                continue
            index = bisect_right(changes, revision, key=lambda change: change[0])
            files = changes[index - 1][1] if index else {}
            found |= {(service_id, *file) for file in files.values()}
        return found

    def has_receipt(self, node_id: str, file: tuple[str, str, int], revision: int) -> bool:
        """Return whether the delivery records at `revision` show that the node may have `file`.

        `file` is (service id, secret id, version).
        """
        service_id, secret_id, version = file
        changes = self.receipts.get((service_id, node_id, secret_id, version), ())
        return any({record: is_open for at, record, is_open in changes if at <= revision}.values())

    def versions(self, node: str, service: str, target: str) -> list[tuple[str, int]]:
        """Return the sequence of (secret name, version) that a file should have held."""
        moments = [
            (revision, files[target])
            for (service_id, node_id), changes in self.changes.items()
            if (self.node_names.get(node_id), self.service_names.get(service_id)) == (node, service)
            for revision, files in changes
            if target in files
        ]
        return list(_drop_repeats(self._named(file) for _, file in sorted(moments)))

    def _named(self, file: tuple[str, int]) -> tuple[str, int]:
        return self.secret_names.get(file[0], file[0]), file[1]


def _drop_repeats(items: Iterable[tuple[str, int]]) -> Iterator[tuple[str, int]]:
    last = None
    for item in items:
        if item != last:
            yield item
        last = item
