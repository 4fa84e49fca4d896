"""Revokes the access of all LDAP users if this manager lacks LDAP support.

Normally the sign-on feature checks regularly who has left the LDAP directory. An installation
without that feature cannot tell who has left. So this duty revokes the access of every operator who
logs in through LDAP.
"""

from typing import Final

from strongroom.cluster.control.duties import reconcile_loop
from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.rules.identity import token_creators
from strongroom.cluster.store.records.cluster import SIGN_ON_ID
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.view import View

_PAUSE: Final = reconcile_loop.Pause(60.0)


async def end_unchecked_access(holder: reconcile_loop.DutyHolder) -> None:
    """Revoke the certificates of all operators who log in through LDAP; run until cancelled.

    This manager lacks LDAP support, so it cannot check whether these people are still in the
    directory. Each operator is handled in a separate transaction.
    """

    async def reconcile() -> reconcile_loop.Pause:
        await holder.store.update(lambda view: _revoke_next(holder, view))
        return _PAUSE

    await reconcile_loop.ReconcileLoop(
        holder.store.view, reconcile_loop.changes_of(Kind.SIGN_ON, Kind.OPERATOR), reconcile
    ).run()


def _revoke_next(holder: reconcile_loop.DutyHolder, view: View) -> Write | None:
    settings = view.sign_on.get(SIGN_ON_ID)
    if settings is None or settings.record.directory is None:
        return None
    for stored in view.operators.intact():
        operator, person = stored.record, stored.record.person
        if operator.serials and person and person.issuer == settings.record.issuer:
            return holder.write(
                [Replace(stored, token_creators.without_access(operator))],
                Action.OPERATOR_CHECK,
                Resource(Kind.OPERATOR.value, operator.id),
                "access ended: this manager cannot check the directory",
            )
    return None
