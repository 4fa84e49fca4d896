"""The manager's side of an OpenID Connect login: verifies the person and issues a certificate.

If the OAuth client has no secret, the person's machine obtains the tokens and sends them to the
manager. Otherwise the machine sends an authorisation code, which the manager exchanges for tokens.

Anybody can send a code, and the manager then calls the provider with the client secret. To prevent
abuse, the manager builds each request itself, and limits how many run at once. It never returns a
token. It returns only a certificate for the public key with which the login was started.
"""

import asyncio
import hashlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import msgspec

from strongroom.cluster.control.callers import anonymous
from strongroom.cluster.control.issuing import Request
from strongroom.cluster.control.operations.enrolment import same_join
from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.features.sign_on import claims
from strongroom.cluster.features.sign_on.admission import Admission, check_requirements, get_sign_on
from strongroom.cluster.features.sign_on.client import (
    LOOPBACK,
    PATH,
    Client,
    TokenResponse,
    check_tokens,
    code_grant,
    device_grant,
    refusal,
)
from strongroom.cluster.features.sign_on.provider import Web
from strongroom.cluster.features.sign_on.provider_keys import ProviderKeys
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import sign_on as api
from strongroom.cluster.protocol.ids import TokenId
from strongroom.cluster.store.records.cluster import SignOnRecord
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.view import Stored

CALLS_AT_ONCE: Final = 4
"""The number of threads for calls to the provider.

They form a separate pool, so that a slow provider delays no other work.
"""
LONGEST_WAIT_S: Final = 25.0
"""The timeout for a call to the identity provider, including the wait for a free thread.

It is shorter than the time for which the CLI waits for the manager's response.
"""


