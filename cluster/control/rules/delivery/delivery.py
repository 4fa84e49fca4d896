"""Decides whether a node may have a service's files, and if not, why. Pure.

A node gets files only through a *task*, the record that places a service on it. But a task alone
proves too little. When an operator forbids a node a secret, its task stays in the store until
placement has moved it. And while a rollout is under way, a task may keep the service's earlier
settings (its *spec*), which refer to other secrets.

So all code that hands out files or places a task asks one list, `RULES`. The first refusal counts:

    rule          refuses if                                            the files on the node
    _Evicted      the node was removed from the cluster                 are removed
    _Reserved     the node is reserved for other services               are removed
    _Confined     a secret of the service is confined to other nodes    are removed
    _Signed       only signed images may have the files, and the        are removed
                  agent cannot check images
    _LostPolicy   the same, by a signing policy that a restore lost     are removed
    _Waiting      an operator has yet to admit the node again           stay as they are
    _Damaged      a record that the service needs cannot be read        stay as they are

Begin with `find_refusals`. A caller names itself with a `Path`, and where a rule treats one caller
differently, the rule says so. A node without a task meets no refusal here: `running_tasks` finds
nothing for it, so there is nothing to refuse or to deliver.

A reason names no label and no constraint, because an operator who may see a service may not see
those. Source: docs/design/internals.md#delivery-rules.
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
    """The part of the manager that asks the rules."""

    PLACEMENT = auto()
    """Choosing the nodes of a service. Also for the former task of a node that returns, and for the
    preview of a change."""
    SESSION = auto()
    """Sending files to a connected agent; this is how files are normally delivered."""
    ISSUE = auto()
    """Responding to a node that requests one of its assigned values with `POST /v1/issue`."""
    CERTIFICATE = auto()
    """Signing a service's certificate for a node."""
    REPORT = auto()
    """Reporting without delivering: `service ps`, or comparing a node with a restored store."""


@dataclass(frozen=True, slots=True)
class Needs:
    """What a service requires of a node: all that the rules know of the service."""

    name: str = ""
    labels: Mapping[str, str] | None = None
    """The service's labels; None if they are unknown, or if no particular service is meant."""
    confined: Sequence[SecretRecord] = ()
    """The service's secrets that only certain nodes may have."""
    has_policy: bool | None = False
    """Whether a signing policy applies to it; None: the policy's record is damaged."""
    is_damaged: bool = False
    """Whether the service's record, or a secret, config or policy that it needs, is unreadable."""


@dataclass(slots=True)
class AgentFacts:
    """What the rules know of a node's agent, mostly from its session."""

    checks_images: bool | None = None
    """Whether it can check the signature of a container's image; None: not known."""
    lost_policies: Collection[str] = ()
    """The names of the services whose signing policy the agent has but the store has lost."""
    sent: Mapping[str, ServiceAssignment] = field(default_factory=dict)
    """The assignments that were sent to the agent, by service id."""
    present: Container[str] | None = None
    """The ids of the services in the last manifest that it acknowledged; None: not known."""

    def may_hold(self, service_id: str) -> bool:
        """Return whether to assume that the node has the files in a service's receipts.

        If so, the signing policies of those secrets apply to the service. But a receipt can outlive
        its file, and only an acknowledgement of the service closes it. An agent that checks no
        images would be refused the service because of such a receipt, and so could never close it.
        Its receipts therefore stop counting once it has acknowledged a manifest without the
        service.
        """
        return self.checks_images or self.present is None or service_id in self.present


class Refusal(NamedTuple):
    """The reason why a node may not get a service's files, and what happens to those it has."""

    reason: str
    keeps_files: bool = False
    """Whether task and files stay as they are; otherwise the node loses them."""


class Rule(ABC):
    """One reason to refuse a node the files of a service.

    `explain` is the rule itself. The other two methods are short cuts for large clusters: they give
    the results of `explain` for all services of a node, and for many nodes, at once.
    """

    keeps_files = False
    """Whether a refused node retains its task and the files that it already has."""
    exempt: tuple[Path, ...] = ()
    """The paths on which the rule does not apply."""

    @abstractmethod
    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        """Return why the node may not have the service, or ""."""

    @abstractmethod
    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        """Return False if the rule cannot affect this node, so that `explain` can be skipped."""

    @abstractmethod
    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        """Return those of a pool's nodes that may get a new task of the service."""


class _Evicted(Rule):
    """A node that was removed from the cluster gets nothing. Reports still show what it had."""

    exempt = (Path.REPORT,)

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        return "" if node.revoked_at is None else f"node {node.name} was evicted"

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return node.revoked_at is not None

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return node_ids - pool.evicted if pool.evicted else node_ids


class _Reserved(Rule):
    """A reserved node gets only services that have one of the labels that it is reserved for."""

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
    """A confined secret goes only to nodes that satisfy its constraints."""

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
    """Return whether a restriction would remove files that no other node can get.

    A service with a damaged record cannot be delivered anywhere else, so a session leaves it to
    `_Damaged`, which keeps the files.
    """
    return needs.is_damaged and path is Path.SESSION


