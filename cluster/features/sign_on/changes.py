"""Works out how new sign-on settings affect existing operators. This module does no I/O."""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.control import callers
from strongroom.cluster.control.requests import Decision
from strongroom.cluster.control.rules.identity import token_creators
from strongroom.cluster.features.sign_on import admission
from strongroom.cluster.features.sign_on.identity import ANY_SUBJECT
from strongroom.cluster.protocol.api.sign_on import AdmittedOperator
from strongroom.cluster.protocol.errors import Conflict, InvalidRequest
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.store.records.cluster import SignOnRecord
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole, Person
from strongroom.cluster.store.steps import Replace, Require, Step
from strongroom.cluster.store.view import Stored, View

_MOST_NAMED: Final = 20
_LONGEST_SUBJECT: Final = 255


def list_demotions(view: View, sign_on: SignOnRecord) -> list[Step]:
    """Return the writes that demote signed-on admins who are not in the admin group.

    `sign_on` has the new settings, which name that group. The demoted operators get the role
    `member`. Admins who do not use sign-on are unaffected.
    """
    return [
        Replace(stored, token_creators.with_role(stored.record, OperatorRole.MEMBER))
        for stored in _list_people(view)
        if _is_demoted(stored.record, sign_on)
    ]


def list_logouts(view: View) -> list[Step]:
    """Return the writes that end the logins, and the tokens, that a former provider gave."""
    return [
        Replace(stored, token_creators.without_access(stored.record))
        for stored in _list_people(view)
        if stored.record.serials and callers.has_lost_provider(view, stored.record)
    ]


def check_restrictions(before: SignOnRecord, after: SignOnRecord) -> None:
    """Raise Conflict if the new settings leave out a restriction on who may log in."""

    def list_restrictions(sign_on: SignOnRecord) -> set[str]:
        given = {
            "--require-group": sign_on.required_groups,
            "--require-domain": sign_on.required_domains,
            "--person-filter": sign_on.directory and sign_on.directory.person_filter,
        }
        return {flag for flag, value in given.items() if value}

    if dropped := list_restrictions(before) - list_restrictions(after):
        raise Conflict(
            f"the new settings lack {_join(list(dropped))}, so more people could log in; repeat "
            "the values that `strongroom sign-on show` prints, or add --restrictions-rm"
        )


def list_warnings(view: View, before: SignOnRecord | None, after: SignOnRecord) -> list[str]:
    """Return warnings about side effects of replacing the sign-on settings."""
    people = [stored.record for stored in _list_people(view)]
    warnings = []
    if demoted := [operator.id for operator in people if _is_demoted(operator, after)]:
        warnings.append(f"no longer admins, as they are not in the admin group: {_join(demoted)}")
    if after.directory is None:  # a directory is asked instead
        warnings += _warn_of_requirements(people, after)
    unproven = [operator for operator in people if _needs_admission(operator, before, after)]
    if names := [operator.id for operator in unproven if _can_claim_match(operator, after)]:
        warnings.append(
            "these operators have no verified claim that recognises them if their subject changes; "
            f"hand them over with `strongroom operator admit NAME`: {_join(names)}"
        )
    if names := [operator.id for operator in unproven if not _can_claim_match(operator, after)]:
        warnings.append(
            "these operators are not named from an email address, so their people would get new "
            f"operators; before they log in, {_advise_hand_over('NAME')}: {_join(names)}"
        )
    if before is not None and (before.directory is None) != (after.directory is None):
        warnings += _warn_of_other_kind(view)
    if before is not None:
        dropped: dict[str, object] = {
            "--client-secret-file": before.client_secret and not after.client_secret,
        }
        if (old := before.directory) and (new := after.directory):
            dropped["--full-schema"] = old.full_schema and not new.full_schema
        if flags := [flag for flag, is_dropped in dropped.items() if is_dropped]:
            warnings.append(
                f"the former {_join(flags)} no longer applies: this command replaces all settings"
            )
    return warnings


