"""Looks up which teams must sign a service's images, and which images each team has signed.

A service must satisfy both its own signing policy and the policies of all its secrets. Looking up a
policy whose record may be damaged raises IntegrityError. A signature with a damaged record is
ignored. This module only reads the view. Source: docs/how-to/signed-images.md.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.wire import TeamSignatures
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import name_id
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.records.signing import ImageSignatureRecord, SigningPolicyRecord
from strongroom.cluster.store.view import View

MAX_WITHDRAWN_DIGESTS: Final = 256
"""The maximum number of image digests in a team's list of withdrawn signatures.

The list is sent to nodes. If it is too long, the oldest withdrawals are left out.
"""


def has_policies(view: View) -> bool:
    """Return whether any signing policy exists, counting damaged policy records too."""
    return bool(view.signing_policies.rows) or view.signing_policies.has_damage


def policies_for(view: View, service: str, secrets: Iterable[str]) -> list[SigningPolicyRecord]:
    """Return the signing policies for the service named `service` and the named `secrets`."""
    ids = {name_id(Kind.SERVICE, service), *(name_id(Kind.SECRET, name) for name in secrets)}
    found = map(view.signing_policies.get, sorted(ids))
    return [stored.record for stored in found if stored is not None]


def secrets_referred_to(service: ServiceRecord) -> Iterator[str]:
    """Yield the names of the secrets in a service's spec.

    This covers the service's templates too, since they can insert only secrets from the spec.
    """
    return (reference.source for reference in service.spec.references if not reference.config)


def secrets_held(view: View, service_id: str, node_id: NodeId) -> Iterator[str]:
    """Yield the names of the secrets that a node was sent for a service and may still have."""
    for stored in view.receipts_of_task(ServiceId(service_id), node_id):
        receipt = stored.record
        if not receipt.config:
            secret = view.secrets.get_intact(receipt.secret_id)
            yield receipt.secret_name if secret is None else secret.record.name


def required_teams(view: View, service: ServiceRecord) -> list[str]:
    """Return the sorted teams that must sign a service's images, given its current spec."""
    if not has_policies(view):
        return []
    policies = policies_for(view, service.name, secrets_referred_to(service))
    return sorted({team for policy in policies for team in policy.teams})


def services_under(view: View, policy: SigningPolicyRecord) -> list[ServiceRecord]:
    """Return the services whose images may have to satisfy `policy`.

    A secret's policy covers every service that uses the secret, even if only in an earlier spec.
    Services with damaged records are skipped.
    """
    name_entry = view.names.get_intact(policy.id)
    if name_entry is None:
        return []
    owner = name_entry.record.owner
    ids = {owner} if policy.subject_kind is Kind.SERVICE else view.service_ids_with_secret(owner)
    return [stored.record for stored in view.services.intact(frozenset(ids))]


def teams_designated_since_restore(view: View, policy: SigningPolicyRecord) -> set[str]:
    """Return the teams that were added to `policy` since the last restore.

    The signatures of these teams count as complete. For the policy's other teams, the restore may
    have lost some. If there has been no restore, all teams are returned.
    """
    present = view.cluster[CLUSTER_ID].record.first_version
    return {team for team, first_version in policy.teams.items() if first_version == present}


def team_signatures(team: str, signatures: Iterable[ImageSignatureRecord]) -> TeamSignatures:
    """Split the image digests in a team's `signatures` into signed and withdrawn.

    A signature that awaits admission after a restore is ignored. It is not valid yet. But listing
    it as withdrawn would make running containers lose their files.
    """
    decided = (
        signature
        for signature in signatures
        if signature.counts or signature.withdrawn_at is not None
    )
    newest_first = sorted(
        decided, key=lambda signature: signature.withdrawn_at or 0.0, reverse=True
    )
    signed = {
        digest
        for signature in newest_first
        if signature.withdrawn_at is None
        for digest in signature.digests
    }
    others = dict.fromkeys(
        d for signature in newest_first for d in signature.digests if d not in signed
    )
    withdrawn = list(others)[:MAX_WITHDRAWN_DIGESTS]
    return TeamSignatures(team, tuple(sorted(signed)), tuple(sorted(withdrawn)))
