"""May this node have this service's files, and if not, why? Pure.

A node gets files only through a task. `RULES` lists what can still refuse them, and the first
refusal counts. Every path asks the same list: placement may lag, and a rollout may hold a task at
an earlier spec, so a task alone proves nothing. Where a path differs, the rule says so.

Reasons name no label and no constraint: whoever sees a service may not see those. Source:
docs/design/internals.md#delivery-rules.
"""

# ruff: noqa: ARG002  # all rules have the same parameters

from abc import ABC, abstractmethod
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple

from strongroom.cluster.control.rules.delivery import restrictions
from strongroom.cluster.control.rules.services.constraints import NodePool
from strongroom.cluster.protocol.errors import IntegrityError
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.wire import ServiceAssignment
from strongroom.cluster.store import signing
from strongroom.cluster.store.records import services
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View

TO_CHECK_IMAGES: Final = "upgrade the agent, and run it as Docker's plugin with --engine-socket"
NO_IMAGE_CHECK: Final = (
    f"it has a signing policy, and this node's agent cannot check images; {TO_CHECK_IMAGES}"
)
ONLY_VOLUMES: Final = "the service has a signing policy; read the file in its volume"
DAMAGED: Final = (
    "a stored secret or config that it needs is damaged, so its files stay as they are; see "
    "docs/how-to/audit.md#integrity"
)


class Path(Enum):
    """Who asks."""

    PLACEMENT = auto()
    """Also for the former task of a node that returns, and for the preview of a change."""
    SESSION = auto()
    ISSUE = auto()
    CERTIFICATE = auto()
    REPORT = auto()
    """`service ps`, and the comparison of a node's files with a restored store."""


@dataclass(frozen=True, slots=True)
class Needs:
    """What the rules know of a service."""

    name: str = ""
    labels: Mapping[str, str] | None = None
    """None: not known, or the question is about any service."""
    confined: Sequence[SecretRecord] = ()
    has_policy: bool | None = False
    """Whether a signing policy applies; None: it is damaged."""
    is_damaged: bool = False


@dataclass(slots=True)
class AgentFacts:
    """What the rules know of a node's agent."""

    checks_images: bool | None = None
    """None: not known."""
    lost_policies: Collection[str] = ()
    """The names of the services for which it has a signing policy that the store lacks."""
    sent: Mapping[str, ServiceAssignment] = field(default_factory=dict)
    """Its assignments, by service id."""
    present: Container[str] | None = None
    """The services of the last manifest that it acked; None: not known."""

    def may_hold(self, service_id: str) -> bool:
        """Return whether the policies of the secrets in a service's open receipts count.

        Receipts can outlive their files, and only an ack of the service closes them. So they must
        not keep a service from the agent for ever.
        """
        return self.checks_images or self.present is None or service_id in self.present


class Refusal(NamedTuple):
    """Why a node gets nothing new of a service."""

    reason: str
    keeps_files: bool = False
    """Whether task and files stay as they are; otherwise the node loses them."""


class Rule(ABC):
    """One reason to refuse.

    `may_refuse` and `select` give the results of `explain` for many services or nodes at once.
    """

    keeps_files = False
    exempt: tuple[Path, ...] = ()

    @abstractmethod
    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        """Return why the node may not have the service, or ""."""

    @abstractmethod
    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        """Return False if the rule refuses this node no service."""

    @abstractmethod
    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        """Return those of a pool's nodes that may get a new task of the service."""


class _Evicted(Rule):
    """A removed node has nothing. Reports still show what it had."""

    exempt = (Path.REPORT,)

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        return "" if node.revoked_at is None else f"node {node.name} was evicted"

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return node.revoked_at is not None

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return node_ids - pool.evicted if pool.evicted else node_ids


