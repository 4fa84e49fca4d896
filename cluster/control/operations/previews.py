"""Performs dry runs, so that a command can validate several changes before it makes any.

A dry run executes the real operation without committing it, so it checks the same rights and
limits, and raises the same errors.
"""

import dataclasses
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from strongroom.cluster.control.operations.nodes import Nodes
from strongroom.cluster.control.operations.restrictions import describe_impact
from strongroom.cluster.control.operations.scheduled import Scheduled
from strongroom.cluster.control.operations.secrets import SECRETS, Secrets
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.policy import Action
from strongroom.cluster.control.requests import RequestContext, Requests
from strongroom.cluster.control.rules.delivery.delivery import explain_unplaceable, needs_of
from strongroom.cluster.control.rules.placement.returned_nodes import list_retained_tasks
from strongroom.cluster.control.rules.secrets.versions import changed_terms
from strongroom.cluster.control.rules.services.constraints import parse_constraint, unfit
from strongroom.cluster.protocol.api import previews as api
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.steps import Create, Replace, Step
from strongroom.cluster.store.view import View


@dataclasses.dataclass(frozen=True, slots=True)
class Previews:
    """Dry runs of changes. Each method raises the errors that the real change would raise."""

    requests: Requests
    nodes: Nodes
    secrets: Secrets
    scheduled: Scheduled
    services: Services

    async def preview_node(
        self, context: RequestContext, name: str, body: NodeChange
    ) -> api.NodePreview:
        """Return the result of a node update without applying the update.

        The result includes the tasks that would have to leave the node.
        """
        steps: list[Step] = []
        await self.nodes.update(dataclasses.replace(context, previewed=steps), name, body)
        view, node = self.requests.store.view, _find_written(steps, NodeRecord)
        leaving = [(service, node) for service in _excluded_services(view, node)]
        return {
            "name": node.name,
            "labels": node.labels,
            "availability": node.availability.value,
            **describe_impact(view, context.principal, leaving, (), ()),
            "needs_confirmation": False,
        }

    async def check_secret(
        self, context: RequestContext, name: str, body: api.SecretPlan
    ) -> api.ValidPlan:
        """Check that a secret could be created or changed as `body` describes; store nothing.

        A rotation schedule in `body` is checked against the secret as it would be after the change.
        """
        steps: list[Step] = []
        context = dataclasses.replace(context, previewed=steps)
        if body.is_new:
            value = SecretBytes(b"-")
            await self.secrets.create(
                context, name, body.labels, value, body.terms, confine=body.confine
            )
            secret = _find_written(steps, SecretRecord)
        else:
            secret = self._apply_terms(context, name, body)
        if body.abandoned_version is not None:
            await self.scheduled.abandon_revocation(context, name, body.abandoned_version)
        if body.ends_schedule:
            await self.scheduled.remove_schedule(context, name)
        elif body.schedule is not None:
            self.scheduled.check_schedule(context.principal, secret, body.schedule)
        return {"name": name}

    async def check_service(
        self, context: RequestContext, name: str, body: api.ServicePlan
    ) -> api.ValidPlan:
        """Validate the creation or update of a service, without storing it."""
        context = dataclasses.replace(context, previewed=[])
        if not body.is_new:
            await self.services.update(context, name, body.spec)
        elif body.spec.name == name:
            await self.services.create(context, body.spec)
        else:
            raise InvalidRequest("the spec names another service than the path; give one name")
        return {"name": name}

    def _apply_terms(
        self, context: RequestContext, name: str, plan: api.SecretPlan
    ) -> SecretRecord:
        view = self.requests.store.view
        self.requests.check(context.principal, Action.SECRET_UPDATE, SECRETS.resource(view, name))
        secret = SECRETS.get(view, name).record
        if plan.terms == VersionTerms():
            return secret
        # A new overlap need not fit a period that is about to change.
        has_new_period = plan.schedule is not None and plan.schedule.every_s is not None
        base = replace(secret, schedule=None) if plan.ends_schedule or has_new_period else secret
        changed = changed_terms(base, plan.terms, self.requests.clock.now_s())
        return replace(changed, schedule=secret.schedule)


def _find_written[R: Record](steps: Sequence[Step], kind: type[R]) -> R:
    records = (step.record for step in steps if isinstance(step, Create | Replace))
    return next(record for record in records if isinstance(record, kind))


def _excluded_services(view: View, node: NodeRecord) -> Iterator[ServiceRecord]:
    """Yield the services whose tasks would have to leave a node after a planned update.

    `node` is the node's record as it would be after the update.
    """
    tasks = {
        str(task.record.service_id): task.record for task in view.tasks_of_node(NodeId(node.id))
    }
    tasks |= {
        task.service_id: task for task in list_retained_tasks(view) if task.node_id == node.id
    }
    for service in (stored.record for stored in view.services.intact(frozenset(tasks))):
        needs = needs_of(view, service, tasks[service.id])
        constraints = map(parse_constraint, service.spec.constraints)
        if unfit(node, constraints) or explain_unplaceable(needs, node):
            yield service
