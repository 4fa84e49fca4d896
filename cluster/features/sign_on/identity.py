"""Finds the operator record for a person who has signed on. Pure.

A person is identified by an *issuer* (the identity provider) and a *subject* (their id there).
Their operator name is derived from a claim, such as their email address. Different claims can
produce the same name, so a matching name is not enough.

The person gets an existing operator record in these cases:

- The record has the person's issuer and subject.
- The record is from a former provider or OAuth client, and a verified claim proves that the person
  is the same.
- An admin has used `operator admit` to release the record to whoever signs on with that name.

Otherwise the person is new. If their name is taken by someone with a different claim, the name gets
a suffix. If it is unclear whether a record is theirs, the login is refused.

Source: ADR 0025.
"""

import hashlib
import re
import shlex
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.members import NameClaim, OperatorRecord, Person
from strongroom.cluster.store.view import Stored, View

ANY_SUBJECT: Final = ""
"""A wildcard for an operator's subject, which is their id at the identity provider.

`operator admit` sets it to release an account. The next person who signs on under the account's
name becomes its owner.
"""
_NOT_IN_NAMES: Final = re.compile(r"[^a-z0-9._-]+")
_NOT_AT_ENDS: Final = "-._"
_NAME_LENGTH: Final = 64
_SUFFIX_LENGTH: Final = 8


@dataclass(frozen=True, slots=True)
class SignedOn:
    """A person's identity, as verified by a provider or a directory."""

    person: Person
    claim: NameClaim
    groups: tuple[str, ...]
    digest: str
    """A hex SHA-256 that identifies this sign-on, to prevent replay.

    It is never derived from a password.
    """
    until_s: float
    """The Unix time until which `digest` must be remembered to prevent replay.

    It includes a margin for clock skew.
    """
    domain: str = ""
    """The lower-case domain of the person's verified email address, or "" if there is none."""

    @property
    def name(self) -> str:
        """The person's preferred operator name, such as `ada-example.org` for `Ada@example.org`."""
        return _shorten(self.claim.value, _NAME_LENGTH) or _name_with_suffix(self)


def find_operator(view: View, who: SignedOn) -> Stored[OperatorRecord] | None:
    """Return a person's operator record, or None if they are new.

    Raises PermissionDenied if the operator was removed, or if it is unclear whether an existing
    operator is the same person.
    """
    operators = list(view.operators.values())
    for stored in operators:
        if stored.record.person == who.person:
            return _require_not_removed(stored)
    former = [stored for stored in operators if _is_from_former_provider(stored.record, who)]
    proven = [stored for stored in former if _is_proven(stored.record, who)]
    if len(proven) == 1:
        return _require_not_removed(proven[0])
    names = {who.name, _name_with_suffix(who)}
    named = [stored for stored in operators if stored.record.id.lower() in names]
    for stored in (*former, *named):
        if _is_opened_for(stored.record, who):
            return _require_not_removed(stored)
    alike = [stored for stored in former if _has_claim_like(stored.record, who)]
    unclear = [
        stored
        for stored in named
        if stored.record.claim is None or _has_claim_like(stored.record, who)
    ]
    if doubtful := [*proven, *alike, *unclear]:
        raise _refusal(_require_not_removed(doubtful[0]).record, who)
    return None


def choose_name(view: View, who: SignedOn) -> str:
    """Return the operator name for a person who signs on for the first time."""
    local_part = who.claim.value.partition("@")[0]
    is_taken = any(stored.record.id.lower() == who.name for stored in view.operators.values())
    # An address in another script would be named after its domain alone.
    return _name_with_suffix(who) if is_taken or not _shorten(local_part, 1) else who.name


def _shorten(text: str, length: int) -> str:
    return _NOT_IN_NAMES.sub("-", text.lower()).strip(_NOT_AT_ENDS)[:length].strip(_NOT_AT_ENDS)


def _name_with_suffix(who: SignedOn) -> str:
    stem = _shorten(who.claim.value, _NAME_LENGTH - _SUFFIX_LENGTH - 1) or "person"
    return f"{stem}-{hashlib.sha256(who.claim.value.encode()).hexdigest()[:_SUFFIX_LENGTH]}"


def _is_from_former_provider(operator: OperatorRecord, who: SignedOn) -> bool:
    """Return whether `who` could be `operator`, even though their subjects differ.

    A person's subject (user id) can change with the provider, and even with the OAuth client. So
    the result is True if either has changed since the operator's last login. It is also True if the
    operator's subject is the wildcard `ANY_SUBJECT`.
    """
    if operator.person is None:
        return False
    return (
        operator.person.issuer != who.person.issuer
        or operator.person.subject == ANY_SUBJECT
        or (operator.claim is not None and operator.claim.client_id != who.claim.client_id)
    )


def _is_proven(operator: OperatorRecord, who: SignedOn) -> bool:
    known, given = operator.claim, who.claim
    if known is None or operator.person is None:
        return False
    if known.account and given.account and operator.person.issuer == who.person.issuer:
        return known.account == given.account
    return known.verified and given.verified and known.value == given.value


def _is_opened_for(operator: OperatorRecord, who: SignedOn) -> bool:
    if operator.person != Person(who.person.issuer, ANY_SUBJECT):
        return False
    if operator.claim is None:
        return operator.id.lower() == who.name
    return operator.claim.value == who.claim.value


def _has_claim_like(operator: OperatorRecord, who: SignedOn) -> bool:
    return operator.claim is not None and operator.claim.value.lower() == who.claim.value.lower()


def _require_not_removed(stored: Stored[OperatorRecord]) -> Stored[OperatorRecord]:
    name = stored.record.id
    if stored.record.removed_at is not None:
        state = "is suspended since a restore" if stored.record.waits else "was removed"
        raise PermissionDenied(
            f"operator {name} {state}; an admin lets them sign on again with `strongroom "
            f"operator admit {name}`"
        )
    return stored


def _refusal(operator: OperatorRecord, who: SignedOn) -> PermissionDenied:
    name = operator.id
    start_anew = f"`strongroom operator rm {name}`, then `strongroom operator admit {name}`"
    if operator.person is None:
        return PermissionDenied(
            f"operator {name} was added by an admin and has a certificate of their own; to let "
            f"them sign on instead, an admin runs {start_anew}"
        )
    hand_over = f"`strongroom operator admit {name} --subject={shlex.quote(who.person.subject)}`"
    if _is_from_former_provider(operator, who):
        return PermissionDenied(
            f"operator {name} signed on at another provider or client, and no verified claim "
            f"proves that you are the same person; if you are, an admin runs {hand_over}; if they "
            f"have left, {start_anew}"
        )
    return PermissionDenied(
        f"the name {name} belongs to another person at the provider; if they have left, an admin "
        f"runs {start_anew}; if it is you with a new account or client id, {hand_over}"
    )
