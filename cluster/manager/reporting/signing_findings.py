"""Pure functions that find problems with container image signing for `strongroom status`.

The findings mention only the teams and signing policies that the requesting operator may see.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

from strongroom.cluster.control.policy import Principal, Role, sees_all
from strongroom.cluster.control.rules.findings import about, weak
from strongroom.cluster.control.rules.signing import signatures
from strongroom.cluster.manager.reporting.object_findings import MAX_NAMED
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.store.records.signing import SigningPolicyRecord
from strongroom.cluster.store.signing import teams_designated_since_restore
from strongroom.cluster.store.view import View


def signers_who_left(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield a finding for each former team member whose image signatures are still valid."""
    if not view.image_signatures.rows:
        return
    is_root = principal.role is Role.LOCAL_ROOT
    visible = None if is_root else signatures.visible_teams(view, principal, with_designated=False)
    counts = Counter[str]()
    left: dict[str, set[str]] = {}
    for signature in (stored.record for stored in view.image_signatures.intact()):
        departure = view.departures.get_intact(signature.signer)
        is_accepted = departure and f"signatures/{signature.signer}" in departure.record.accepted
        teams = (
            signatures.teams_left(view, signature) if signature.counts and not is_accepted else []
        )
        if shown := [team for team in teams if visible is None or team in visible]:
            counts[signature.signer] += 1
            left.setdefault(signature.signer, set()).update(shown)
    findings = [
        weak(
            Code.SIGNER_LEFT,
            f"signer {signer} has left team {', '.join(sorted(left[signer]))}, and signatures of "
            f"theirs count until they are withdrawn: {count}",
            *(about("team", team) for team in sorted(left[signer])),
            see=f"image ls --signer {signer}",
        )
        for signer, count in sorted(counts.items())
    ]
    yield from _limit(findings, "signers who have left")


def policies_to_review(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield status findings for the image signing policies that need review.

    A policy requires signatures from certain teams. It blocks images if such a team was removed or
    has signed nothing. A policy from a restored backup is reported too, because it may be outdated.
    """
    policies = sorted(
        (stored.record for stored in view.signing_policies.intact()), key=lambda p: p.id
    )
    in_use = [
        policy
        for policy in policies
        if signatures.subject_labels(view, policy) is not None
        and signatures.sees_policy(view, principal, policy)
    ]
    teams = {team for policy in in_use for team in policy.teams}
    signing = {t for t in teams if any(s.withdrawn_at is None for s in view.signatures_of_team(t))}
    findings = [
        finding for policy in in_use for finding in _find_team_problems(view, policy, signing)
    ]
    yield from _limit(findings, "signing policies that admit no image, or no new one")
    if sees_all(principal):
        restored = [finding for policy in in_use for finding in _find_unconfirmed(view, policy)]
        yield from _limit(restored, "signing policies that are older than the restore")


def _find_team_problems(
    view: View, policy: SigningPolicyRecord, signing: set[str]
) -> Iterator[Finding]:
    needs = f"{policy.subject_kind} {policy.name} needs images signed by team"
    subject = about(policy.subject_kind, policy.name)
    for team in policy.teams:
        if view.teams.get(team) is None:
            yield weak(
                Code.SIGNING_POLICY_ADMITS_NOTHING,
                f"{needs} {team}, which was removed",
                subject,
                step="an admin creates it again, or runs "
                f"`strongroom {policy.subject_kind} update {policy.name} --signed-by-rm {team}`",
            )
        elif team not in signing:
            yield weak(
                Code.SIGNING_POLICY_ADMITS_NOTHING,
                f"{needs} {team}, which has signed none",
                subject,
                step="a member runs `strongroom image sign --ssh-key FILE IMAGE`",
            )


def _find_unconfirmed(view: View, policy: SigningPolicyRecord) -> Iterator[Finding]:
    if teams := sorted(policy.teams.keys() - teams_designated_since_restore(view, policy)):
        flags = " ".join(f"--signed-by {team}" for team in teams)
        yield weak(
            Code.SIGNING_POLICY_UNCONFIRMED,
            f"the signing policy of {policy.subject_kind} {policy.name} is older than the restore, "
            "which lost later signatures and withdrawals",
            about(policy.subject_kind, policy.name),
            step="repeat those, then confirm it with "
            f"`strongroom {policy.subject_kind} update {policy.name} {flags}`",
        )


def _limit(findings: Sequence[Finding], what: str) -> Iterator[Finding]:
    yield from findings[:MAX_NAMED]
    if len(findings) > MAX_NAMED:
        yield weak(Code(findings[0]["code"]), f"{what}: {len(findings) - MAX_NAMED} more")
