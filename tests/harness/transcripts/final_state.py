"""Describes a simulated cluster's state without what is random, so that runs can be compared."""

import collections
import re

import msgspec

from strongroom.cluster.store.records.kinds import Kind
from tests.harness.simulation.processes import SimulatedCluster

HISTORY = {
    "audit", "audit-stream", "audit-checkpoint", "audit-summary", "request", "receipt", "delivery",
    "task", "task-status", "task-history", "node-status", "rollout", "rollout-step",
}  # fmt: skip
"""The kinds of record that depend on timing. Exit codes and the nodes' files show their outcome."""
VARYING_FIELDS = {
    "uid": "drawn at random",
    "gid": "drawn at random",
    "public_key": "generated",
    "key_id": "that of a generated key",
    "size": "that of a generated RSA key is random, and the values themselves are compared",
    "serials": "a repeated renewal leaves one more certificate",
    "creator": "a time and a tenure",
    "root_key_since": "a revision",
    "revision": "that of the last backup",
}
_RANDOM = re.compile(
    r"\b(?:[a-z2-7]{26}|(?<=root-key )\w{8}|[0-9a-f]{16,}|127\.0\.0\.1:\d+|\d{10})\b"
)


def describe_state(cluster: SimulatedCluster, typed: str) -> set[str]:
    """Return a line for each field of each record, each stored value, and each file on a node.

    A value that is not in `typed`, the text of the transcript, counts as generated.
    """

    def show(value: bytes) -> str:
        text = value.decode("latin-1").encode("unicode_escape").decode()
        return text if text in typed else "<generated>"

    lines = [
        f"file {file.parent.name}/{file.name} = {show(file.read_bytes())}"
        for agent in cluster.agents
        if agent.running
        for file in agent.base.glob("secrets/[!.]*/[!.]*")
        if file.is_file()
    ]
    serving = [m for m in cluster.managers if m.running and m.state() == "serving"]
    for manager in serving[:1]:
        store = cluster.members.managers[manager.name].serving().store
        lines += _describe_records(store.view)
        lines.append(f"keyring: format {store.keyring.format}, epochs {list(store.keyring.epochs)}")
        lines += [
            f"value {stored.record.name} {version.number} = "
            + show(store.open_value(stored.record.id, version.number).reveal())
            for stored in store.view.secrets.values()
            for version in stored.record.versions
            if not version.destroyed
        ]
    return {f"{line} ({count}x)" for line, count in collections.Counter(lines).items()}


def _describe_records(view) -> list[str]:
    kinds = [kind for kind in Kind if kind.value not in HISTORY and kind is not Kind.SECRET_VALUE]
    records = [stored.record for kind in kinds for stored in view.table(kind).rows.values()]
    records = [r for r in records if not r.id.startswith("cluster/uid-guard/")]  # as for "uid"
    names = {record.id: record.name for record in records if getattr(record, "name", "")}

    def mask(text: str) -> str:
        return _RANDOM.sub(lambda found: names.get(found[0], "<random>"), text)

    return [
        mask(f"{record.kind.value} {record.id}{field}")
        for record in records
        for field in _flatten(record)
        if not field.startswith(".id ")
    ]


def _flatten(value):
    """Yield `.path = value` for each leaf. Of times and keys, only their presence is shown."""
    if isinstance(value, msgspec.Struct):
        value = msgspec.structs.asdict(value)
        value.pop("tenure", None)  # replacing a lost enrolment token raises it, even from 0
        value.pop("root_key_share", None)  # a manager may be stopped before it has cleared that
    if isinstance(value, list | tuple):
        value = dict(enumerate(value))
    if isinstance(value, dict):
        for key, item in value.items():
            shown = bool(item) if key in VARYING_FIELDS else item
            yield from (f".{key}{rest}" for rest in _flatten(shown))
    elif value is None or isinstance(value, str | int):
        yield f" = {value}"
    elif isinstance(value, float) and value < 1e9:
        yield f" = {value:.0f}"
    else:
        yield " is set" if value else " is empty"