class Logins:
    """Handles OpenID Connect sign-on requests on one manager."""

    def __init__(self, requests: Requests, admission: Admission) -> None:
        self._requests = requests
        self._admission = admission
        self._keys = ProviderKeys(requests.clock)
        self._threads = ThreadPoolExecutor(CALLS_AT_ONCE, "provider")

    async def check_provider(self, sign_on: SignOnRecord) -> None:
        """Test the settings in `sign_on` by contacting the identity provider.

        Raises InvalidRequest if the provider is unreachable or rejects the client secret.
        """
        try:
            await self._keys.current(sign_on)
            if sign_on.client_secret:
                # A provider checks the client before the code, so a dummy code suffices.
                client = await self._client(sign_on, "")
                grant = code_grant("none", _redirect_uri(sign_on.port), "0" * 43)
                response = await self._call(lambda: client.request_tokens(grant))
                if response.error in {"invalid_client", "unauthorized_client"}:
                    raise refusal(response.error, response.error_description)
        except errors.Unavailable as error:
            # A wrong address, more often than an outage: other managers need not be asked too.
            raise errors.InvalidRequest(error.message) from None

    async def login(self, peer_ip: str, body: api.Login) -> api.LoginEnrolment:
        """Verify an ID token, and issue a certificate to the person whom it identifies.

        A repeated request gets the same reply. A refusal is audited and raised as PermissionDenied.
        Raises NotFound if no identity provider is configured, and Unavailable if the provider does
        not respond.
        """
        tokens = TokenResponse(id_token=body.id_token, access_token=body.access_token)
        return await self._admit(self._get(has_secret=False), tokens, Request.of(body.csr), peer_ip)

    async def start_device(self, body: api.DeviceLogin) -> api.DeviceCode:
        """Start a login by device code on a person's behalf, and return the code.

        The person's machine cannot ask the provider itself, because only the managers know the
        OAuth client secret.
        """
        sign_on = self._get(has_secret=True, for_device=True).record
        client = await self._client(sign_on, Request.of(body.csr).digest)
        return await self._call(lambda: client.start_device(body.code_challenge))

    async def redeem(self, peer_ip: str, body: api.CodeLogin) -> api.LoginProgress:
        """Exchange an OAuth code for tokens, and issue a certificate to the person.

        The manager authenticates to the identity provider with the client secret. Raises the same
        errors as `login`.
        """
        request, is_device = Request.of(body.csr), body.port is None
        stored = self._get(has_secret=True, for_device=is_device)
        proof = hashlib.sha256(f"{body.code} {body.code_verifier}".encode()).hexdigest()
        # The provider takes a code once, so it cannot be asked again after a lost response.
        if (earlier := self._find_reply(TokenId(proof), request)) is not None:
            return {"state": "signed_on", "enrolment": earlier}
        if body.port is None:
            grant = device_grant(body.code, body.code_verifier)
        else:
            grant = code_grant(body.code, _redirect_uri(body.port), body.code_verifier)
        client = await self._client(stored.record, request.digest)
        tokens = await self._call(lambda: client.request_tokens(grant))
        if is_device and tokens.is_unfinished:
            return {"state": tokens.error, "enrolment": None}
        try:
            check_tokens(tokens)
        except errors.ClusterError:
            self._note_refusal(peer_ip, "the provider refused the code")
            raise
        enrolment = await self._admit(stored, tokens, request, peer_ip, proof)
        return {"state": "signed_on", "enrolment": enrolment}

    def _get(self, *, has_secret: bool, for_device: bool = False) -> Stored[SignOnRecord]:
        stored = get_sign_on(self._requests.store.view)
        if stored.record.directory is not None:
            raise errors.InvalidRequest(
                "people sign on at a directory here; run `strongroom operator login --user NAME`"
            )
        if bool(stored.record.client_secret) != has_secret:
            raise errors.InvalidRequest(
                f"the cluster has {'no' if has_secret else 'a'} client secret for the provider; "
                "run `strongroom operator login` with the release that the managers run"
            )
        if for_device and not stored.record.device_codes:
            raise errors.PermissionDenied(api.NO_DEVICE_CODES)
        return stored

    def _find_reply(self, proof: TokenId, request: Request) -> api.LoginEnrolment | None:
        now = self._requests.clock.now()
        for stored in self._requests.store.view.operators.values():
            earlier = stored.record.enrolment
            if stored.record.person and earlier and same_join(earlier, proof, request, now):
                reply: api.LoginEnrolment = msgspec.json.decode(earlier.reply)
                return reply
        return None

    async def _admit(
        self,
        stored: Stored[SignOnRecord],
        tokens: TokenResponse,
        request: Request,
        peer_ip: str,
        proof: str = "",
    ) -> api.LoginEnrolment:
        """Verify the identity provider's `tokens`, and issue the person's certificate.

        `stored` holds the sign-on settings, and `request` is the certificate request. `proof` is a
        digest that identifies this login, to detect repeated requests. It defaults to the ID
        token's digest.
        """
        try:
            token = await self._keys.read(tokens.id_token, stored.record, request.digest)
            token, warning = await self._add_userinfo(token, tokens.access_token, stored.record)
            who = claims.read_person(token._replace(digest=proof or token.digest), stored.record)
        except errors.PermissionDenied as error:
            self._note_refusal(peer_ip, error.problem)
            raise
        reply = await self._admission.certify(stored, who, request, peer_ip)
        return {**reply, "warning": warning} if warning else reply

    async def _add_userinfo(
        self, token: claims.IdToken, access_token: str, sign_on: SignOnRecord
    ) -> tuple[claims.IdToken, str]:
        """Fill in the ID token's missing claims from the provider's userinfo endpoint.

        Returns the resulting token and a warning, which is "" unless userinfo could not be read.
        """
        if not access_token or not claims.lacks_claims(token, sign_on):
            return token, ""
        client = await self._client(sign_on, "")
        if not client.provider.userinfo_endpoint:
            return token, ""
        if not claims.is_issued_with(token, access_token):
            return token, "userinfo was not read: the access token does not match the ID token"
        try:
            userinfo = await self._call(lambda: client.fetch_userinfo(access_token))
        except errors.ClusterError as error:
            # It may be on a host that managers never had to reach. The ID token alone gives no
            # more rights, so it serves unless it would be refused for what it lacks.
            if not _has_required_claims(token, sign_on):
                raise
            return token, f"userinfo was not read, so groups may be missing: {error.message}"
        return claims.with_userinfo(token, userinfo), ""

    async def _client(self, sign_on: SignOnRecord, nonce: str) -> Client:
        return Client(
            web=Web(sign_on.authorities, self._requests.clock),
            provider=await self._keys.describe(sign_on),
            client_id=sign_on.client_id,
            claims=list_claims(sign_on),
            nonce=nonce,
            scopes=sign_on.scopes,
            secret=sign_on.client_secret,
            secret_in_form=sign_on.client_secret_in_form,
        )

    async def _call[T](self, call: Callable[[], T]) -> T:
        try:
            async with asyncio.timeout(LONGEST_WAIT_S):
                return await asyncio.get_running_loop().run_in_executor(self._threads, call)
        except TimeoutError:
            raise errors.Unavailable(
                "too many sign-ons wait for the identity provider; try again later"
            ) from None

    def _note_refusal(self, peer_ip: str, reason: str) -> None:
        resource = Resource(Kind.OPERATOR.value)
        self._requests.note_refusal(anonymous(peer_ip), Action.OPERATOR_LOGIN, resource, reason)


def list_claims(sign_on: SignOnRecord) -> list[str]:
    """Return the names of the ID token claims to request from the identity provider."""
    needs_email = sign_on.required_domains and sign_on.name_claim != "email"
    return [sign_on.name_claim, sign_on.groups_claim, *(["email"] if needs_email else [])]


def _has_required_claims(token: claims.IdToken, sign_on: SignOnRecord) -> bool:
    try:
        check_requirements(sign_on, claims.read_person(token, sign_on))
    except errors.PermissionDenied:
        return False
    return True


def _redirect_uri(port: int) -> str:
    return f"http://{LOOPBACK}{f':{port}' if port else ''}{PATH}"
