"""Pure functions that find problems with services, secrets, rollouts and nodes.

`strongroom status` shows each problem as a *finding*, with a code, a message and the affected
objects. Many findings also have *fixes*, which are commands that the user can copy.

A finding names only objects that the operator may see. It offers fixes only for objects that the
operator may change. At most `MAX_NAMED` objects are named, because one failure can affect
thousands. The rest are counted, so that the cluster never looks healthier than it is.

Each public function covers one type of problem, and `reporting.status` calls them all.
"""

from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from typing import Final

from strongroom.cluster.control.operations.rollouts import rollout_resource
from strongroom.cluster.control.policy import Principal, in_reach, sees_all
from strongroom.cluster.control.rules import causes, findings, responses
from strongroom.cluster.control.rules.delivery.receipts import must_rotate
from strongroom.cluster.control.rules.exposure import exposed_parts
from strongroom.cluster.control.rules.recovery.admission import is_within_grace, trust_advice
from strongroom.cluster.control.rules.recovery.restored import has_former_certificate
from strongroom.cluster.control.rules.rollouts import outcomes, rollouts
from strongroom.cluster.control.rules.rollouts.progress import can_go_back
from strongroom.cluster.control.rules.rotations import rotation as rotation_rules
from strongroom.cluster.control.rules.rotations.schedules import (
    can_generate_again,
    is_due_soon_after,
    is_rotated_by_hand,
)
from strongroom.cluster.control.rules.secrets import leaks
from strongroom.cluster.control.rules.secrets.versions import has_leaked
from strongroom.cluster.control.rules.services import verdicts
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.manager.reporting import undo_advice
from strongroom.cluster.protocol.api.status import ExposedSecrets, Exposure, Finding, Fix
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import SecretId, ServiceId
from strongroom.cluster.protocol.lifetimes import RENEW_RARELY, RENEWAL_RESTARTS, SERVICE_TTL_S
from strongroom.cluster.protocol.machine_fixes import fix_on, read_agent_log
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.protocol.printable import quote_as_text
from strongroom.cluster.protocol.task_states import TIMEOUTS
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.deliveries import RolloutRecord, RolloutState, TargetState
from strongroom.cluster.store.records.members import Level, NodeRecord, NodeStatusRecord
from strongroom.cluster.store.records.secrets import SecretRecord, SecretVersion, VersionState
from strongroom.cluster.store.records.services import ServiceRecord, TaskRecord, task_id
from strongroom.cluster.store.view import View

MAX_NAMED: Final = 10
"""The maximum number of objects that the status report names for each type of problem."""
MAX_NODES: Final = 3
"""The maximum number of nodes that the status report names for one service's problem."""
MAX_EXPOSED: Final = 1000
"""The maximum number of exposed secrets that the status report lists.

The limit is needed because a single theft can expose every secret.
"""
_ADMIT: Final = "read docs/how-to/backup.md#restore, then run `strongroom node admit NAME`"
_TRUST: Final = (
    "read docs/how-to/disasters.md#restore-after-a-theft, then run "
    "`strongroom node trust NAME --output FILE`"
)
_UPGRADE_AGENT: Final = (
    "upgrade the agent: install the managers' release on the node, and restart the agent, as in "
    "docs/how-to/upgrade.md"
)
_COMPARE_CLOCKS: Final = "compare the clocks of the node and the managers, and read the agent's log"
_WEAK_POINTS: Final = {
    # The service's peers may have the right time, and accept the certificate.
    Code.CERTIFICATE_INVALID: _COMPARE_CLOCKS,
    Code.PROGRAM_NOT_RUN: "start the program; until it works, the last good values stay",
}
"""The problems of tasks that are only weak points, each with its next step."""


