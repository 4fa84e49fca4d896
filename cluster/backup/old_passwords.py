"""Finds the passwords that a hook may have revoked after the backup was created.

A node that survived reports a newer version (`lost`). If none did, nothing in the restored store
shows that the password has changed, and every login fails. A rotation helps in both cases.
"""

from collections.abc import Collection, Iterator
from typing import Final

from strongroom.cluster.control.policy import Principal, hook_of, in_reach
from strongroom.cluster.control.rules.findings import about, fix, unhealthy, weak
from strongroom.cluster.control.rules.identity.trust_tokens import trusted_node_id
from strongroom.cluster.control.rules.recovery import restored
from strongroom.cluster.dispatcher.lost_reports import LostReports
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View

NAMED: Final = 5
"""The most secrets that `status` names."""


def list_old_passwords(view: View, reports: LostReports) -> list[SecretRecord]:
    """Return the secrets with a hook whose value predates the last restore or recovery.

    The list is sorted by name. Secrets with a reported lost version are left out, because they get
    other advice.
    """
    if view.cluster[CLUSTER_ID].record.first_version <= 1:
        return []
    reported = {report.lost.secret_id for report in reports.collect()}
    hooked = (stored.record for stored in view.secrets_scheduled() if hook_of(stored.record))
    old = (secret for secret in hooked if not restored.is_new_version(view, secret.primary))
    return sorted((secret for secret in old if secret.id not in reported), key=lambda s: s.name)


def findings(view: View, principal: Principal, reports: LostReports) -> Iterator[Finding]:
    """Yield the `status` finding about possibly revoked passwords, if the caller sees them all."""
    if not in_reach(principal, {}) or restored.may_be_drill(view):
        return
    if not (secrets := list_old_passwords(view, reports)):
        return
    survivors = _find_survivors(view)
    is_blind = any(_is_used_only_outside(view, secret, survivors) for secret in secrets)
    names = [secret.name for secret in secrets]
    finding = (unhealthy if is_blind else weak)(
        Code.PASSWORD_MAY_BE_REVOKED,
        "logins fail if a hook changed these passwords after the state that was restored: "
        f"{join_first(names, NAMED)}",
        *(about("secret", name) for name in names[:NAMED]),
        see="backup lost",
    )
    finding["fixes"] = [
        fix(f"With its hook installed, replace {name}", "secret", "rotate", name, "--generate")
        for name in names[:NAMED]
    ]
    yield finding


def _find_survivors(view: View) -> set[str]:
    """Return the ids of the backup's nodes, except those that a new machine may have replaced.

    A replacement spends a trust token. Once that is deleted, the node counts as a survivor.
    """
    tokens = (stored.record for stored in view.join_tokens.intact())
    replaced = {trusted_node_id(token) for token in tokens if not token.uses_left}
    nodes = (stored.record for stored in view.nodes.intact())
    return {node.id for node in nodes if restored.is_inherited(view, node.created_at)} - replaced


def _is_used_only_outside(view: View, secret: SecretRecord, node_ids: Collection[str]) -> bool:
    """Return whether a secret has tasks, and none of them is on these nodes."""
    used_on = {
        task.record.node_id
        for service_id in view.service_ids_with_secret(secret.id)
        for task in view.tasks_of_service(ServiceId(service_id))
    }
    return bool(used_on) and used_on.isdisjoint(node_ids)
