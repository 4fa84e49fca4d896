"""`/v1/sign-on` connects the provider; `/v1/login` gives certificates to those who sign on."""

from fastapi import Request

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.api.routes_join import client_address
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api import sign_on as api
from strongroom.cluster.sign_on.operations import SignOn
from strongroom.cluster.store.records import SIGN_ON_ID, SignOnRecord


def routes(edge: Edge, sign_on: SignOn) -> Router:
    """Return the routes of operators."""
    router = Router(edge)

    @router.read(api.show_sign_on)
    async def show_sign_on(principal: Principal) -> api.SignOnSettings:
        return sign_on.show(principal)

    @router.write(api.set_sign_on)
    async def set_sign_on(
        context: RequestContext, *, body: api.SignOnDraft
    ) -> Result[api.SignOnSettings]:
        record = SignOnRecord(
            id=SIGN_ON_ID,
            issuer=body.issuer,
            client_id=body.client_id,
            name_claim=body.name_claim,
            groups_claim=body.groups_claim,
            admin_group=body.admin_group,
            ttl_s=body.ttl_s,
            authorities=body.authorities,
            device_codes=body.device_codes,
            port=body.port,
            scopes=tuple(body.scopes),
            client_secret=body.client_secret,
            required_groups=tuple(body.required_groups),
            required_domains=tuple(domain.lower() for domain in body.required_domains),
        )
        return await sign_on.set(context, record)

    @router.write(api.remove_sign_on)
    async def remove_sign_on(context: RequestContext) -> Result[api.RemovedSignOn]:
        return await sign_on.remove(context)

    @router.write(api.admit_operator)
    async def admit_operator(
        context: RequestContext, name: str, *, subject: str = ""
    ) -> Result[api.AdmittedOperator]:
        return await sign_on.admit(context, name, subject)

    return router


def login_routes(sign_on: SignOn) -> Router:
    """Return the routes for callers without a certificate."""
    router = Router()

    @router.public(api.read_login_offer)
    async def read_login_offer(_request: Request) -> api.LoginOffer:
        return sign_on.offer()

    @router.public(api.log_in)
    async def log_in(request: Request, *, body: api.Login) -> api.LoginEnrolment:
        return await sign_on.logins.login(
            body.id_token, body.csr, client_address(request), body.access_token
        )

    @router.public(api.start_device_login)
    async def start_device_login(_request: Request, *, body: api.DeviceLogin) -> api.DeviceCode:
        return await sign_on.logins.start_device(body)

    @router.public(api.redeem_login_code)
    async def redeem_login_code(request: Request, *, body: api.CodeLogin) -> api.LoginProgress:
        return await sign_on.logins.redeem(body, client_address(request))

    return router
