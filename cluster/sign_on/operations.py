"""Connects an identity provider to the cluster, and admits the operators who sign on there.

An ID token and a certificate request become a certificate for hours, which is not renewed: who is
removed at the provider loses access with it. A name is never taken over: the operator of a record
is the provider's subject, and whoever was removed here stays out until an admin admits them. The
transaction requires the settings with which the token was checked. Source: ADR 0025.
"""

import hmac
from typing import TYPE_CHECKING, Final

import msgspec

from strongroom.cluster.control.callers import anonymous, teams_of
from strongroom.cluster.control.issuing import (
    Issuer,
    Request,
    active_managers,
    enrolment_reply,
    trust_bundle,
)
from strongroom.cluster.control.operations.contents import check_name_free
from strongroom.cluster.control.operations.enrolment import REPLY_KEPT, same_join
from strongroom.cluster.control.policy import Action, Principal, Resource
from strongroom.cluster.control.requests import (
    Decision,
    RequestContext,
    Requests,
    Result,
    reason_of,
)
from strongroom.cluster.control.rules.formats import require_format
from strongroom.cluster.control.rules.leftovers import choose_creator, retain_departure
from strongroom.cluster.protocol.api import sign_on as api
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.protocol.ids import TokenId
from strongroom.cluster.seal.keyring import FORMAT_2
from strongroom.cluster.sign_on.login_address import LoginAddress
from strongroom.cluster.sign_on.provider import https_target, tls_context
from strongroom.cluster.sign_on.provider_keys import ProviderKeys
from strongroom.cluster.store.records import (
    SIGN_ON_ID,
    WAITING_SIGN_ON_ID,
    Kind,
    NameRecord,
    OperatorRecord,
    OperatorRole,
    PendingJoin,
    SignOnRecord,
    TakenIdToken,
    name_id,
)
from strongroom.cluster.store.steps import Create, Remove, Replace, Require, Step
from strongroom.cluster.store.view import Stored, View
from strongroom.cluster.system import iso_time

if TYPE_CHECKING:
    from strongroom.cluster.sign_on.id_token import SignedOn

SHORTEST_TTL_S: Final = 300.0
LONGEST_TTL_S: Final = 24 * 3600.0
MACHINES: Final = 8
"""On how many machines a person may be signed on; each has a key and a certificate."""
MOST_TAKEN: Final = 32
"""How often a person may sign on while the first of the ID tokens would still be valid."""
_RESOURCE: Final = Resource(Kind.SIGN_ON.value)
_NONE: Final = (
    "no identity provider is connected; an admin connects one with `strongroom sign-on set`, or "
    "adds an operator with `strongroom operator add`"
)

_WAITING: Final = (
    "sign-on is suspended since a restore or recovery; an admin admits it with `strongroom backup "
    "rights admit sign-on`"
)


