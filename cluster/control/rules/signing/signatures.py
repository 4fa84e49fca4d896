"""Decides who may see an image signature, and converts signatures for API responses. Pure.

Suppose that a security team signs the images of teams A and B. Signatures name image repositories,
and A must not learn the names of B's. So team members can list only the signatures made by their
own teams. A member of A can still look up a signature of the security team, but only by image
digest.
"""

from collections.abc import Collection, Iterable
from hashlib import sha256

from strongroom.cluster.control.callers import TEAM_ROLES, teams_of
from strongroom.cluster.control.policy import Principal, in_reach, sees_all
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api import signing as api
from strongroom.cluster.protocol.api.labels import SignedBy
from strongroom.cluster.protocol.errors import IntegrityError
from strongroom.cluster.protocol.ids import ID_SIZE, format_id
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import name_id
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.records.signing import ImageSignatureRecord, SigningPolicyRecord
from strongroom.cluster.store.signing import required_teams, services_under
from strongroom.cluster.store.view import View


def derive_id(*parts: str) -> str:
    """Return the id of a signing key or an image signature, as a hash of `parts`.

    For a signing key, pass its fingerprint. For a signature, pass the key's fingerprint and then
    the image digests.
    """
    return format_id(sha256(" ".join(parts).encode()).digest()[:ID_SIZE])


def operator_name(principal: Principal) -> str:
    """Return the name of the calling operator; "" for a caller without a certificate."""
    return "" if principal.identity is None else principal.identity.subject


def own_teams(view: View, principal: Principal) -> list[str]:
    """Return the names of the teams of which `principal` is a member."""
    stored = view.operators.get(operator_name(principal))
    return [] if stored is None else [team.record.id for team in teams_of(view, stored.record)]


def subject_labels(view: View, policy: SigningPolicyRecord) -> dict[str, str] | None:
    """Return the labels of the service or secret that a signing policy is set on.

    Returns None if that service or secret does not exist, or if its record is damaged.
    """
    name_entry = view.names.get_intact(policy.id)
    owner = "" if name_entry is None else name_entry.record.owner
    if policy.subject_kind is Kind.SERVICE:
        service = view.services.get_intact(owner)
        return None if service is None else service.record.spec.labels
    secret = view.secrets.get_intact(owner)
    return None if secret is None else secret.record.labels


def sees_policy(view: View, principal: Principal, policy: SigningPolicyRecord) -> bool:
    """Return whether `principal` may view the service or secret that `policy` is set on."""
    labels = subject_labels(view, policy)
    return sees_all(principal) or (labels is not None and in_reach(principal, labels))


def visible_teams(view: View, principal: Principal, *, with_designated: bool) -> set[str] | None:
    """Return the teams whose image signatures `principal` may see, or None for all teams.

    Normally these are the operator's own teams. `with_designated` adds the *designated* teams:
    those that must sign images for a service or secret that the operator may view.
    """
    if sees_all(principal):
        return None
    teams = set(own_teams(view, principal))
    for stored in view.signing_policies.intact() if with_designated else ():
        policy = stored.record
        if teams.issuperset(policy.teams):
            continue
        if sees_policy(view, principal, policy):
            teams.update(policy.teams)
            continue
        services = services_under(view, policy)
        damaged = view.services_with_damage(service.id for service in services)
        for service in services:
            if service.id not in damaged and in_reach(principal, service.spec.labels):
                teams.update(required_teams(view, service))
    return teams


def teams_left(view: View, signature: ImageSignatureRecord) -> list[str]:
    """Return the teams for which `signature` was made, but which its signer has since left."""
    return [team for team in signature.teams if _has_left(view, signature.signer, team)]


def _has_left(view: View, signer: str, team_name: str) -> bool:
    if view.operators.is_damaged(signer) or view.teams.is_damaged(team_name):
        return False  # not known
    stored, team = view.operators.get(signer), view.teams.get(team_name)
    if stored is None or team is None:
        return True
    operator = stored.record
    is_named = signer in team.record.members or any(
        group in team.record.groups for group in operator.groups
    )
    return not is_named or operator.removed_at is not None or operator.role not in TEAM_ROLES


def select_visible(
    principal: Principal, signatures: Iterable[ImageSignatureRecord], teams: set[str] | None
) -> list[ImageSignatureRecord]:
    """Return the signatures made by `principal` or on behalf of one of `teams`, newest first.

    If `teams` is None, all signatures are returned.
    """
    own = operator_name(principal)
    found = (
        signature
        for signature in signatures
        if teams is None or signature.signer == own or not teams.isdisjoint(signature.teams)
    )
    return sorted(found, key=lambda signature: (-signature.signed_at, signature.id))


def signature_response(
    view: View, principal: Principal, signature: ImageSignatureRecord, teams: Collection[str] | None
) -> api.Signature:
    """Convert an image signature for an API response to `principal`.

    The response lists the teams on whose behalf the signature was made. That list is limited to
    `teams`, the teams that `principal` may see. It is complete if `teams` is None, or if
    `principal` is the signer.
    """
    if teams is None or signature.signer == operator_name(principal):
        teams = signature.teams
    return {
        "id": signature.id,
        "format": signature.format,
        "digests": list(signature.digests),
        "names": list(signature.names),
        "signer": signature.signer,
        "key": signature.fingerprint,
        "teams": [team for team in signature.teams if team in teams],
        "teams_left": [team for team in teams_left(view, signature) if team in teams],
        "signed_at": iso_time(signature.signed_at),
        "withdrawn_at": iso_time(signature.withdrawn_at),
        "withdrawn_by": signature.withdrawn_by,
        "waits_for_admission": signature.waiting and signature.withdrawn_at is None,
    }


def signed_by_field(view: View, subject: ServiceRecord | SecretRecord) -> SignedBy:
    """Return the `signed_by` field for the API response about a service or secret.

    The result is one of:

    - `{"signed_by": teams}`, with the teams that must sign an image before it gets the files;
    - `{"signed_by": None}` if a signing policy's record is damaged;
    - `{}` if no signing policy applies.
    """
    try:
        if isinstance(subject, ServiceRecord):
            teams = required_teams(view, subject)
        else:
            stored = view.signing_policies.get(name_id(Kind.SECRET, subject.name))
            teams = [] if stored is None else list(stored.record.teams)
    except IntegrityError:
        return {"signed_by": None}
    return {"signed_by": teams} if teams else {}
