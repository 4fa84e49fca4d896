"""Checks the data collected during a fault-injection test, once the cluster is idle."""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from tests.search.faults.certificates import (
    CertificateObserver,
    find_distrust,
    read_certificate_set,
)
from tests.search.faults.checker import (
    Undecided,
    WatchLog,
    check_watches,
    find_lost_writes,
    is_linearizable,
    shrink_history,
)
from tests.search.faults.cluster import FaultCluster
from tests.search.faults.deliveries import (
    check_acknowledgements,
    check_files,
    check_probe_messages,
    check_replicas,
    compare_files,
    list_desired_files,
    list_receipts,
)
from tests.search.faults.duties import check_duties, count_elections, filter_record_changes
from tests.search.faults.entitlements import Event, Timeline, get_primary
from tests.search.faults.history import History, Operation
from tests.search.faults.models import State
from tests.search.faults.observer import FileChange, Observer, read_mark
from tests.search.faults.promises import check_exposure_marks, check_manifests, check_records
from tests.search.faults.rotations import GATED, GATED_SERVICE, HOOKED, HOOKED_SERVICE, Rotations
from tests.search.faults.sidecars import PROBE, Sidecars, read_store
from tests.search.faults.third_party import check_credentials, load_hook_calls
from tests.search.faults.workload import LASTING, SERVICES, Workload, list_references, list_targets

CONVERGENCE_S: Final = 300.0
"""How long agents may take to get their assigned files after all faults are healed."""
FILES: Final = (
    *((service, target) for service in SERVICES for target in list_targets(service)),
    (GATED_SERVICE, GATED),
)
"""The (service, file name) pairs of the secret files that the test polls on every agent."""


@dataclass(slots=True)
class Verdict:
    """The result of a fault-injection test: the violated guarantees, and statistics."""

    violations: list[str] = field(default_factory=list)
    counts: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Observers:
    """The clients and observers of a test run, which hold everything that the run has seen."""

    workload: Workload
    rotations: Rotations
    observer: Observer
    certificates: CertificateObserver
    sidecars: Sidecars


def check_client_history(history: History) -> Iterator[str]:
    """Yield a message for each object with a non-linearizable history, and for each lost write."""
    for key, operations in history.by_key().items():
        initial: State = (0, "", "") if key.startswith(("node:", "availability:")) else None
        try:
            if is_linearizable(operations, initial):
                continue
        except Undecided:
            yield f"{key}: the search took too long; nothing is proven"
            continue
        smallest = shrink_history(operations, initial)
        yield (
            f"{key} is not linearizable; the smallest history that shows it ends so:\n"
            + "\n".join(map(str, sorted(smallest, key=_end)[-25:]))
        )
        for lost in find_lost_writes(operations):
            yield f"{key}: acknowledged and lost: {lost}"


def run_final_checks(seen: Observers, verdict: Verdict) -> None:
    """Run the final checks, once the cluster is idle.

    They cover, for example, the secret files, the store and the etcd watches. Violations are added
    to `verdict`. The clients' operations are checked separately, by `check_client_history`.
    """
    workload, sidecars = seen.workload, seen.sidecars
    cluster = workload.cluster
    workload.learn()
    report, wrong = await_convergence(workload)
    verdict.violations += [f"not converged: {difference}" for difference in wrong]
    verdict.violations += seen.rotations.check_final_files(report)
    verdict.violations += check_final_certificates(cluster, report)
    seen.observer.stop()
    seen.certificates.stop()
    verdict.violations += sidecars.stop()
    judge_stores(workload, report, verdict)
    watches = sidecars.load_watches()
    verdict.violations += check_watches(watches)
    every = sidecars.load_events()
    verdict.violations += check_duties(every, report["managers"])
    events = filter_record_changes(every)
    timeline = Timeline.of(events)
    whole = bool(events) and events[-1][0] >= report["revision"]
    receipts = list_receipts(report)
    lasting = [(cluster.agents[0].name, LASTING, name) for name in list_references(LASTING)]
    sights = list(seen.observer.sights)
    names = workload.service_names
    wanted = _get_version_order(timeline, whole=whole)
    verdict.violations += check_files(sights, workload.values, receipts, names, lasting, wanted)
    messages = sidecars.load_probe_messages()
    verdict.violations += _judge_probe(workload, report, watches, messages)
    verdict.violations += _judge_records(seen, events, timeline, report, messages)
    verdict.violations += _check_secret_where(workload, sights)
    verdict.counts |= {
        "file_changes_seen": len(sights),
        "probe_deliveries": sum(message["kind"] in {"snapshot", "delta"} for message in messages),
        "probe_sessions": sum(message["kind"] == "hello" for message in messages),
        "watched_revisions": sum(len(watch.batches) for watch in watches),
        "watch_segments": len(watches),
        "audit_links": report["links"],
        "receipts": len(receipts),
        "revision": report["revision"],
        "revisions_judged": events[-1][0] if events else 0,
        "duty_terms": count_elections(every),
        **_count_rotations(seen, events),
    }


