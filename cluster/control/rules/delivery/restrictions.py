"""Reserved nodes and confined secrets: two limits on where a service's files may go. Pure.

Anyone who can edit a service can pick its nodes. Where teams share a cluster, that is too much
freedom: a team could place a service on another team's machine, or send a shared secret to a
machine that is easy to break into. So there are two restrictions that a service cannot override:

- A *reserved* node takes only services that have one of certain labels, such as `team=shop`.
- A *confined* secret goes only to nodes that satisfy the secret's constraints, whichever service
  uses the secret.

This module validates and evaluates both restrictions, and `delivery` applies them. Source:
docs/how-to/teams.md#keep-teams-apart.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from strongroom.cluster.control.rules.services.constraints import MAX_CONSTRAINTS, parse_constraint
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.labels import check_labels
from strongroom.cluster.store.indexes import label_of
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import ServiceRecord, ServiceSpec, task_id
from strongroom.cluster.store.view import View

MAX_RESERVED_LABELS: Final = 16
MANUAL: Final = "docs/how-to/teams.md#keep-teams-apart"

_parse_cached = lru_cache(maxsize=1024)(parse_constraint)


def check_reservation(texts: Iterable[str]) -> tuple[str, ...]:
    """Validate the labels that a node is to be reserved for. Raises InvalidRequest.

    Returns the labels sorted and without duplicates.
    """
    labels = tuple(sorted(set(texts)))
    for text in labels:
        if "=" not in text:
            raise InvalidRequest("a node is reserved for a label; write it as KEY=VALUE")
        check_labels(dict([label_of(text)]))
    if len(labels) > MAX_RESERVED_LABELS:
        raise InvalidRequest(f"a node is reserved for at most {MAX_RESERVED_LABELS} labels")
    return labels


def check_confinement(texts: Iterable[str]) -> tuple[str, ...]:
    """Validate the constraints that confine a secret to certain nodes. Raises InvalidRequest.

    Returns the constraints normalised, sorted and without duplicates.
    """
    constraints = tuple(sorted({str(parse_constraint(text)) for text in texts}))
    if len(constraints) > MAX_CONSTRAINTS:
        raise InvalidRequest(f"a secret is confined by at most {MAX_CONSTRAINTS} constraints")
    return constraints


def accepts(node: NodeRecord, labels: Mapping[str, str]) -> bool:
    """Return whether `node` is unreserved, or is reserved for one of a service's `labels`."""
    return not node.reserved_for or any(
        labels.get(key) == value for key, value in map(label_of, node.reserved_for)
    )


def may_hold(node: NodeRecord, secret: SecretRecord) -> bool:
    """Return whether `node` satisfies all constraints that confine `secret`."""
    return all(_parse_cached(text).holds(node) for text in secret.confined_to)


def confined_secrets(view: View, spec: ServiceSpec) -> list[SecretRecord]:
    """Return the confined secrets that a service with the settings in `spec` uses.

    This includes the secrets in the service's templates. A damaged secret is skipped, because it
    blocks the service's delivery anyway.
    """
    if not view.has_confined_secrets:
        return []
    return view.select_confined([reference.secret_id for reference in spec.references])


def holds_forbidden_secret(view: View, node: NodeRecord, service_id: str) -> bool:
    """Return whether `node` has a secret that is not allowed there because it is confined.

    Only the secrets of the given service count, and only if the node has confirmed receiving them.
    """
    receipts = view.scan_receipts("task", task_id(ServiceId(service_id), NodeId(node.id)))
    held = [receipt.secret_id for receipt in receipts if receipt.acked_at is not None]
    return not all(may_hold(node, secret) for secret in view.select_confined(held))


def explain_exclusion(view: View, service: ServiceRecord, nodes: Iterable[NodeRecord]) -> str:
    """Return a text that says why some of `nodes` are not allowed to have `service`.

    Only two causes are checked: a reserved node and a confined secret. Returns "" if neither
    applies.
    """
    secrets = confined_secrets(view, service.spec)
    is_reserved, names = False, set[str]()
    for node in nodes:
        if accepts(node, service.spec.labels):
            names.update(secret.name for secret in secrets if not may_hold(node, secret))
        else:
            is_reserved = True
    reasons = ["reserved for a label that the service lacks"] if is_reserved else []
    if names:
        reasons.append(f"ruled out by the confined secret {', '.join(sorted(names))}")
    return ", or ".join(reasons)
