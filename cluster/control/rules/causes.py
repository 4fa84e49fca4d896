"""Links the findings of `strongroom status` that have one cause. Pure.

One dead node takes a task from each of its services, and delays rotations and revocations. Each of
these is a finding, because programs and alerts watch them by their codes. But a person needs one
problem with one repair, and only the manager has the records that show what belongs together.

So the source of a finding adds a `Link` to it, as in `finding | link`, and `link_causes` completes
the links of a whole report. Clients only join the findings that have the same `group`. A link names
only what the reader may see.
"""

import zlib
from collections.abc import Iterable, Sequence
from typing import Final, NotRequired, TypedDict

from strongroom.cluster.control.policy import Principal, in_reach
from strongroom.cluster.control.rules.findings import about, sees_nodes
from strongroom.cluster.control.rules.recovery.nodes_ahead import get_open_report
from strongroom.cluster.protocol.api.status import Cause, Finding
from strongroom.cluster.protocol.finding_codes import FAILED_CHANGE, Code
from strongroom.cluster.store.records.deliveries import RolloutRecord
from strongroom.cluster.store.records.members import UNRESPONSIVE, NodeRecord, NodeState
from strongroom.cluster.store.suspensions import DELIVERIES
from strongroom.cluster.store.view import View

MAX_NAMED: Final = 10
"""The maximum number of nodes that a cause names."""
_CONSEQUENCES: Final = {
    Code.NO_MAJORITY: {Code.STORE_UNWRITABLE, Code.WRITES_SLOW, Code.MANAGER_DOWN},
    Code.ENGINE_ALARM: {Code.STORE_UNWRITABLE, Code.ENGINE_NEARLY_FULL},
    Code.DATA_DAMAGED: {Code.WORK_SUSPENDED},
}
"""The problems of the whole cluster, each with the codes that it explains whenever it exists."""
_OF_FULL_DISK: Final = {Code.NO_MAJORITY, Code.WRITES_SLOW, Code.ENGINE_ALARM}
"""What a manager reports because its own disk is full. For example, its etcd ends."""


class Link(TypedDict):
    """The fields that tie a finding to its cause; empty if it has no known cause."""

    group: NotRequired[str]
    cause: NotRequired[Cause]


BLAME_DAMAGE: Final[Link] = {
    "group": Code.DATA_DAMAGED.value,
    "cause": {"code": Code.DATA_DAMAGED.value, "objects": [about("cluster")]},
}
"""The link for work that is suspended because of damaged records."""


def find_absence(view: View, node: NodeRecord) -> Code | None:
    """Return the code of the finding that reports `node` as missing, or None if it is not.

    Normally only the state DOWN counts. After a restore, a node cannot connect until it is
    admitted. Such a node is also missing if its state is UNKNOWN.
    """
    stored = view.node_statuses.get(node.id)
    if node.revoked_at is not None or stored is None or stored.record.state is NodeState.READY:
        return None
    if node.waits:
        is_ahead = get_open_report(view, node) is not None
        return Code.NODE_AHEAD_OF_STORE if is_ahead else Code.NODE_AWAITS_ADMISSION
    if stored.record.is_agent_too_old:
        return Code.NODE_AGENT_TOO_OLD
    return Code.NODE_DOWN if stored.record.state is NodeState.DOWN else None


def is_hung(view: View, node_id: str) -> bool:
    """Return whether a node has a session, but acknowledges nothing."""
    stored = view.node_statuses.get_intact(node_id)
    return stored is not None and stored.record.shown_state == UNRESPONSIVE


def blame_nodes(view: View, principal: Principal | None, nodes: Iterable[NodeRecord]) -> Link:
    """Return the link for something that waits for `nodes`, if all are missing or hang alike."""
    names: set[str] = set()
    code = None
    for node in nodes:
        hang = Code.NODE_ACKNOWLEDGES_NOTHING if is_hung(view, node.id) else None
        own = find_absence(view, node) or hang
        if own is None or code not in {None, own}:
            return {}
        code = own
        names.add(node.name)
    if code is None:
        return {}
    if code is Code.NODE_ACKNOWLEDGES_NOTHING and DELIVERIES in view.suspensions.reasons:
        return BLAME_DAMAGE
    may_name = principal is not None and sees_nodes(principal)
    objects = [about("node", name) for name in sorted(names)[:MAX_NAMED] if may_name]
    return {"group": code.value, "cause": {"code": code.value, "objects": objects}}


def blame_manager(name: str) -> Link:
    """Return the link for something that waits for a manager that is down."""
    cause: Cause = {"code": Code.MANAGER_DOWN.value, "objects": [about("manager", name)]}
    return {"group": f"{Code.MANAGER_DOWN}/{name}", "cause": cause}


def blame_change(view: View, principal: Principal | None, rollout: RolloutRecord | None) -> Link:
    """Return the link for a consequence of the change that `rollout` delivers, if there is one."""
    if rollout is None:
        return {}
    # The rollout may be another team's, so the group does not reveal its id.
    link: Link = {"group": f"{FAILED_CHANGE}/{zlib.crc32(rollout.id.encode()):08x}"}
    if secret := view.secrets.get_intact(rollout.secret_id or ""):
        kind, labels = "secret", secret.record.labels
    elif service := view.services.get_intact(rollout.service_id or ""):
        kind, labels = "service", service.record.spec.labels
    else:
        return link
    if principal is not None and in_reach(principal, labels):
        objects = [about("rollout", rollout.id), about(kind, rollout.name)]
        link["cause"] = {"code": FAILED_CHANGE, "objects": objects}
    return link


def as_cause(link: Link) -> Link:
    """Return the link for the finding that is itself the cause which `link` names."""
    return {"group": link["group"]} if "group" in link else {}


def link_causes(findings: Sequence[Finding], *, is_disk_full: bool = False) -> list[Finding]:
    """Return a report's findings, with the links between the problems of the whole cluster.

    A finding whose code others give as their group joins that group. `is_disk_full` says that this
    manager cannot write because of its own disk.
    """
    linked = list(findings)
    for code, effects in _CONSEQUENCES.items():
        if not (is_disk_full and code in _OF_FULL_DISK):
            linked = _link_effects(linked, code, effects)
    if is_disk_full:
        is_cut_off = any(finding["code"] == Code.NO_MAJORITY for finding in linked)
        effects = _OF_FULL_DISK | ({Code.MANAGER_DOWN} if is_cut_off else set())
        linked = _link_effects(linked, Code.STORE_UNWRITABLE, effects)
    groups = {finding.get("group") for finding in linked}
    return [
        {**finding, "group": finding["code"]}
        if finding["code"] in groups and "group" not in finding
        else finding
        for finding in linked
    ]


def _link_effects(findings: list[Finding], code: Code, effects: set[Code]) -> list[Finding]:
    """Link the findings with a code in `effects`, and their own consequences, to `code`."""
    if all(finding["code"] != code for finding in findings):
        return findings
    cause: Cause = {"code": code.value, "objects": [about("cluster")]}
    return [
        {**finding, "group": code.value, "cause": cause}
        if finding["code"] in effects
        or ("cause" in finding and finding["cause"]["code"] in effects)
        else finding
        for finding in findings
    ]
