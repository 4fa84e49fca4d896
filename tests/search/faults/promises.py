"""Checks the store's history for violations of the product's guarantees.

The checks cover secret versions, delivery receipts, rollouts, rotations and evictions. They examine
the committed records revision by revision, so they do not depend on timing. This module does no
I/O.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from tests.search.faults.entitlements import Body, Event, Records, Timeline, get_primary, is_holding

_OVER: Final = frozenset({"finished", "failed", "rolled_back", "superseded"})


@dataclass(frozen=True, slots=True)
class Change:
    """A change to one store record, as seen in the store's history."""

    revision: int
    records: Records
    """The state of all records in the store after `revision`."""
    before: Mapping[tuple[str, str], Body | None]
    """The previous state of each record that `revision` changed, keyed by record type and id."""
    was: Body | None
    body: Body
    timeline: Timeline


Judge = Callable[[Change], Iterator[str]]


def check_records(
    events: Iterable[Event], timeline: Timeline, refused: Collection[tuple[str, int]]
) -> Iterator[str]:
    """Replay the store's history in `events`, and yield a message for each broken guarantee.

    `timeline` says which files each task should have had. `refused` lists the versions that are
    meant to fail their health check, as (secret name, version).
    """
    records = Records()
    for revision, _, changes in events:
        before = {(kind, of): records.tables[kind].get(of) for kind, of, _ in changes}
        for entry in changes:
            records.apply_change(*entry)
        for kind, record_id, body in changes:
            judge = _JUDGES.get(kind)
            if judge is None or body is None:
                continue
            was = before[kind, record_id]
            change = Change(revision, records, before, was, body, timeline)
            for fault in judge(change):
                yield f"revision {revision}: {fault}"
            if kind == "rollout" and (body["name"], body["version"]) in refused:
                for fault in _check_refused_rollout(body):
                    yield f"revision {revision}: {fault}"


def _check_secret(change: Change) -> Iterator[str]:
    was, body = change.was, change.body
    name = body["name"]
    states = [version["state"] for version in body["versions"]]
    if states.count("primary") != 1:
        yield f"{name} has {states.count('primary')} primary versions"
    if was is None:
        return
    if body["next_number"] < was["next_number"]:
        yield f"{name}'s next number went back to {body['next_number']}"
    old = {version["number"]: version for version in was["versions"]}
    for version in body["versions"]:
        number = version["number"]
        known = old.get(number)
        what = f"version {number} of {name}"
        if known is None and number < was["next_number"] - 1:
            yield f"{what} has a number that was given before"
        elif known is not None and known["created_at"] != version["created_at"]:
            yield f"{what} is another one now"
        elif known is not None and known["destroyed"] and version["state"] != "retired":
            yield f"{what} was destroyed and is {version['state']}"
        elif known is not None and (known["state"], version["state"]) == ("retired", "active"):
            yield f"{what} was retired and is active again"


def _check_receipt(change: Change) -> Iterator[str]:
    was, body = change.was, change.body
    if was is not None and was["issued_at"] == body["issued_at"]:
        return
    place = (body["service_id"], body["node_id"])
    what = f"version {body['version']} of {body['secret_name']} for {body['service_name']}"
    what += f" on {body['node_name']}"
    # A transaction may contain a receipt followed by an eviction, so use the node's earlier state.
    node = change.records.tables["node"].get(body["node_id"])
    node = change.before.get(("node", body["node_id"]), node)
    if node is not None and node["revoked_at"] is not None:
        yield f"{what} is issued to a node that is evicted"
    # A receipt may be written after the version is assigned to the task, but never before.
    first = change.timeline.first.get((*place, body["secret_id"], body["version"]))
    if first is None or first > change.revision:
        yield f"{what} is issued, and the task was not to have it by then"


def _check_rollout(change: Change) -> Iterator[str]:
    records, was, body = change.records, change.was, change.body
    name = f"the rollout of {body['name']} to {body['version'] or body['spec_number']}"
    same = [
        rollout
        for rollout in records.tables["rollout"].values()
        if is_holding(rollout)
        and (rollout["secret_id"], rollout["service_id"]) == (body["secret_id"], body["service_id"])
    ]
    if len(same) > 1:
        yield f"{len(same)} rollouts of {body['name']} hold tasks back"
    if was is not None and was["state"] in _OVER and was["state"] != body["state"]:
        yield f"{name} was {was['state']} and is {body['state']}"
    turned = body["state"] == "rolling_back" and (was is None or was["state"] != "rolling_back")
    secret = records.tables["secret"].get(body["secret_id"] or "")
    if turned and secret is not None and get_primary(secret) != body["before_version"]:
        yield f"{name} goes back, and version {get_primary(secret)} is primary"
    if body["state"] == "rolled_back":
        left = [
            target
            for target in body["targets"]
            if target["state"] in {"released", "done", "failed"}
        ]
        if left:
            yield f"{name} is rolled back, and {len(left)} tasks are not back"
    yield from _check_canaries(was, body)
    if secret is not None and was is not None and was["state"] != body["state"]:
        yield from (f"{name} {fault}" for fault in _check_exposed_rollback(change, secret))


def is_paused_by_exposure(rollout: Body) -> bool:
    """Return whether `rollout` paused to avoid restoring an exposed or leaked version."""
    reasons = ("that an evicted node had", "that has leaked")
    return rollout["state"] == "paused" and any(text in rollout["reason"] for text in reasons)


