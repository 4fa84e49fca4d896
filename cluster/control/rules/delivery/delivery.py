"""Decides whether a node may have a service's files, and if not, why. Pure.

A node gets files only through a *task*, the record that places a service on the node. But having
a task is not enough. After an operator has banned a secret from a node, the task still exists
until the manager moves it to another node. And during a rollout, a task may still have the
service's earlier settings (its *spec*), which refer to other secrets.

So all code that delivers files or places a task checks the list `RULES`. The first refusal wins:

    rule          refuses if                                            the files on the node
    _Evicted      the node was removed from the cluster                 are removed
    _Reserved     the node is reserved for other services               are removed
    _Confined     a secret of the service is confined to other nodes    are removed
    _Signed       only signed images may have the files, and the        are removed
                  agent cannot check images
    _LostPolicy   a restore lost the service's signing policy, and      are removed
                  the agent cannot check images
    _Waiting      an operator has yet to admit the node again           stay as they are
    _Damaged      a record that the service needs cannot be read        stay as they are

Begin with `find_refusals`. Its `Path` argument says why the rules are being checked, because some
rules have exceptions, for example for reports. A node gets files only for its `running_tasks`.

The message of a refusal quotes no labels or constraints, because its reader might not be allowed
to see them. Source: docs/design/internals.md#delivery-rules.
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
    """The code path that is checking the delivery rules. Some paths skip some rules."""

    PLACEMENT = auto()
    """The manager is choosing the nodes for a service, or previewing that choice.

    This includes deciding whether a node that reconnects may keep the files of a former task.
    """
    SESSION = auto()
    """Sending files to a connected agent; this is how files are normally delivered."""
    ISSUE = auto()
    """Responding to `POST /v1/issue`, with which a node requests a secret value directly."""
    CERTIFICATE = auto()
    """Signing a service's certificate for a node."""
    REPORT = auto()
    """The manager is only reporting what a node would get, as for `service ps`."""


@dataclass(frozen=True, slots=True)
class Needs:
    """The properties of a service that determine which nodes may receive its files."""

    name: str = ""
    labels: Mapping[str, str] | None = None
    """The service's labels, or None if they are unknown. None skips the rule for reserved nodes."""
    confined: Sequence[SecretRecord] = ()
    """The service's secrets that only certain nodes may have."""
    has_policy: bool | None = False
    """Whether a signing policy applies to the service, or None if the policy is unreadable."""
    is_damaged: bool = False
    """Whether the service's record, or a secret, config or policy that it needs, is unreadable."""


@dataclass(slots=True)
class AgentFacts:
    """The information about a node's agent that the delivery rules need.

    Most of it comes from the agent's session.
    """

    checks_images: bool | None = None
    """Whether the agent can verify the signatures of container images, or None if unknown."""
    lost_policies: Collection[str] = ()
    """The names of the services whose signing policy was lost in a restore.

    The backup was older than the policy, but the agent still has a copy of the policy.
    """
    sent: Mapping[str, ServiceAssignment] = field(default_factory=dict)
    """The assignments that were sent to the agent, keyed by service id."""
    present: Container[str] | None = None
    """The ids of the services that the agent last confirmed having, or None if unknown."""

    def may_hold(self, service_id: str) -> bool:
        """Return whether to assume that the node still has the files in a service's receipts.

        If so, the signing policies of those files still apply to the service.

        The result is False in one case: the agent does not verify images, and has confirmed that
        the service is gone. Without this exception, an outdated receipt would block that agent
        forever. The policy would forbid new deliveries, and only a new delivery updates the
        receipt.
        """
        return self.checks_images or self.present is None or service_id in self.present


class Refusal(NamedTuple):
    """The reason why a node is refused a service's files, and whether existing files stay."""

    reason: str
    keeps_files: bool = False
    """True if the node keeps the task and its existing files, False if they are removed."""
    is_for_signing: bool = False
    """Whether an image signing policy is the cause."""


class Rule(ABC):
    """The base class for rules that can forbid delivering a service's files to a node.

    `explain` is the rule itself: it checks one service on one node. `may_refuse` and `select` are
    shortcuts for large clusters. Their results must agree with `explain`.
    """

    keeps_files = False
    """Whether a refused node retains its task and the files that it already has."""
    is_for_signing = False
    exempt: tuple[Path, ...] = ()
    """The purposes, such as `Path.REPORT`, for which this rule is skipped."""

    @abstractmethod
    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        """Return why this rule forbids the service on `node`, or "" if the rule allows it."""

    @abstractmethod
    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        """Return False if the rule cannot affect this node, so that `explain` can be skipped."""

    @abstractmethod
    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        """Return the subset of `node_ids` on which this rule allows a new task of the service."""


class _Evicted(Rule):
    """The rule that a removed node gets no files. Reports still show the node's former files."""

    exempt = (Path.REPORT,)

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        return "" if node.revoked_at is None else f"node {node.name} was removed"

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return node.revoked_at is not None

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return node_ids - pool.evicted if pool.evicted else node_ids


class _Reserved(Rule):
    """The rule for reserved nodes: a service must have a label that the node is reserved for."""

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
    """The rule that a secret goes only to nodes that satisfy the secret's constraints."""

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
    """Return whether a service's files must stay on their node because of a damaged record.

    Reserving a node or confining a secret can force a service to move. But a service that needs a
    damaged record cannot be delivered anywhere else. So the agent's session (`Path.SESSION`) leaves
    the files where they are. For any other `path`, the result is False.
    """
    return needs.is_damaged and path is Path.SESSION