class _Reserved(Rule):
    """A reserved node has only services with one of its labels."""

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        if needs.labels is None or restrictions.accepts(node, needs.labels):
            return ""
        if _cannot_move(path, needs):
            return ""
        return f"node {node.name} is reserved for a label that the service lacks"

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return bool(node.reserved_for)

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return pool.accepting(node_ids, needs.labels or {})


class _Confined(Rule):
    """A confined secret is only on nodes that satisfy its constraints."""

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        for secret in needs.confined:
            if not (restrictions.may_hold(node, secret) or _cannot_move(path, needs)):
                return f"secret {secret.name} is confined to other nodes than {node.name}"
        return ""

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return view.has_confined_secrets

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        for secret in needs.confined:
            node_ids = node_ids & pool.fitting(secret.confined_to)
        return node_ids


def _cannot_move(path: Path, needs: Needs) -> bool:
    """Return whether a restriction would remove files that no other node can get."""
    return needs.is_damaged and path is Path.SESSION


class _Signed(Rule):
    """A service under a signing policy is only with agents that check images.

    A caller of `/v1/issue` shows no image. Where the agent is not known, a task stays, but no new
    one is placed.
    """

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        if needs.has_policy is not False and path is Path.ISSUE:
            return ONLY_VOLUMES
        return NO_IMAGE_CHECK if needs.has_policy and agent.checks_images is False else ""

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return agent.checks_images is False and signing.has_policies(view)

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return node_ids & pool.checking_images if needs.has_policy else node_ids


class _LostPolicy(Rule):
    """The same for a policy that a restore lost. Only the manager of the node's session knows."""

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        if needs.name not in agent.lost_policies or agent.checks_images:
            return ""
        return ONLY_VOLUMES if path is Path.ISSUE else NO_IMAGE_CHECK

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return bool(agent.lost_policies)

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return node_ids


class _Waiting(Rule):
    """A node that waits for admission neither gets nor loses anything.

    Reports show what it would get. Its own requests fail earlier: no certificate is on its record.
    """

    keeps_files = True
    exempt = (Path.REPORT,)

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        return f"node {node.name} waits for admission" if node.waits else ""

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return node.waits

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return node_ids  # a pool has only ready nodes


class _Damaged(Rule):
    """A service that needs a damaged record stays where it is, with the files that it has.

    Its certificate is still renewed. `/v1/issue` fails when it reads such a record, and `service
    ps` has the reason from the agent's ack.
    """

    keeps_files = True
    exempt = (Path.ISSUE, Path.CERTIFICATE, Path.REPORT)

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        return DAMAGED if needs.is_damaged else ""

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return bool(view.faults)

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return node_ids  # the planner drops all its changes; see `is_service_frozen`


RULES: Final = (
    _Evicted(),
    _Reserved(),
    _Confined(),
    _Signed(),
    _LostPolicy(),
    _Waiting(),
    _Damaged(),
)
"""Those that take files come before those that keep them."""

_ANY_SERVICE: Final = Needs()
_ANY_AGENT: Final = AgentFacts()
_ANY_NODE: Final = NodeRecord(id="", name="", created_at=0.0, serials=("",))
_NODE_GONE: Final = Refusal("its node is gone")


def find_refusals(
    view: View,
    path: Path,
    node_id: NodeId,
    agent: AgentFacts = _ANY_AGENT,
    tasks: Sequence[services.TaskRecord] = (),
) -> dict[str, Refusal]:
    """Return the refusals of `tasks`, by service id; without any, of the node's running tasks."""
    stored = view.nodes.get(node_id)
    if stored is None:
        gone = () if path is Path.REPORT else tasks or running_tasks(view, node_id)
        return {task.service_id: _NODE_GONE for task in gone}
    node = stored.record
    rules = [
        rule for rule in RULES if path not in rule.exempt and rule.may_refuse(view, node, agent)
    ]
    if not rules:
        return {}
    return {
        task.service_id: refusal
        for task in tasks or running_tasks(view, node_id)
        if (refusal := _ask(rules, path, _needs_of_task(view, task, agent), node, agent))
    }