def _get_version_order(
    timeline: Timeline, *, whole: bool
) -> Callable[[str, str, str], Sequence[tuple[str, int]]] | None:
    """Return a function that lists a file's expected versions in order, for `check_files`.

    `whole` says whether `timeline` covers every revision. If it does not, the order is unknown and
    the result is None.
    """
    return timeline.versions if whole else None


def judge_stores(workload: Workload, report: dict[str, Any], verdict: Verdict) -> None:
    """Check that every manager's store is intact, and that all etcd members hold the same data.

    `report` is a dump of the first manager's store. The other stores are read at the same revision.
    Violations are added to `verdict`.
    """
    cluster = workload.cluster
    stores = {cluster.managers[0].name: report}
    for manager in cluster.fault_managers()[1:]:
        stores[manager.name] = read_store(cluster, manager, report["at"])
    for name, store in stores.items():
        verdict.violations += [f"{name}'s store: {fault}" for fault in store["faults"]]
        status = cluster.manager(name).admin("GET", "/admin/status").body
        if not status.get("ready"):
            verdict.violations.append(f"{name} is not ready: {status.get('reason')}")
    replicas = {name: store["replica"] for name, store in stores.items()}
    verdict.violations += check_replicas(replicas)


def _judge_records(
    seen: Observers,
    events: Sequence[Event],
    timeline: Timeline,
    report: dict[str, Any],
    messages: Sequence[dict[str, Any]],
) -> Iterator[str]:
    refused = seen.rotations.refused_versions()
    yield from check_records(events, timeline, refused)
    last = events[-1][0] if events else 0
    for node_id, name in timeline.node_names.items():
        if name == PROBE:
            yield from check_manifests(messages, node_id, timeline, last)
    receipts = [(secret, version, node) for secret, version, node, *_ in report["receipts"]]
    yield from check_exposure_marks(report, receipts)
    party = load_hook_calls(seen.workload.cluster.base)
    yield from check_credentials(party, seen.rotations.issued, _list_hooked_versions(events))
    yield from seen.certificates.faults


def _list_hooked_versions(events: Sequence[Event]) -> Iterator[tuple[int, float]]:
    """Yield (version, time) whenever a new version of the secret `HOOKED` became primary.

    `HOOKED` is the test's secret that is rotated through a hook.
    """
    known = {1}
    for _, moment, changes in events:
        for kind, _, body in changes:
            if kind == "secret" and body is not None and body["name"] == HOOKED:
                number = get_primary(body)
                if number is not None and number not in known:
                    known.add(number)
                    yield number, moment


def _check_secret_where(workload: Workload, sights: Sequence[FileChange]) -> Iterator[str]:
    """Check that `secret where` lists every secret version that was seen on an agent.

    `sights` holds the observed files. Yield a message for each omission.
    """
    rows: dict[str, set[tuple[int, str, str]] | None] = {}
    for sight in sights:
        secret, version = workload.values.get(sight.mark, ("", None))
        if version is None:
            continue
        if secret not in rows:
            rows[secret] = _fetch_where_rows(workload, secret)
        known = rows[secret]
        if known is not None and (version, sight.agent, sight.service) not in known:
            yield f"`secret where {secret}` leaves version {version} on {sight.agent} out"