def _check_exposed_rollback(change: Change, secret: Body) -> Iterator[str]:
    """Check that a failed rollout never rolls `secret` back to an exposed version by itself.

    A version is exposed if an evicted node had it, and the urgent rotation after an eviction marks
    the earlier versions too. The rollout must then pause instead. It must not pause for this reason
    if the version is safe. Yields a message for either mistake.
    """
    body, number = change.body, change.body["before_version"]
    if is_paused_by_exposure(body) and not _is_exposed(secret, number):
        yield f"pauses, although no evicted node had version {number}"
    # A transaction may roll back first, and then mark the version as exposed.
    earlier = change.before.get(("secret", body["secret_id"])) or secret
    is_automatic = body["state"] == "rolling_back" and "taken back by" not in body["reason"]
    if is_automatic and _is_exposed(earlier, number):
        yield f"returns by itself to version {number}, which an evicted node had"


def _is_exposed(secret: Body, number: int) -> bool:
    return any(
        version["number"] == number and (version["exposed_at"] or version.get("leaked"))
        for version in secret["versions"]
    )


def _check_canaries(was: Body | None, body: Body) -> Iterator[str]:
    """Check that a rollout updates only its canary tasks until these have proved healthy.

    `was` is the rollout's record before a write, and `body` is the record afterwards. Yield a
    message if too many tasks got the change.
    """
    if was is None or body["policy"] is None or body["canary_passed"] or not is_holding(body):
        return
    before = {
        _get_task_key(target) for target in was["targets"] if target["released_at"] is not None
    }
    started = [target for target in body["targets"] if target["released_at"] is not None]
    new = [target for target in started if _get_task_key(target) not in before]
    # A canary whose task is gone no longer counts, even if the task returns later.
    held = [target for target in started if target["state"] != "gone"]
    if new and len(held) > body["policy"]["canary"]:
        yield f"{len(held)} tasks have {body['name']}/{body['version']} before a canary passed"


def _get_task_key(target: Body) -> tuple[str, str]:
    return target["service_id"], target["node_id"]


def _check_refused_rollout(body: Body) -> Iterator[str]:
    name = f"the rollout of {body['name']} to {body['version']}, which its services refuse,"
    if body["policy"] is None:
        return
    if body["canary_passed"]:
        yield f"{name} passed its canaries"
    if any(target["state"] == "done" for target in body["targets"]):
        yield f"{name} is done on a task"


def _check_rotation(change: Change) -> Iterator[str]:
    was, body = change.was, change.body
    others = [
        rotation["id"]
        for rotation in change.records.tables["rotation"].values()
        if rotation["secret_id"] == body["secret_id"] and rotation["finished_at"] is None
    ]
    if len(others) > 1:
        yield f"{body['name']} has {len(others)} rotations under way"
    if was is not None and was["version"] not in {None, body["version"]}:
        yield f"rotation {body['id']} of {body['name']} makes another version now"


_JUDGES: Final[Mapping[str, Judge]] = {
    "secret": _check_secret,
    "receipt": _check_receipt,
    "rollout": _check_rollout,
    "rotation": _check_rotation,
}


def check_manifests(
    messages: Sequence[Mapping[str, Any]], node_id: str, timeline: Timeline, last: int
) -> Iterator[str]:
    """Yield a message wherever a node was sent different files than the store assigned.

    `messages` are the messages that the node received. `timeline` has the expected files up to
    revision `last`. Later messages are skipped.

    There is one exception, because a file cannot be sent before its delivery receipt is stored. In
    a delta, a service keeps its old files until all its new files have receipts
    (docs/design/internals.md#order-of-deliveries).
    """
    before: set[tuple[str, str, int]] = set()
    for message in messages:
        if message["kind"] not in {"snapshot", "delta"} or message["revision"] > last:
            continue
        sent = {(service, secret, version) for service, secret, version in message["files"]}
        wanted = timeline.list_node_files(node_id, message["revision"])
        if message["kind"] == "delta":
            unissued = (
                f for f in wanted if not timeline.has_receipt(node_id, f, message["revision"])
            )
            late = {service for service, _, _ in unissued}
            wanted = {f for f in wanted if f[0] not in late} | {f for f in before if f[0] in late}
        before = sent
        where = f"session {message['session']} at revision {message['revision']}"
        for service, secret, version in sorted(sent - wanted):
            name = timeline.service_names.get(service, service)
            yield (
                f"{where}: {name} was sent version {version} of "
                f"{timeline.secret_names.get(secret, secret)}, which it is not to have"
            )
        if wanted - sent:
            yield f"{where}: {len(wanted - sent)} files are missing"


def check_exposure_marks(
    store: Mapping[str, Any], receipts: Iterable[tuple[str, int, str]]
) -> Iterator[str]:
    """Yield a message for each version that should be marked as exposed, but is not.

    A version needs the mark if an evicted node received it, unless the version is retired. `store`
    is a dump of the store. `receipts` lists the deliveries as (secret id, version, node id).
    """
    unmarked = {(secret_id, version) for secret_id, version in store["unmarked"]}
    for secret_id, version, node_id in receipts:
        if node_id in store["evicted"] and (secret_id, version) in unmarked:
            name = store["secret_names"].get(secret_id, secret_id)
            yield f"version {version} of {name} was on an evicted node, is live and not marked"