class SignOn:
    """The connection to the provider, and the operators who sign on there."""

    def __init__(self, requests: Requests, issuer: Issuer) -> None:
        self._requests = requests
        self._issuer = issuer
        self._keys = ProviderKeys(requests.clock)

    async def set(
        self, context: RequestContext, sign_on: SignOnRecord
    ) -> Result[api.SignOnSettings]:
        """Connect a provider, or replace the present one, if this manager reaches it."""
        self._requests.check(context.principal, Action.SIGN_ON_SET, _RESOURCE)
        known = self._requests.answered(context)
        if known is not None:
            return known
        _check(sign_on)
        try:
            await self._keys.current(sign_on)
        except Unavailable as error:
            # A wrong address, more often than an outage: other managers need not be asked too.
            raise InvalidRequest(error.message) from None

        def decide(view: View) -> Decision[api.SignOnSettings]:
            require_format(view, FORMAT_2, "single sign-on")
            before = view.sign_on.get(SIGN_ON_ID)
            creator = choose_creator(view, context.principal.name)
            after = msgspec.structs.replace(sign_on, created_by=creator)
            steps: list[Step] = [Create(after) if before is None else Replace(before, after)]
            if (waiting := view.sign_on.get(WAITING_SIGN_ON_ID)) is not None:
                steps.append(Remove(waiting))
            return Decision(steps, _settings_response(view, after))

        return await self._requests.run_once(context, Action.SIGN_ON_SET, _RESOURCE, decide)

    async def remove(self, context: RequestContext) -> Result[api.RemovedSignOn]:
        """Disconnect the provider: nobody signs on any more. Certificates stay valid."""

        def decide(view: View) -> Decision[api.RemovedSignOn]:
            stored = view.sign_on.get(WAITING_SIGN_ON_ID) or _get(view)
            return Decision([Remove(stored)], {"issuer": stored.record.issuer})

        return await self._requests.run_once(context, Action.SIGN_ON_REMOVE, _RESOURCE, decide)

    def show(self, principal: Principal) -> api.SignOnSettings:
        """Return the settings, and the addresses at which people sign on. Raises NotFound."""
        self._requests.check(principal, Action.SIGN_ON_READ, _RESOURCE)
        view = self._requests.store.view
        return _settings_response(view, _get(view).record)

    def offer(self) -> api.LoginOffer:
        """Return what a machine needs to sign on; anybody may know it. Raises NotFound."""
        sign_on = _get(self._requests.store.view).record
        return {
            "issuer": sign_on.issuer,
            "client_id": sign_on.client_id,
            "claims": [sign_on.name_claim, sign_on.groups_claim],
            "authorities": sign_on.authorities,
            "device_codes": sign_on.device_codes,
            "port": sign_on.port,
        }

    async def admit(self, context: RequestContext, name: str) -> Result[api.AdmittedOperator]:
        """Let a removed operator sign on again, and give up their name until then.

        After a restore, a person retains their record, so that nobody else gets their name and the
        memberships that are admitted for it.
        """

        def decide(view: View) -> Decision[api.AdmittedOperator]:
            stored = view.operators.get(name)
            if stored is None:
                raise NotFound(
                    f"no operator {name[:64]!r} was removed; give the name that `strongroom "
                    "operator login` showed them"
                )
            if stored.record.removed_at is None:
                raise Conflict(f"operator {name} is not removed, and may sign on")
            if stored.record.waits and stored.record.person is not None:
                check_name_free(view, Kind.OPERATOR, name)
                admitted = Replace(stored, msgspec.structs.replace(stored.record, removed_at=None))
                claim = NameRecord(id=name_id(Kind.OPERATOR, name), owner=name)
                return Decision([admitted, Create(claim)], {"name": name})
            retained = retain_departure(view, name, self._requests.clock.now_s())
            return Decision([Remove(stored), *retained], {"name": name})

        resource = Resource(Kind.OPERATOR.value, name[:64])
        return await self._requests.run_once(context, Action.OPERATOR_ADMIT, resource, decide)

    async def login(self, id_token: str, csr: bytes, peer_ip: str) -> api.LoginEnrolment:
        """Give a certificate to the person whom an ID token names.

        A repeated request gets the same reply. Raises PermissionDenied with the reason, which the
        audit has too, NotFound without a provider, and Unavailable if it does not respond.
        """
        request = Request.of(csr)
        caller, resource = anonymous(peer_ip), Resource(Kind.OPERATOR.value)
        sign_on = _get(self._requests.store.view)
        try:
            who = await self._keys.read(id_token, sign_on.record, request.digest)
        except PermissionDenied as error:
            self._requests.note_refusal(caller, Action.OPERATOR_LOGIN, resource, reason_of(error))
            raise

        def decide(view: View) -> Decision[api.LoginEnrolment]:
            if _get(view).record != sign_on.record:
                raise Conflict(
                    "the provider was replaced just now; run `strongroom operator login`"
                )
            return self._admitted(view, sign_on, who, request)

        return await self._requests.admit(
            caller,
            Action.OPERATOR_LOGIN,
            Resource(Kind.OPERATOR.value, who.name),
            decide,
            explained=True,
        )

    def _admitted(
        self, view: View, sign_on: Stored[SignOnRecord], who: "SignedOn", request: Request
    ) -> Decision[api.LoginEnrolment]:
        now = self._requests.clock.now()
        before = find_operator(view, who)
        token_id = TokenId(who.digest)
        if before is not None:
            earlier = before.record.enrolment
            if earlier is not None and same_join(earlier, token_id, request, now):
                return Decision((), msgspec.json.decode(earlier.reply))
        operator = _present(before, who, now.timestamp(), sign_on.record.admin_group)
        issued = self._issuer.operator(view, operator.id, request, sign_on.record.ttl_s)
        reply: api.LoginEnrolment = {
            "name": operator.id,
            "role": operator.role.value,
            "groups": list(operator.groups),
            "teams": [team.record.id for team in teams_of(view, operator)],
            "expires_at": iso_time(issued.not_after_s),
            **enrolment_reply(view, issued.chain),
        }
        after = msgspec.structs.replace(
            operator,
            serials=(issued.serial, *operator.serials)[:MACHINES],
            not_after=issued.not_after_s,
            renewed_in=issued.renewed_in,
            enrolment=PendingJoin(
                token_id=token_id,
                public_key_digest=request.digest,
                reply=msgspec.json.encode(reply),
                expires_at=(now + REPLY_KEPT).timestamp(),
            ),
        )
        steps: list[Step] = [Require(sign_on), Require(issued.signer)]
        if before is None:
            check_name_free(view, Kind.OPERATOR, after.id)
            creator = choose_creator(view, sign_on.record.created_by, "sign-on")
            after = msgspec.structs.replace(after, created_by=creator)
            claim = NameRecord(id=name_id(Kind.OPERATOR, after.id), owner=after.id)
            steps += [Create(after), Create(claim)]
        else:
            steps.append(Replace(before, after))
        return Decision(steps, reply)