def _fetch_where_rows(workload: Workload, secret: str) -> set[tuple[int, str, str]] | None:
    """Return the (version, node, service) rows of `secret where`; None if they are truncated."""
    report = workload.cluster.ok("GET", f"/v1/secrets/{secret}/where")
    if report["left_out"]:
        return None
    return {
        (receipt["version"], receipt["node"], receipt["service"]) for receipt in report["receipts"]
    }


def check_final_certificates(cluster: FaultCluster, report: dict[str, Any]) -> Iterator[str]:
    """Check the certificates of `HOOKED_SERVICE` once all injected faults have ended.

    Each of the service's nodes needs a valid certificate that its peers trust. Yields a message for
    each failure. `report` is a dump of the store, which says where the service runs.

    The check allows time for renewal, because a manager with a wrong clock may have issued an
    invalid certificate.
    """
    places = {node for service, node, *_ in report["files"] if service == HOOKED_SERVICE}
    until = time.monotonic() + CONVERGENCE_S
    sets = {}
    for agent in cluster.agents:
        while agent.name in places:
            found = read_certificate_set(agent.mount(HOOKED_SERVICE))
            if found is not None and found.is_current():
                sets[agent.name] = found
                break
            if time.monotonic() > until:
                yield f"{agent.name} has no valid certificate of {HOOKED_SERVICE}"
                break
            time.sleep(1)
    yield from find_distrust(sets)


def _count_rotations(seen: Observers, events: Sequence[Event]) -> dict[str, Any]:
    rollouts: dict[str, str] = {}
    for _, _, changes in events:
        for kind, record_id, body in changes:
            if kind == "rollout" and body is not None and body["policy"] is not None:
                rollouts[record_id] = body["state"]
    ends = list(rollouts.values())
    return {
        "gated_rollouts": {state: ends.count(state) for state in sorted(set(ends))},
        "rollouts_replaced_at_rest": seen.rotations.replaced_at_rest,
        "hook_calls": len(load_hook_calls(seen.workload.cluster.base)),
        "hooked_versions": len(list(_list_hooked_versions(events))),
        "hooked_issues": len(seen.rotations.issued),
        "certificates_judged_under_skew": seen.certificates.judged_under_skew,
        "certificates_seen": sum(map(len, seen.certificates.seen.values())),
    }


def _judge_probe(
    workload: Workload,
    report: dict[str, Any],
    watches: Sequence[WatchLog],
    messages: Sequence[dict[str, Any]],
) -> list[str]:
    probes = {node_id for node_id, name in report["nodes"].items() if name == PROBE}
    keys = {
        (secret_id, version, service_id): records
        for secret_id, version, node_id, service_id, records, *_ in report["receipts"]
        if node_id in probes
    }
    # The store knows the keys that a watch missed; the watches know those created again since.
    first = {key: int(entry.split("/")[0]) for key, entry in report["replica"].items()}
    for watch in watches:
        for revision, changes in watch.batches:
            for key, digest in changes:
                if digest:
                    first[key] = min(revision, first.get(key, revision))
    operations = workload.history.operations
    return list(check_probe_messages(messages, operations, workload.began, keys, first))


def await_convergence(workload: Workload) -> tuple[dict[str, Any], list[str]]:
    """Wait until every agent has the right files, and has acknowledged all deliveries.

    Returns a dump of the store and a list of messages. After a timeout, the messages say what is
    still wrong. Otherwise the list is empty.
    """
    cluster = workload.cluster
    deadline = time.monotonic() + CONVERGENCE_S
    while True:
        report = read_store(cluster, cluster.fault_managers()[0])
        found = {
            (agent.name, service, target): read_mark(agent, service, target)
            for agent in (*cluster.agents, *cluster.evicted)
            for service, target in FILES
        }
        wrong = compare_files(list_desired_files(report), found, workload.values)
        wrong += check_acknowledgements(report)
        if not wrong or time.monotonic() > deadline:
            return report, wrong
        time.sleep(1)


def _end(operation: Operation) -> float:
    return operation.end
