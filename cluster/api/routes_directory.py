"""`/v1/sign-on/directory` connects a directory; `/v1/login/password` admits its people."""

from fastapi import Request

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.api.routes_join import client_address
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api import directory as api
from strongroom.cluster.protocol.api.sign_on import LoginEnrolment, SignOnSettings
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.sign_on.ldap.operations import DirectorySignOn


def routes(edge: Edge, directory: DirectorySignOn) -> Router:
    """Return the routes of operators."""
    router = Router(edge)

    @router.write(api.set_directory)
    async def set_directory(
        context: RequestContext, *, body: api.DirectoryDraft
    ) -> Result[SignOnSettings]:
        return await directory.set(context, body)

    @router.read(api.find_directory_person)
    async def find_directory_person(principal: Principal, *, user: str) -> api.DirectoryPerson:
        return await directory.test(principal, user)

    return router


def login_routes(directory: DirectorySignOn) -> Router:
    """Return the route for callers without a certificate."""
    router = Router()

    @router.public(api.log_in_with_password)
    async def log_in_with_password(request: Request, *, body: api.PasswordLogin) -> LoginEnrolment:
        password = SecretBytes(body.password.encode())
        try:
            return await directory.login(body.user, password, body.csr, client_address(request))
        finally:
            password.wipe()

    return router