def find_operator(view: View, who: "SignedOn") -> Stored[OperatorRecord] | None:
    """Return the record of a person, or None for a new one.

    Raises PermissionDenied for a person who was removed, or whose name is somebody else's.
    """
    operators = view.operators.values()
    known = [one for one in operators if one.record.person == who.person]
    found = next(
        iter(known or (one for one in operators if one.record.id.lower() == who.name)), None
    )
    if found is None:
        return None
    name, person = found.record.id, found.record.person
    if found.record.removed_at is not None:
        raise PermissionDenied(
            f"operator {name} was removed; an admin lets them sign on again with `strongroom "
            f"operator admit {name}`"
        )
    if person is None:
        raise PermissionDenied(
            f"operator {name} was added by an admin and has a certificate of their own; to let "
            f"them sign on instead, an admin runs `strongroom operator rm {name}`, then "
            f"`strongroom operator admit {name}`"
        )
    # After a change of the provider, people keep their operators by name.
    if person != who.person and person.issuer == who.person.issuer:
        raise PermissionDenied(
            f"the name {name} belongs to another person at the provider; if they have left, an "
            f"admin runs `strongroom operator rm {name}`, then `strongroom operator admit {name}`"
        )
    return found


def _present(
    before: Stored[OperatorRecord] | None, who: "SignedOn", now_s: float, admin_group: str
) -> OperatorRecord:
    """Return an operator with the rights that the provider gives them now."""
    is_admin = bool(admin_group) and admin_group in who.groups
    role = OperatorRole.ADMIN if is_admin else OperatorRole.MEMBER
    if before is None:
        earlier = OperatorRecord(id=who.name, role=role, created_at=now_s)
    else:
        earlier = before.record
    taken = tuple(one for one in earlier.taken if now_s < one.until)
    if any(hmac.compare_digest(one.digest, who.digest) for one in taken):
        raise PermissionDenied(
            "the ID token was used before; run `strongroom operator login` again"
        )
    if len(taken) >= MOST_TAKEN:
        raise PermissionDenied("this person signs on too often; try again in ten minutes")
    return msgspec.structs.replace(
        earlier,
        role=role,
        groups=who.groups,
        person=who.person,
        taken=(*taken, TakenIdToken(who.digest, who.until_s)),
    )


def _get(view: View) -> Stored[SignOnRecord]:
    stored = view.sign_on.get(SIGN_ON_ID)
    if stored is None:
        raise NotFound(_WAITING if WAITING_SIGN_ON_ID in view.sign_on else _NONE)
    return stored


def _check(sign_on: SignOnRecord) -> None:
    https_target(sign_on.issuer)
    tls_context(sign_on.authorities)
    if not SHORTEST_TTL_S <= sign_on.ttl_s <= LONGEST_TTL_S:
        raise InvalidRequest("the certificate of a person who signs on lives 5 minutes to 24 hours")
    texts = (sign_on.client_id, sign_on.name_claim, sign_on.groups_claim, sign_on.admin_group)
    if not all(texts[:3]) or not all(text.isprintable() for text in texts):
        raise InvalidRequest("client id, claims and groups are printable text, and not empty")


def _settings_response(view: View, sign_on: SignOnRecord) -> api.SignOnSettings:
    digest = trust_bundle(view).root_digest()
    managers = active_managers(view)
    return {
        "issuer": sign_on.issuer,
        "client_id": sign_on.client_id,
        "name_claim": sign_on.name_claim,
        "groups_claim": sign_on.groups_claim,
        "admin_group": sign_on.admin_group,
        "ttl_s": sign_on.ttl_s,
        "authorities": sign_on.authorities,
        "device_codes": sign_on.device_codes,
        "port": sign_on.port,
        "login": [str(LoginAddress(manager.join_address, digest)) for manager in managers],
    }
