"""Ends an operator's unused tokens when the operator loses the right to create them. Pure.

An admin who is about to be removed could create a token, and use it later to enrol a new admin or
to join a node. So a token works only while its creator is an admin, and has been one ever since.

Deleting the tokens with the removal would not be enough: an admin can have more tokens than fit in
one transaction. Instead, each token records its creator's *tenure*, a counter that is raised
whenever the right is lost. A token with another tenure is refused, also if its creator is promoted
again or their name is reused. The periodic cleanup deletes such tokens later.

Tokens from the admin socket have no operator as their creator, and only expire.
"""

from msgspec.structs import replace

from strongroom.cluster.control import callers
from strongroom.cluster.store.records.members import JoinTokenRecord, OperatorRecord, OperatorRole
from strongroom.cluster.store.steps import Require
from strongroom.cluster.store.view import View


def _get_name(caller: str) -> str:
    return caller.partition("/operator/")[2]


def identify_creator(view: View, created_by: str) -> tuple[float, int] | None:
    """Return the field `creator` for a new token of the caller `created_by`."""
    stored = view.operators.get_intact(_get_name(created_by))
    return None if stored is None else (stored.record.created_at, stored.record.tenure)


def has_ended(view: View, token: JoinTokenRecord) -> bool:
    """Return whether the creator of `token` has lost the right to it, or has a damaged record."""
    if not (name := _get_name(token.created_by)):
        return False
    if (stored := view.operators.get_intact(name)) is None:
        return True
    creator = stored.record
    if creator.removed_at is not None or creator.role is not OperatorRole.ADMIN:
        return True
    if callers.has_lost_provider(view, creator):
        return True
    if token.creator is None:
        # Before store format 9, only the times show that the name was reused.
        return creator.tenure > 0 or token.created_at < creator.created_at
    return token.creator != (creator.created_at, creator.tenure)


def is_obsolete(view: View, token: JoinTokenRecord) -> bool:
    """Return whether `token` is unused and has ended for good, so that it can be deleted."""
    is_known = not view.operators.is_damaged(_get_name(token.created_by))
    return token.uses_left > 0 and is_known and has_ended(view, token)


def is_usable(view: View, token: JoinTokenRecord, now_s: float) -> bool:
    """Return whether `token` can still admit somebody."""
    return token.uses_left > 0 and now_s < token.expires_at and not has_ended(view, token)


def require_creator(view: View, token: JoinTokenRecord) -> list[Require]:
    """Return the condition that makes a use of `token` fail if its creator is removed meanwhile."""
    stored = view.operators.get_intact(_get_name(token.created_by))
    return [] if stored is None else [Require(stored)]


def without_access(operator: OperatorRecord) -> OperatorRecord:
    """Return a copy of `operator` whose certificates and unused tokens are refused."""
    return replace(operator, serials=(), enrolment=None, tenure=operator.tenure + 1)


def with_role(operator: OperatorRecord, role: OperatorRole) -> OperatorRecord:
    """Return a copy of `operator` with `role`. If that is a change, their unused tokens end."""
    return replace(operator, role=role, tenure=operator.tenure + (role is not operator.role))
