"""The API routes of single sign-on: `/v1/sign-on` for settings, and `/v1/login` for logins."""

from fastapi import Request

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router, client_address
from strongroom.cluster.control.issuing import Issuer
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.features.sign_on.ldap.operations import DirectorySignOn
from strongroom.cluster.features.sign_on.operations import SignOn
from strongroom.cluster.manager.feature_interfaces import ManagerParts, Routers
from strongroom.cluster.protocol.api import directory as directory_api
from strongroom.cluster.protocol.api import sign_on as api
from strongroom.cluster.protocol.secret_bytes import SecretBytes, SecretText
from strongroom.cluster.store.records.cluster import SIGN_ON_ID, SignOnRecord


def create_routers(parts: ManagerParts) -> Routers:
    """Return the sign-on routes for the manager's API port, join port and admin socket.

    All three share the same concurrency limits and the same cache of the provider's signing keys.
    """
    edge, requests = parts.cases.edge, parts.cases.requests
    issuer = Issuer(requests.clock, edge.entropy)
    sign_on = SignOn(requests, issuer)
    directory = DirectorySignOn(requests, issuer, sign_on)
    return Routers(
        api=[_settings_routes(edge, sign_on), _directory_routes(edge, directory)],
        join=[_login_routes(edge, sign_on, directory)],
        local=[_settings_routes(parts.local_edge, sign_on)],
    )


def _settings_routes(edge: Edge, sign_on: SignOn) -> Router:
    router = Router(edge)
    router.read(api.show_sign_on)(sign_on.show)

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
            client_secret=SecretText(body.client_secret.encode()) if body.client_secret else None,
            client_secret_in_form=body.client_secret_in_form,
            required_groups=tuple(body.required_groups),
            required_domains=tuple(domain.lower() for domain in body.required_domains),
        )
        return await sign_on.set(
            context, record, dry_run=body.dry_run, may_widen=body.remove_restrictions
        )

    router.write(api.remove_sign_on)(sign_on.remove)
    router.write(api.admit_operator)(sign_on.admit)
    return router


def _directory_routes(edge: Edge, directory: DirectorySignOn) -> Router:
    router = Router(edge)
    router.write(directory_api.set_directory)(directory.set)
    router.read(directory_api.find_directory_person)(directory.test)
    router.read(directory_api.review_directory_group)(directory.review_group)
    return router


def _login_routes(edge: Edge, sign_on: SignOn, directory: DirectorySignOn) -> Router:
    router = Router(edge)
    router.anonymous(api.read_login_offer)(sign_on.offer)
    router.login(api.log_in)(sign_on.logins.login)
    router.anonymous(api.start_device_login)(sign_on.logins.start_device)
    router.login(api.redeem_login_code)(sign_on.logins.redeem)

    @router.login_with_request(directory_api.log_in_with_password)
    async def log_in_with_password(
        request: Request, *, body: directory_api.PasswordLogin
    ) -> api.LoginEnrolment:
        password = SecretBytes(body.password.encode())
        try:
            return await directory.login(body.user, password, body.csr, client_address(request))
        finally:
            password.wipe()

    return router
