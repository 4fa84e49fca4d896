"""`docker service`: lists, updates, rolls back and removes services."""

from typing import Final

from strongroom.cluster.control.operations.rollouts import RolloutStatus
from strongroom.cluster.control.operations.services import Services, get_service, service_resource
from strongroom.cluster.control.policy import Action, Principal, in_reach
from strongroom.cluster.control.requests import RequestContext, Requests
from strongroom.cluster.control.rules import responses
from strongroom.cluster.features.docker_api import lookup, shapes
from strongroom.cluster.features.docker_api.filters import Filters
from strongroom.cluster.features.docker_api.router import DockerRouter
from strongroom.cluster.features.docker_api.service_specs import SourceIds, changed_spec
from strongroom.cluster.protocol.api import docker as api
from strongroom.cluster.protocol.api.service_specs import ServiceDraft
from strongroom.cluster.protocol.api.services import Service
from strongroom.cluster.protocol.errors import InvalidRequest, StaleVersion
from strongroom.cluster.store.view import View

_FILTERS: Final = ("id", "name", "label", "mode", "runtime")


def add_services(router: DockerRouter, requests: Requests, services: Services) -> None:
    """Add the routes for `docker service` to `router`."""
    view = requests.store.view

    @router.query(api.docker_list_services)
    async def list_services(principal: Principal, *, filters: str = "") -> list[api.DockerService]:
        wanted = Filters(filters, _FILTERS)
        return [
            shapes.service(service, _source_ids(view, service))
            for service in lookup.listed(principal, view.services, services.list, wanted)
            if wanted.matches("mode", "global" if service["spec"]["global"] else "replicated")
            and wanted.matches("runtime", "container")
        ]

    @router.query(api.docker_inspect_service)
    async def inspect_service(principal: Principal, name: str) -> api.DockerService:
        found = services.inspect(principal, lookup.name_of(principal, view.services, name))
        shown = shapes.service(found, _source_ids(view, found))
        if (rollout_id := _find_rollout(view, found)) is not None:
            rollout = RolloutStatus(requests).inspect(principal, rollout_id)
            tasks = services.tasks(principal, found["name"])
            if (status := shapes.update_status(rollout, found, tasks)) is not None:
                shown["UpdateStatus"] = status
        return shown

    @router.change(api.docker_update_service)
    async def update_service(
        context: RequestContext,
        name: str,
        *,
        body: api.DockerServiceUpdate,
        version: int = 0,
        rollback: str = "",
        registryAuthFrom: str = "",  # noqa: N803  # Docker's spelling
    ) -> api.DockerWarnings:
        del registryAuthFrom
        name = lookup.name_of(context.principal, view.services, name)
        if rollback not in {"", "none", "previous"}:
            raise InvalidRequest("`rollback` takes previous or none")
        try:
            if rollback == "previous":
                await services.rollback(context, name, version)
                return {"Warnings": []}
            draft, warnings = _translate(requests, context.principal, name, body, version)
            await services.update(context, name, draft, version)
        except StaleVersion:
            raise lookup.stale_version() from None
        return {"Warnings": warnings}

    @router.change(api.docker_remove_service)
    async def remove_service(context: RequestContext, name: str) -> None:
        await services.remove(context, lookup.name_of(context.principal, view.services, name))


def _translate(
    requests: Requests, principal: Principal, name: str, body: api.DockerServiceUpdate, version: int
) -> tuple[ServiceDraft, list[str]]:
    """Convert a Docker request to update a service into (new Strongroom spec, warnings).

    The operator's right to update the service is checked first, because later errors would reveal
    parts of its spec. `version` is the spec number that the client last read. Raises Conflict if
    the service has changed since then.
    """
    view = requests.store.view
    # First, because the translation's errors say something about the present spec.
    requests.check(principal, Action.SERVICE_UPDATE, service_resource(view, name))
    present = responses.describe_service(view, get_service(view, name).record)
    lookup.check_version(version, present["spec_number"])

    def find_id(source: str, config: bool) -> str | None:
        stored = view.config_by_name(source) if config else view.secret_by_name(source)
        is_seen = stored is not None and in_reach(principal, stored.record.labels)
        return stored.record.id if stored is not None and is_seen else None

    return changed_spec(present["spec"], body, find_id)


def _source_ids(view: View, service: Service) -> SourceIds:
    record = view.services[service["id"]].record
    specs = (record.previous_spec or record.spec, record.spec)
    return {
        (reference.source, reference.config): reference.secret_id
        for spec in specs
        for reference in spec.references
    }


def _find_rollout(view: View, service: Service) -> str | None:
    """Return the id of the rollout of a service's current spec.

    Returns None if the service was never updated, or if the rollout is no longer stored.
    """
    if service["previous_spec"] is None:
        return None
    for stored in view.rollouts.intact():
        rollout = stored.record
        numbers = (rollout.spec_number, rollout.back_spec_number)
        if rollout.service_id == service["id"] and service["spec_number"] in numbers:
            return rollout.id
    return None