class _Signed(Rule):
    """The rule that a service with a signing policy needs an agent that can verify images.

    The policy allows the service's files only in containers with a signed image. A direct request
    for a value (`/v1/issue`) has no image to verify, so it is always refused.

    If an agent's ability to verify images is unknown, its existing tasks stay. It gets no new task
    of such a service.
    """

    is_for_signing = True

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        if needs.has_policy is not False and path is Path.ISSUE:
            return ONLY_VOLUMES
        return NO_IMAGE_CHECK if needs.has_policy and agent.checks_images is False else ""

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return agent.checks_images is False and signing.has_policies(view)

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return node_ids & pool.checking_images if needs.has_policy else node_ids


class _LostPolicy(Rule):
    """The rule that a signing policy still applies after a restore has lost it.

    An agent may still have a policy that is newer than the backup. It reports the policy to the
    manager that it is connected to. That manager then delivers the service only if the agent can
    verify images. No other manager knows of the policy.
    """

    is_for_signing = True

    def explain(self, path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts) -> str:
        if needs.name not in agent.lost_policies or agent.checks_images:
            return ""
        return ONLY_VOLUMES if path is Path.ISSUE else NO_IMAGE_CHECK

    def may_refuse(self, view: View, node: NodeRecord, agent: AgentFacts) -> bool:
        return bool(agent.lost_policies)

    def select(self, needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
        return node_ids


class _Waiting(Rule):
    """The rule that a node's files stay unchanged while the node waits to be admitted.

    After a restore, the node may have newer files than the store, so an operator must compare them
    first. Until then, the node's own requests fail authentication.

    Reports for operators skip this rule. They show what the node would get once admitted.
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
    """The rule that a service's tasks and files stay unchanged if it needs a damaged record.

    There are three exceptions:

    - The service's certificate is still renewed.
    - A direct request for a value (`/v1/issue`) skips the rule. It fails anyway if it reads a
      damaged record.
    - Reports for operators skip the rule. `service ps` already shows the agent's own error.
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

The first refusal wins, so rules that remove files come before rules that leave files in place.
Otherwise a damaged record could let an evicted node retain a secret.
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
    """Check a node's tasks against the delivery rules, and return the refusals.

    The result maps service ids to refusals, and is usually empty. `tasks` defaults to the node's
    running tasks.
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
    """Return the tasks currently placed on a node. The node gets files only for these tasks.

    "Running" is the state of the task's record. It says nothing about the service's program.
    """
    tasks = view.tasks_of_node(node_id)
    return [task.record for task in tasks if task.record.state is services.TaskState.RUNNING]


def find_node_refusal(view: View, path: Path, node_id: str) -> Refusal | None:
    """Return the reason why a node may get no files at all, such as an eviction, or None."""
    node = view.nodes.get(node_id)
    return (
        _NODE_GONE
        if node is None
        else _find_first_refusal(RULES, path, _ANY_SERVICE, node.record, _ANY_AGENT)
    )


def explain_unplaceable(needs: Needs, node: NodeRecord, checks_images: bool | None = None) -> str:
    """Return why a service's task must be removed from `node`, or "" if the task may stay."""
    refusal = _find_first_refusal(RULES, Path.PLACEMENT, needs, node, AgentFacts(checks_images))
    return "" if refusal is None or refusal.keeps_files else refusal.reason


def select_nodes(needs: Needs, pool: NodePool, node_ids: set[str]) -> set[str]:
    """Return the subset of `node_ids` on which all rules allow a new task of the service.

    This is faster than checking each node separately.
    """
    for rule in RULES:
        node_ids = rule.select(needs, pool, node_ids)
    return node_ids


def is_service_frozen(view: View, service_id: str) -> bool:
    """Return whether a service's tasks must stay unchanged because it needs a damaged record."""
    needs = Needs(is_damaged=_is_damaged(view, service_id))
    return _find_first_refusal(RULES, Path.PLACEMENT, needs, _ANY_NODE, _ANY_AGENT) is not None


def _find_first_refusal(
    rules: Iterable[Rule], path: Path, needs: Needs, node: NodeRecord, agent: AgentFacts
) -> Refusal | None:
    for rule in rules:
        if path not in rule.exempt and (reason := rule.explain(path, needs, node, agent)):
            return Refusal(reason, rule.keeps_files, rule.is_for_signing)
    return None


def needs_of(
    view: View, service: services.ServiceRecord, task: services.TaskRecord | None = None
) -> Needs:
    """Return the requirements that a node must meet to receive a service's files.

    They come from the service's current settings. During a rollout, `task` may still use earlier
    settings. The confined secrets in the earlier settings then count too.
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
    """Return the requirements that a node must meet to receive the files of `task`.

    During a rollout, the task may still use the service's earlier settings. The secrets are then
    taken from those settings. The labels always come from the current settings: labels give access,
    and a loss of access must not wait for a rollout.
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
    """Return whether a signing policy applies to `service` or to any of `secrets`.

    Returns None if a policy's record is damaged.
    """
    try:
        return bool(signing.policies_for(view, service, secrets))
    except IntegrityError:
        return None


def _is_damaged(view: View, service_id: str) -> bool:
    return bool(view.faults and view.services_with_damage([service_id]))
