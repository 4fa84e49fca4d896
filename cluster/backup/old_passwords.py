"""Finds restored passwords that a rotation hook may have revoked since the backup was made.

Every login with such a password fails until the secret is rotated. The restored store cannot tell
that the password has changed, unless a node still has the newer password (see
`cluster.backup.lost`).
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
"""The maximum number of names listed in one message of `strongroom status`."""


def list_old_passwords(view: View, reports: LostReports) -> list[SecretRecord]:
    """Return the secrets whose restored password may no longer work, sorted by name.

    These secrets have a rotation hook, and have not been rotated since the last restore or quorum
    recovery. Secrets with a lost version are left out, because `backup lost` lists them separately.
    """
    if view.cluster[CLUSTER_ID].record.first_version <= 1:
        return []
    reported = {report.lost.secret_id for report in reports.collect()}
    hooked = (stored.record for stored in view.secrets_scheduled() if hook_of(stored.record))
    old = (secret for secret in hooked if not restored.is_new_version(view, secret.primary))
    return sorted((secret for secret in old if secret.id not in reported), key=lambda s: s.name)


def findings(view: View, principal: Principal, reports: LostReports) -> Iterator[Finding]:
    """Yield a `strongroom status` warning about restored passwords that may have been revoked.

    Yield nothing unless `principal` may see all secrets.
    """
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
    """Return the ids of the nodes that probably still have their files from before the restore.

    A node that has used a trust token is left out, because its machine may have been replaced. This
    can be detected only while the used token is still in the store.
    """
    tokens = (stored.record for stored in view.join_tokens.intact())
    replaced = {trusted_node_id(token) for token in tokens if not token.uses_left}
    nodes = (stored.record for stored in view.nodes.intact())
    return {node.id for node in nodes if restored.is_inherited(view, node.created_at)} - replaced


def _is_used_only_outside(view: View, secret: SecretRecord, node_ids: Collection[str]) -> bool:
    """Return whether tasks use `secret`, but only on nodes that are not in `node_ids`."""
    used_on = {
        task.record.node_id
        for service_id in view.service_ids_with_secret(secret.id)
        for task in view.tasks_of_service(ServiceId(service_id))
    }
    return bool(used_on) and used_on.isdisjoint(node_ids)