def hand_over(
    view: View, stored: Stored[OperatorRecord], subject: str
) -> Decision[AdmittedOperator]:
    """Plan the write that gives an operator account, with its teams, to a new owner.

    `subject` is the new owner's id at the identity provider. It may be empty if the cluster has
    switched providers. The new owner is then whoever next signs on with the account's user name or
    email address. The provider need not have verified that address.

    Raises Conflict if the transfer is unnecessary or impossible, for example because the new owner
    already has an account.
    """
    operator, name = stored.record, stored.record.id
    if operator.person is None:
        raise Conflict(f"operator {name} is not removed, and has a certificate of their own")
    sign_on = admission.get_sign_on(view)
    if not subject and not _is_from_former(operator, sign_on.record):
        raise Conflict(
            f"operator {name} is not removed, and may sign on; if their login is refused, add the "
            "--subject that it prints"
        )
    if not subject and not _can_claim_match(operator, sign_on.record):
        raise Conflict(
            f"operator {name} is not named from an email address, so no login would match; "
            + _advise_hand_over(name)
        )
    if not subject.isprintable() or len(subject) > _LONGEST_SUBJECT:
        raise InvalidRequest("this is no subject; copy it from the refused login")
    person = Person(sign_on.record.issuer, subject or ANY_SUBJECT)
    for other in (existing.record for existing in view.operators.values()):
        if subject and other.person == person and other.id != name:
            is_removed = other.removed_at is not None and not other.waits
            removal = "" if is_removed else f"`strongroom operator rm {other.id}`, then "
            raise Conflict(
                f"this person is operator {other.id} already; first run {removal}`strongroom "
                f"operator admit {other.id}`, and repeat this command"
            )
    # The claim is that of the former person, and would hand the operator back to them.
    claim = None if subject else operator.claim
    if subject:
        whom = f"the person with subject {subject}"
    elif claim is None:
        whom = "the next person who signs on with this name"
    else:
        whom = f"the next person who signs on as {claim.value}"
    after = replace(token_creators.without_access(operator), person=person, claim=claim)
    response: AdmittedOperator = {"name": name, "handed_to": whom}
    return Decision([Require(sign_on), Replace(stored, after)], response, detail=f"to {whom}")


def _warn_of_requirements(people: Sequence[OperatorRecord], after: SignOnRecord) -> Iterator[str]:
    """Yield a warning if the new settings would lock out some of `people`.

    `after` holds the new settings, which may require a group or an email domain. Each person is
    judged by the groups and email address that they had at their last login.
    """

    def is_refused(operator: OperatorRecord) -> bool:
        claim, domains = operator.claim, after.required_domains
        domain = claim.value.rpartition("@")[2].lower() if claim and claim.verified else ""
        has_other_domain = bool(domain and domains) and domain not in domains
        return has_other_domain or not admission.has_required_group(after, operator.groups)

    known = [
        operator
        for operator in people
        if operator.person and operator.person.issuer == after.issuer
    ]
    if names := [operator.id for operator in known if is_refused(operator)]:
        yield (
            "with these settings, operators lose access when their login expires (it had no "
            f"required group or domain): {_join(names)}"
        )


def _warn_of_other_kind(view: View) -> Iterator[str]:
    """Yield the warnings for switching sign-on between LDAP and OpenID Connect."""
    if teams := [team.record.id for team in view.teams.intact() if team.record.groups]:
        yield (
            "a directory and a provider usually name groups differently; replace those of these "
            f"teams with `strongroom team update TEAM --group NEW --group-rm OLD`: {_join(teams)}"
        )


def _can_claim_match(operator: OperatorRecord, sign_on: SignOnRecord) -> bool:
    """Return whether anybody could still sign on under the login name stored for `operator`.

    The result is False if `sign_on` now identifies people by email address, but the stored name is
    a plain name such as "ada".
    """
    names_by_email = sign_on.directory is None and sign_on.name_claim == "email"
    return not names_by_email or operator.claim is None or "@" in operator.claim.value


def _advise_hand_over(name: str) -> str:
    return (
        f"run `strongroom operator admit {name} --subject SUBJECT` with their `sub` at the "
        "provider, or first choose a claim that has their former name with `sign-on set "
        "--name-claim`"
    )


def _list_people(view: View) -> Iterator[Stored[OperatorRecord]]:
    """Yield the operators who use sign-on, including those suspended after a restore."""
    for stored in view.operators.intact():
        operator = stored.record
        if operator.person is not None and (operator.removed_at is None or operator.waits):
            yield stored


def _is_demoted(operator: OperatorRecord, sign_on: SignOnRecord) -> bool:
    is_admin = operator.role is OperatorRole.ADMIN
    return is_admin and admission.choose_role(sign_on, operator.groups) is not OperatorRole.ADMIN


def _is_from_former(operator: OperatorRecord, sign_on: SignOnRecord) -> bool:
    person, claim = operator.person, operator.claim
    return person is not None and (
        person.issuer != sign_on.issuer
        or person.subject == ANY_SUBJECT
        or (claim is not None and claim.client_id != sign_on.client_id)
    )


def _needs_admission(
    operator: OperatorRecord, before: SignOnRecord | None, after: SignOnRecord
) -> bool:
    person, claim = operator.person, operator.claim
    if person is None or person == Person(after.issuer, ANY_SUBJECT):
        return False
    if claim is None:
        has_new_client = before is not None and before.client_id != after.client_id
        return person.issuer != after.issuer or has_new_client
    if claim.why_ended:
        return False
    has_account = claim.account and person.issuer == after.issuer
    is_verified = claim.verified and after.name_claim == "email"
    return _is_from_former(operator, after) and not (has_account or is_verified)


def _join(names: Sequence[str]) -> str:
    return join_first(sorted(names), _MOST_NAMED)
