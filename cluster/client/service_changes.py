"""Changes a service by sending back the spec that was read, for commands and the web page. Pure."""

from strongroom.cluster.protocol.api import services
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft, ServiceSpec


def changed_spec(service: services.Service, changes: ServiceDraft) -> ServiceDraft:
    """Return the spec of a service that was read, with changes."""
    # A global spec shows null for its replicas, which managers of 0.1.0 refuse.
    present = {
        key: value for key, value in service["spec"].items() if (key, value) != ("replicas", None)
    }
    return changes.over(present)


def update_request(
    service: services.Service, changes: ServiceDraft
) -> ApiRequest[services.ServiceChanged]:
    """Return the request that applies changes to a service that was read; the rest stays."""
    spec = changed_spec(service, changes)
    body = services.ServiceUpdate(spec=spec, expected_spec_number=service["spec_number"])
    return services.update_service(changes.name, body=body, skip_same=True)


def references_of(spec: ServiceSpec) -> list[ReferenceDraft]:
    """Return the references of a spec that was read, to be sent back unchanged."""
    return [ReferenceDraft(source=one["source"]).over(one) for one in spec["references"]]