_TASK_PROBLEMS: Final = {
    Code.SERVICE_FAILING: ("fails", "tasks whose files or health check failed"),
    Code.NOTIFICATION_FAILED: (
        "lacks current files",
        "tasks that run on with old files because on-change failed",
    ),
    Code.PROGRAM_OUTDATED: (
        "does not run with its current values",
        "tasks with a program that does not run with the current values",
    ),
    Code.TMPFS_TOO_SMALL: (
        "has no room for its next versions",
        "tasks whose tmpfs is too small for the next versions",
    ),
    Code.CERTIFICATE_INVALID: ("has an invalid certificate", "tasks with an invalid certificate"),
    Code.PROGRAM_NOT_RUN: (
        "has not run with its current values",
        "tasks whose program has not run since it failed",
    ),
}
"""For each problem of tasks: what is said of a named service, and how the rest are counted."""


def failing_services(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield status findings for the problems that agents report about their tasks."""
    troubled = list(verdicts.list_troubled(view))
    for code in _TASK_PROBLEMS:
        problems = [(task, text) for task, verdict in troubled if (text := verdict.describe(code))]
        for finding in _list_task_findings(view, principal, code, problems):
            yield {**finding, "level": "weak"} if code in _WEAK_POINTS else finding


def restarts_at_renewal(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield a warning about containers that restart whenever their certificate is renewed.

    The volume option `on-change-restart` causes these restarts. Raising the certificates' lifetime
    above the default makes them rarer, and silences the warning. Only services that `principal` may
    see are checked.
    """
    service_ids = frozenset(
        task.record.service_id
        for status in view.task_statuses.intact()
        for volume in status.record.volumes
        if volume.restarts_at_renewal
        if (task := view.tasks.get_intact(status.record.id))
    )
    services = (stored.record for stored in view.services.intact(service_ids))
    names = sorted(service.name for service in services if in_reach(principal, service.spec.labels))
    if names and view.cluster[CLUSTER_ID].record.service_ttl_s <= SERVICE_TTL_S:
        yield findings.weak(
            Code.CONTAINER_RESTARTS_AT_RENEWAL,
            f"a volume of {join_first(names, MAX_NAMED)} has on-change-restart, so "
            f"{RENEWAL_RESTARTS}",
            *(findings.about("service", name) for name in names[:MAX_NAMED]),
            step=RENEW_RARELY,
        )


def exposed_secrets(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield status findings for secrets that still have an exposed version in use."""
    visible, total = _list_exposed(view, principal)
    named = visible[:MAX_NAMED]
    yield from (_describe_exposure(view, principal, secret) for secret in named)
    why = "a node that held them was evicted"
    if view.cluster[CLUSTER_ID].record.former_authorities:
        why = f"the cluster's old keys can decrypt them, or {why}"
    if any(secret.primary.leaked for secret in visible[MAX_NAMED:]):
        why = f"their values have leaked, or {why}"
    yield from _count_rest(
        Code.SECRET_EXPOSED,
        f"secrets to rotate because {why}",
        (total, len(visible), len(named)),
        "secret",
    )


def group_exposed_secrets(view: View, principal: Principal) -> Exposure | None:
    """Return the exposed secrets that `principal` may see, grouped by cause and remedy.

    After a theft, there are too many exposed secrets to report individually. Returns None if
    `principal` can see no exposed secret.
    """
    visible, total = _list_exposed(view, principal)
    groups: dict[tuple[str, ...], ExposedSecrets] = {}
    for secret in visible[:MAX_EXPOSED]:
        reason = must_rotate(secret)
        fixes = _describe_exposure(view, principal, secret).get("fixes", [])
        fixes = fixes or [findings.fix("See what still uses it", "secret", "versions", secret.name)]
        first: ExposedSecrets = {"reason": reason, "secrets": [], "fixes": fixes}
        groups.setdefault((reason, fixes[0]["when"]), first)["secrets"].append(secret.name)
    if not groups:
        return None
    more = len(visible[MAX_EXPOSED:])
    return {"groups": list(groups.values()), "more": more, "hidden": total - len(visible)}


def _list_exposed(view: View, principal: Principal) -> tuple[list[SecretRecord], int]:
    """Return the exposed secrets that `principal` may see, sorted by name, and a total.

    The total counts all exposed secrets, including the secrets hidden from `principal`.
    """
    exposed = [stored.record for stored in view.secrets_exposed() if must_rotate(stored.record)]
    visible = (secret for secret in exposed if in_reach(principal, secret.labels))
    return sorted(visible, key=lambda secret: secret.name), len(exposed)


def revoked_pins(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield status findings for services that pin a revoked or leaked version of a secret."""
    for code, fault, has_fault in _PIN_FAULTS:
        pins = list(_find_pins(view, has_fault))
        visible = sorted(
            (service.name, secret, number)
            for service, secret, number in pins
            if in_reach(principal, service.spec.labels)
        )
        named = visible[:MAX_NAMED]
        for name, secret, number in named:
            see = f"see `strongroom service inspect {name}`"
            yield findings.unhealthy(
                code,
                f"service {name} pins version {number} of secret {secret}, which {fault}",
                findings.about("service", name),
                step=f"update the service without that pin, {see}",
            )
        counts = len(pins), len(visible), len(named)
        yield from _count_rest(code, f"pins of a version that {fault}", counts, "service")


def _is_revoked(version: SecretVersion) -> bool:
    return version.revoked is not None


def _is_only_leaked(version: SecretVersion) -> bool:
    # An exposed version has its own finding.
    return version.leaked and version.revoked is None and version.exposed_at is None


_PIN_FAULTS: Final = (
    (Code.PINNED_VERSION_REVOKED, "was revoked", _is_revoked),
    (Code.PINNED_VERSION_LEAKED, "counts as leaked after an urgent rotation", _is_only_leaked),
)


def _find_pins(
    view: View, has_fault: Callable[[SecretVersion], bool]
) -> Iterator[tuple[ServiceRecord, str, int]]:
    """Find services that pin an active version for which `has_fault` is true.

    Yields `(service, secret name, version number)`. A revoked primary version is reported
    elsewhere.
    """
    for secret in (stored.record for stored in view.secrets_with_deadlines()):
        active = (version for version in secret.versions if version.state is VersionState.ACTIVE)
        numbers = {version.number for version in active if has_fault(version)}
        for service, number in leaks.find_pins(view, secret, numbers):
            yield service, secret.name, number


def failed_rotations(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield a single status finding for all secrets whose latest rotation failed or is refused."""
    failing = responses.secrets_failing_rotation(view)
    if not failing:
        return
    secrets = (stored.record for stored in view.secrets.intact(failing))
    visible = {secret.name: secret for secret in secrets if in_reach(principal, secret.labels)}
    names = sorted(visible)
    which = f" ({join_first(names, MAX_NAMED)})" if names else ""
    by_reason: dict[str, list[str]] = {}
    for name in names[:MAX_NAMED]:
        if latest := rotation_rules.get_latest(view, SecretId(visible[name].id)):
            by_reason.setdefault(latest.error, []).append(name)
    reasons = "".join(f"; {', '.join(alike)}: {reason}" for reason, alike in by_reason.items())
    finding = findings.unhealthy(
        Code.ROTATION_FAILED,
        f"secrets whose rotation failed or is refused: {len(failing)}{which}; their old versions "
        f"stay{reasons}",
        *(findings.about("secret", name) for name in names[:MAX_NAMED]),
        see="secret ls",
    )
    if names:
        first = visible[names[0]]
        finding = _with_fixes(finding, principal, first.labels, _list_rotation_fixes(view, first))
    yield finding


def _list_rotation_fixes(view: View, secret: SecretRecord) -> list[Fix]:
    """Return the commands to suggest after a rotation of `secret` has failed.

    Setting a value manually is not suggested, because that does not clear the failure.
    """
    rotation = rotation_rules.get_latest(view, SecretId(secret.id))
    fixes = [findings.fix("Find the cause", "secret", "rotation", secret.name)]
    rotate = "secret", "rotate", secret.name
    if rotation is None or rotation.finished_at is None:
        return [
            *fixes,
            findings.fix("It is retried by itself. To cancel it instead", *rotate, "--give-up"),
        ]
    # Without a schedule, the secret does not know how to generate a value: repeat the last way.
    recipe = [] if secret.schedule is not None else [rotation.generator]
    if recipe and rotation.length:
        recipe += ["--length", str(rotation.length)]
    when = "When the cause is fixed, rotate again, which clears this"
    if is_due_soon_after(secret, rotation.finished_at):
        when = "The schedule tries again within an hour. If the cause is fixed, you can rotate now"
    return [*fixes, findings.fix(when, *rotate, "--generate", *recipe)]


def paused_rollouts(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield status findings for paused rollouts, which an operator must resume or roll back."""
    paused = [
        (stored.record, rollout_resource(view, stored.record))
        for stored in view.rollouts.values()
        if stored.record.state is RolloutState.PAUSED
    ]
    visible = [pair for pair in paused if in_reach(principal, pair[1].labels)]
    named = sorted(visible, key=lambda pair: (pair[0].name, pair[0].id))[:MAX_NAMED]
    for rollout, changed in named:
        # Without its reason, which may name a service of another team.
        finding = findings.unhealthy(
            Code.ROLLOUT_PAUSED,
            f"the rollout of {changed.kind} {changed.name} is paused and waits for a decision",
            findings.about("rollout", rollout.id),
            findings.about(changed.kind, changed.name),
            see=f"rollout inspect {rollout.id}",
        )
        finding = {**finding, **_link_pause(view, principal, rollout)}
        yield _with_fixes(finding, principal, changed.labels, _list_rollout_fixes(view, rollout))
        if unrevoked := outcomes.describe_unrevoked(view, rollout):
            problem, step = unrevoked
            yield findings.unhealthy(
                Code.REVOCATION_OWED,
                f"the urgent rotation of secret {changed.name} is paused: {problem}",
                findings.about("secret", changed.name),
                step=step,
            )
    counts = len(paused), len(visible), len(named)
    what, named_ids = "rollouts that wait for a decision", {rollout.id for rollout, _ in named}
    rest = [rollout for rollout, _ in paused if rollout.id not in named_ids]
    for finding in _count_rest(Code.ROLLOUT_PAUSED, what, counts, "rollout"):
        yield finding if rest[1:] else {**finding, **_link_pause(view, principal, rest[0])}


def _link_pause(view: View, principal: Principal, rollout: RolloutRecord) -> causes.Link:
    """Link a paused rollout to the nodes or the earlier change that stopped it, if any."""
    failed = [target for target in rollout.targets if target.state is TargetState.FAILED]
    if all(target.failure in TIMEOUTS for target in failed):
        nodes = view.nodes.intact(frozenset(target.node_id for target in failed))
        if link := causes.blame_nodes(view, principal, (stored.record for stored in nodes)):
            return link
    if earlier := outcomes.find_earlier_cause(view, rollout):
        return causes.blame_change(view, principal, earlier)
    return causes.as_cause(causes.blame_change(view, principal, rollout))


def _list_rollout_fixes(view: View, rollout: RolloutRecord) -> list[Fix]:
    """Return the commands to suggest for a paused rollout, with the best choice first.

    Resuming usually comes first. But if a service has failed and a rollback is safe, the rollback
    comes first, because a resumed rollout would just pause again.
    """
    is_innocent = outcomes.find_earlier_cause(view, rollout) is not None
    flags = undo_advice.list_rollback_flags(view, rollout)
    if rollout.policy is None:  # it continues by itself once its programs run
        version = None if is_innocent else outcomes.find_rollback_version(view, rollout)
        back = ("secret", "rollback", rollout.name, "--to", str(version), *flags)
        return [findings.fix("If the value is wrong, go back", *back)] if version else []
    resume = findings.fix("When the cause is fixed, resume it", "rollout", "resume", rollout.id)
    if is_innocent or not can_go_back(rollout) or rollouts.is_before_revoked(view, rollout):
        return [resume]
    undo = findings.fix(
        "If the change is wrong, undo it", "rollout", "rollback", rollout.id, *flags
    )
    if outcomes.is_before_unfit(view, rollout):
        return [resume]
    if undo_advice.would_hide_failure(view, rollout):
        undo["when"] = "Only if the new health check or notification is itself wrong, remove it"
    elif outcomes.list_failed_services(rollout):
        return [undo, resume]
    return [resume, undo]


def nodes_down(view: View, principal: Principal, now: datetime) -> Iterator[Finding]:
    """Yield up to two status findings: nodes that are down, and nodes awaiting admission."""
    # A node that is ahead of the store has its own finding, in `backup.lost`. So has a node whose
    # agent is refused, unless it also needs a new certificate.
    down = [
        node
        for node in (stored.record for stored in view.nodes.values())
        if (absence := causes.find_absence(view, node))
        in {Code.NODE_DOWN, Code.NODE_AWAITS_ADMISSION}
        or (absence is Code.NODE_AGENT_TOO_OLD and _has_expired(view, node, now))
    ]
    needs_token = any(node.waits and has_former_certificate(view, node) for node in down)
    for waits, what, step in (
        (False, "nodes down", _advise_on_expired(view, down, now)),
        (
            True,
            "nodes that wait for admission after a restore or recovery",
            _TRUST if needs_token else _ADMIT,
        ),
    ):
        names = sorted(node.name for node in down if node.waits is waits)
        code = Code.NODE_AWAITS_ADMISSION if waits else Code.NODE_DOWN
        if names and findings.sees_nodes(principal):
            finding = findings.unhealthy(
                code,
                f"{what}: {len(names)} ({join_first(names, MAX_NAMED)})",
                *(findings.about("node", name) for name in names[:MAX_NAMED]),
                step=step.replace("NAME", names[0]) if waits and len(names) == 1 else step,
                see="" if step else "node ls",
            )
            yield finding if waits else {**finding, "fixes": _list_agent_fixes(names[:MAX_NODES])}
        elif names:
            yield findings.unhealthy(code, f"{what}: {len(names)}", step=findings.ASK_AN_ADMIN)


def agents_too_old(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield one finding that names the nodes whose agents are refused as too old."""
    versions = {
        stored.record.name: quote_as_text(status.agent_version) or "an unknown version"
        for stored in view.nodes.values()
        if stored.record.revoked_at is None and (status := _get_refused_status(view, stored.record))
    }
    if not versions:
        return
    problem = f"nodes that are refused because their agents are too old: {len(versions)}"
    if not findings.sees_nodes(principal):
        yield findings.unhealthy(Code.NODE_AGENT_TOO_OLD, problem, step=findings.ASK_AN_ADMIN)
        return
    names = sorted(versions)
    named = join_first([f"{name} with {versions[name]}" for name in names], MAX_NAMED)
    yield findings.unhealthy(
        Code.NODE_AGENT_TOO_OLD,
        f"{problem} ({named})",
        *(findings.about("node", name) for name in names[:MAX_NAMED]),
        step=_UPGRADE_AGENT,
    )


def _get_refused_status(view: View, node: NodeRecord) -> NodeStatusRecord | None:
    status = view.node_statuses.get(node.id)
    return status.record if status is not None and status.record.is_agent_too_old else None


def _has_expired(view: View, node: NodeRecord, now: datetime) -> bool:
    return not is_within_grace(view.cluster[CLUSTER_ID].record, node.not_after, now)


def _advise_on_expired(view: View, down: list[NodeRecord], now: datetime) -> str:
    """Return advice for nodes whose certificates expired too long ago to be renewed.

    Such nodes cannot reconnect without an operator. Returns "" if there are none in `down`.
    """
    expired = {
        node.name: node.not_after
        for node in down
        if not node.waits and _has_expired(view, node, now)
    }
    if not expired:
        return ""
    named = [f"{name} at {iso_time(expired[name])}" for name in sorted(expired)]
    return (
        f"these cannot return by themselves, because their certificates expired: "
        f"{join_first(named, MAX_NAMED)} (this manager's time is {iso_time(now.timestamp())}); "
        f"for each, {trust_advice(min(expired))}"
    )


def _list_agent_fixes(names: list[str]) -> list[Fix]:
    start = "systemctl start strongroom-agent"
    return [
        fix_on("node", names, "Start the agent, if it has stopped", start),
        # The log also names the command for a manager that has a new address.
        read_agent_log("If it runs, read its log", names),
    ]


def _list_task_findings(
    view: View, principal: Principal, code: Code, problems: list[tuple[TaskRecord, str]]
) -> Iterator[Finding]:
    """Yield findings for the tasks in `problems`, which all have a problem of the kind `code`.

    The first `MAX_NAMED` services each get a finding, such as "service web fails on node a". A last
    finding counts the remaining tasks.
    """
    named_as, counted_as = _TASK_PROBLEMS[code]
    total = len(problems)
    visible: dict[str, dict[str, str]] = {}  # service -> node -> problem
    services: dict[str, ServiceRecord] = {}
    for task, problem in problems:
        service = view.services.get(task.service_id)
        if service is not None and in_reach(principal, service.record.spec.labels):
            node = view.nodes.get(task.node_id)
            node_name = task.node_id if node is None else node.record.name
            visible.setdefault(service.record.name, {})[node_name] = problem
            services[service.record.name] = service.record
    named = sorted(visible)[:MAX_NAMED]
    for name in named:
        nodes = sorted(visible[name])
        problem = quote_as_text(visible[name][nodes[0]])
        where = f"node {nodes[0]}"
        if len(nodes) > 1:
            where = f"nodes {join_first(nodes, MAX_NODES)}; on {nodes[0]}"
        finding = findings.unhealthy(
            code,
            f"service {name} {named_as} on {where}: {problem}",
            findings.about("service", name),
            *(findings.about("node", node) for node in nodes[:MAX_NODES] if sees_all(principal)),
            step=_WEAK_POINTS.get(code, ""),
            see=f"service ps {name}",
        )
        suspect, labels = _find_blamed(view, code, services[name]), services[name].spec.labels
        fixes = []
        if suspect and in_reach(principal, rollout_resource(view, suspect).labels, Level.CONTROL):
            fixes = list(filter(None, [_propose_undo(view, suspect)]))
        if code is Code.SERVICE_FAILING and in_reach(principal, labels, Level.CONTROL):
            fixes += undo_advice.propose_start(view, services[name], MAX_NODES)
        if fixes:
            finding["fixes"] = fixes
        yield {**finding, **causes.blame_change(view, principal, suspect)}
    counts = total, sum(map(len, visible.values())), sum(len(visible[name]) for name in named)
    rest = {task.service_id for task, _ in problems} - {services[name].id for name in named}
    for finding in _count_rest(code, counted_as, counts, "service"):
        yield {**finding, **causes.blame_change(view, principal, _blame_all(view, code, rest))}


def _blame_all(view: View, code: Code, service_ids: set[ServiceId]) -> RolloutRecord | None:
    """Return the change that is blamed for one of the services, if it has reached all of them.

    There may be thousands, which is too many to judge one by one.
    """
    first = view.services.get_intact(min(service_ids, default=""))
    suspect = _find_blamed(view, code, first.record) if first is not None else None
    if suspect is None or not service_ids <= {target.service_id for target in suspect.targets}:
        return None
    return suspect


def _find_blamed(view: View, code: Code, service: ServiceRecord) -> RolloutRecord | None:
    """Return the recent change that may have caused the problem `code` of a service, or None.

    The change can be an update of `service`, or a rotation of one of its secrets.
    """
    if code in _WEAK_POINTS:
        return None
    if code is Code.NOTIFICATION_FAILED and service.spec.on_change is None:
        return None  # it is a volume's notification, which no setting of the service affects
    suspect = outcomes.find_suspect(view, service)
    if suspect is None:
        return None
    # A finished change has put its files in place. A later error, such as an expired certificate,
    # has another cause.
    statuses = view.task_statuses.intact(
        frozenset(task_id(ServiceId(service.id), target.node_id) for target in suspect.targets)
    )
    if suspect.state is RolloutState.FINISHED and any(status.record.error for status in statuses):
        return None
    # An older value neither repairs a notification nor enlarges a tmpfs.
    if suspect.secret_id is not None and code not in {Code.SERVICE_FAILING, Code.PROGRAM_OUTDATED}:
        return None
    has_paused = suspect.state is RolloutState.PAUSED and (
        service.id in outcomes.list_failed_services(suspect)
    )
    return suspect if has_paused or _propose_undo(view, suspect) else None


def _propose_undo(view: View, rollout: RolloutRecord) -> Fix | None:
    return undo_advice.propose_undo(view, rollout) or undo_advice.propose_new_value(view, rollout)


def _describe_exposure(view: View, principal: Principal, secret: SecretRecord) -> Finding:
    """Return the status finding for a secret that has an exposed version.

    It suggests a rotation only if that version is the primary. Older versions have been replaced
    already.
    """
    is_primary_exposed = has_leaked(secret.primary)
    entries = exposed_parts.find_entries(view, secret) if is_primary_exposed else []
    finding = findings.unhealthy(
        Code.SECRET_EXPOSED,
        f"secret {secret.name} {must_rotate(secret)}",
        findings.about("secret", secret.name),
        step=exposed_parts.PART_ADVICE if entries else "",
        see=f"secret versions {secret.name}",
    )
    if entries:
        fixes = exposed_parts.list_part_fixes(principal, secret, entries)
        return _with_fixes(finding, principal, secret.labels, fixes)
    # In place of an entered value, a generated one would be unknown to the third party.
    when, source = "Replace the credential where it is checked, then store the new value", "FILE"
    if secret.schedule is not None:
        when, source = "Rotate it as its schedule would", "--generate"
    elif can_generate_again(secret):
        when, source = "Generate a new value, as for the present one", "--generate"
    if is_rotated_by_hand(secret):
        when = "Let the application encrypt its data again by its own procedure, then store the key"
        source = "FILE"
    fixes = (
        [findings.fix(when, "secret", "rotate", secret.name, source)] if is_primary_exposed else []
    )
    return _with_fixes(finding, principal, secret.labels, fixes)


def _with_fixes(
    finding: Finding, principal: Principal, labels: Mapping[str, str], fixes: list[Fix]
) -> Finding:
    """Return `finding` with the suggested commands in `fixes`, if `principal` may run them.

    That depends on `labels`, the labels of the object that the commands would change. Without the
    permission, `finding` is returned unchanged.
    """
    may_fix = fixes and in_reach(principal, labels, Level.CONTROL)
    return {**finding, "fixes": fixes} if may_fix else finding


def _count_rest(
    code: Code, what: str, counts: tuple[int, int, int], kind: str
) -> Iterator[Finding]:
    """Yield a finding that says how many more objects have a problem, if there are more.

    `what` describes the problem. `kind` is the type of the objects, such as "service". `counts`
    says how many objects are affected, how many the operator may see, and how many earlier findings
    have named.
    """
    total, visible, named = counts
    if total > named:
        counted = f"{what}: {total - named}{' more' if named else ''}"
        if visible > named:
            yield findings.unhealthy(code, counted, findings.about(kind), see=f"{kind} ls")
        else:
            yield findings.unhealthy(code, counted, step=findings.ASK_AN_ADMIN)
