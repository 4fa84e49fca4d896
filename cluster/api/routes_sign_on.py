"""`/v1/sign-on` connects the provider; `/v1/login` gives certificates to those who sign on."""

from typing import Annotated, Final

import msgspec
from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.application import Router
from strongroom.cluster.api.edge import Edge, decoded
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.sign_on.operations import SignOn
from strongroom.cluster.store.records import SIGN_ON_ID, SignOnRecord

WORKING_DAY_S: Final = 8 * 3600.0


class SignOnDraft(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An identity provider to connect."""

    issuer: str
    client_id: str
    name_claim: str = "email"
    groups_claim: str = "groups"
    admin_group: str = ""
    ttl_s: float = WORKING_DAY_S
    authorities: str = ""
    """PEM certificates that prove the provider's server; empty: those of each machine's system."""
    device_codes: bool = False
    port: Annotated[int, msgspec.Meta(ge=0, le=65_535)] = 0


class Login(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An ID token, and the signing request (DER in base64) of the key that it belongs to."""

    id_token: str
    csr: bytes

    def __repr__(self) -> str:
        return "Login(<redacted>)"


def routes(edge: Edge, sign_on: SignOn) -> Router:
    """Return the routes of operators."""
    router = Router(prefix="/v1", tags=["operators"])

    @router.get("/sign-on")
    async def show_sign_on(request: Request) -> Response:
        """Show the identity provider, and the addresses at which people sign on."""
        return edge.answer(sign_on.show(await edge.principal(request)))

    @router.put("/sign-on")
    async def set_sign_on(request: Request) -> Response:
        """Connect an identity provider, in place of the present one. The manager asks it for its
        keys first."""
        context = await edge.context(request)
        draft = await decoded(request, SignOnDraft)
        record = SignOnRecord(id=SIGN_ON_ID, **msgspec.structs.asdict(draft))
        return edge.answer(await sign_on.set(context, record))

    @router.delete("/sign-on")
    async def remove_sign_on(request: Request) -> Response:
        """Disconnect the identity provider. Certificates stay valid until they end."""
        return edge.answer(await sign_on.remove(await edge.context(request)))

    @router.post("/operators/{name}/admit")
    async def admit_operator(request: Request, name: str) -> Response:
        """Let a removed operator sign on again."""
        return edge.answer(await sign_on.admit(await edge.context(request), name))

    return router


def login_routes(sign_on: SignOn) -> Router:
    """Return the routes for callers without a certificate."""
    router = Router(prefix="/v1/login", tags=["join"])

    @router.get("")
    async def how_to_sign_on() -> Response:
        """Return where people sign on, and as which client."""
        return json_response(sign_on.offer())

    @router.post("")
    async def sign_on_with_id_token(request: Request) -> Response:
        """Give an operator a certificate for an ID token. Its `nonce` is the SHA-256 of the public
        key, in hex."""
        login = await decoded(request, Login)
        address = request.client.host if request.client else ""
        return json_response(await sign_on.login(login.id_token, login.csr, address))

    return router