def running_tasks(view: View, node_id: NodeId) -> list[services.TaskRecord]:
    """Return the tasks through which a node can get files."""
    tasks = view.tasks_of_node(node_id)
    return [task.record for task in tasks if task.record.state is services.TaskState.RUNNING]


def find_node_refusal(view: View, path: Path, node_id: str) -> Refusal | None:
    """Return the refusal that holds for every service on a node, if there is one."""
    node = view.nodes.get(node_id)
    return _NODE_GONE if node is None else _ask(RULES, path, _ANY_SERVICE, node.record, _ANY_AGENT)


def explain_unplaceable(needs: Needs, node: NodeRecord, checks_images: bool | None = None) -> str:
    """Return why placement takes a service from a node, or ""."""
    refusal = _ask(RULES, Path.PLACEMENT, needs, node, AgentFacts(checks_images))
    return "" if refusal is None or refusal.keeps_files else refusal.reason


def select_nodes(needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
    """Return those of a pool's nodes that may get a new task, without a call for each of them."""
    for rule in RULES:
        node_ids = rule.select(needs, pool, node_ids)
    return node_ids


def is_service_frozen(view: View, service_id: str) -> bool:
    """Return whether placement must neither add nor remove a task of a service."""
    needs = Needs(is_damaged=_is_damaged(view, service_id))
    return _ask(RULES, Path.PLACEMENT, needs, _ANY_NODE, _ANY_AGENT) is not None


def _ask(
    rules: Iterable[Rule], path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts
) -> Refusal | None:
    for rule in rules:
        if path not in rule.exempt and (reason := rule.explain(path, needs, node, agent)):
            return Refusal(reason, rule.keeps_files)
    return None


def needs_of(
    view: View, service: services.ServiceRecord, task: services.TaskRecord | None = None
) -> Needs:
    """Return the needs of a service's present spec, for placement.

    `task`: the confined secrets of the spec that a rollout holds it at count too.
    """
    confined = restrictions.confined_secrets(view, service.spec)
    if task is not None and (earlier := view.holds.spec(task)) is not None:
        confined += restrictions.confined_secrets(view, earlier.spec)
    has_policy = signing.has_policies(view) and _has_policy(
        view, service.name, signing.secrets_referred_to(service)
    )
    is_damaged = _is_damaged(view, service.id)
    return Needs(service.name, service.spec.labels, confined, has_policy, is_damaged)


def _needs_of_task(view: View, task: services.TaskRecord, agent: AgentFacts) -> Needs:
    """Return the needs of the spec that the task would be sent.

    The present labels count also for an earlier spec that a rollout keeps, because labels are
    rights.
    """
    is_damaged = _is_damaged(view, task.service_id)
    stored = view.services.get_intact(task.service_id)
    if stored is None:
        sent = agent.sent.get(task.service_id)
        name, labels, confined = sent.name if sent else "", None, []
        references: Iterable[services.SecretReference] = ()
    else:
        spec = (view.holds.spec(task) or stored.record).spec
        name, labels, references = stored.record.name, stored.record.spec.labels, spec.references
        confined = restrictions.confined_secrets(view, spec)
    if agent.checks_images is not False or not signing.has_policies(view):
        return Needs(name, labels, confined, is_damaged=is_damaged)
    secrets = {reference.source for reference in references if not reference.config}
    if agent.may_hold(task.service_id):
        secrets.update(signing.secrets_held(view, task.service_id, task.node_id))
    return Needs(name, labels, confined, _has_policy(view, name, secrets), is_damaged)


def _has_policy(view: View, service: str, secrets: Iterable[str]) -> bool | None:
    try:
        return bool(signing.policies_for(view, service, secrets))
    except IntegrityError:
        return None


def _is_damaged(view: View, service_id: str) -> bool:
    return bool(view.faults and view.services_with_damage([service_id]))