class _Signed(Rule):
    """A service under a signing policy goes only to agents that check images.

    The policy gives the files only to containers with a signed image. A caller of `/v1/issue` shows
    no image, so it is always refused. If it is not known whether an agent checks images, its tasks
    stay, but it gets no new one.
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
    """Like `_Signed`, for a policy that a node still has and that a restored store lacks.

    Only the manager of the node's session knows such a policy, from the agent's report.
    """

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        if needs.name not in agent.lost_policies or agent.checks_images:
            return ""
        return ONLY_VOLUMES if path is Path.ISSUE else NO_IMAGE_CHECK

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return bool(agent.lost_policies)

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return node_ids


class _Waiting(Rule):
    """A node that waits for admission, as after a restore, neither gets nor loses anything.

    The store may be out of date about the node, so an operator has to compare the two first.
    Reports show what the node would get. Its own requests fail before they come here, because its
    record names no certificate.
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

    Three paths are exempt. The service's certificate is still renewed. `/v1/issue` fails by itself
    if it reads such a record. And `service ps` has the reason from the agent's acknowledgement.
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
"""All delivery rules, in the order in which they are checked.

The first refusal counts, so the rules that remove files come before those that leave them: a
damaged record must not let an evicted node retain a secret.
"""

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
    """Return the services that a node is refused although it has their tasks, by service id.

    `tasks`: the tasks to judge; by default, the node's running tasks. The result is usually empty.
    """
    stored = view.nodes.get(node_id)
    if stored is None:
        gone = () if path is Path.REPORT else tasks or running_tasks(view, node_id)
        return {task.service_id: _NODE_GONE for task in gone}
    node = stored.record
    # Most nodes are subject to no rule at all. Then their services need not be read.
    rules = [
        rule for rule in RULES if path not in rule.exempt and rule.may_refuse(view, node, agent)
    ]
    if not rules:
        return {}
    return {
        task.service_id: refusal
        for task in tasks or running_tasks(view, node_id)
        if (
            refusal := _find_first_refusal(
                rules, path, _needs_of_task(view, task, agent), node, agent
            )
        )
    }


def running_tasks(view: View, node_id: NodeId) -> list[services.TaskRecord]:
    """Return the tasks through which a node can get files: those that are placed on it now.

    "Running" is the state of the task's record. It says nothing about the service's program.
    """
    tasks = view.tasks_of_node(node_id)
    return [task.record for task in tasks if task.record.state is services.TaskState.RUNNING]


def find_node_refusal(view: View, path: Path, node_id: str) -> Refusal | None:
    """Return the refusal that applies to every service on a node, such as its eviction, or None."""
    node = view.nodes.get(node_id)
    return (
        _NODE_GONE
        if node is None
        else _find_first_refusal(RULES, path, _ANY_SERVICE, node.record, _ANY_AGENT)
    )


def explain_unplaceable(needs: Needs, node: NodeRecord, checks_images: bool | None = None) -> str:
    """Return why placement must take a service from a node, or ""."""
    refusal = _find_first_refusal(RULES, Path.PLACEMENT, needs, node, AgentFacts(checks_images))
    return "" if refusal is None or refusal.keeps_files else refusal.reason


def select_nodes(needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
    """Return those of a pool's nodes that may get a new task, without a call for each of them."""
    for rule in RULES:
        node_ids = rule.select(needs, pool, node_ids)
    return node_ids


def is_service_frozen(view: View, service_id: str) -> bool:
    """Return whether a service is damaged, so that placement must leave its tasks as they are."""
    needs = Needs(is_damaged=_is_damaged(view, service_id))
    return _find_first_refusal(RULES, Path.PLACEMENT, needs, _ANY_NODE, _ANY_AGENT) is not None


def _find_first_refusal(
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

    `task`: if a rollout keeps this task at an earlier spec, that spec's confined secrets count too.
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

    A rollout may keep the task at an earlier spec. Even then the service's present labels count,
    because labels are rights, and the loss of a right does not wait for a rollout.
    """
    is_damaged = _is_damaged(view, task.service_id)
    stored = view.services.get_intact(task.service_id)
    if stored is None:
        # The service's record is damaged or gone. Its name still selects a signing policy.
        sent = agent.sent.get(task.service_id)
        name, labels, confined = sent.name if sent else "", None, []
        references: Iterable[services.SecretReference] = ()
    else:
        spec = (view.holds.spec(task) or stored.record).spec
        name, labels, references = stored.record.name, stored.record.spec.labels, spec.references
        confined = restrictions.confined_secrets(view, spec)
    # `_Signed` refuses only agents that are known not to check images. For all others, the policies
    # need not be looked up.
    if agent.checks_images is not False or not signing.has_policies(view):
        return Needs(name, labels, confined, is_damaged=is_damaged)
    secrets = {reference.source for reference in references if not reference.config}
    if agent.may_hold(task.service_id):
        secrets.update(signing.secrets_held(view, task.service_id, task.node_id))
    return Needs(name, labels, confined, _has_policy(view, name, secrets), is_damaged)


def _has_policy(view: View, service: str, secrets: Iterable[str]) -> bool | None:
    """Return whether a signing policy names the service or one of the secrets; None: damaged."""
    try:
        return bool(signing.policies_for(view, service, secrets))
    except IntegrityError:
        return None


def _is_damaged(view: View, service_id: str) -> bool:
    return bool(view.faults and view.services_with_damage([service_id]))
