"""The OAuth client: sends requests to the identity provider and interprets error responses.

This code normally runs on the operator's machine. But only managers know the OAuth client secret,
so they send any requests that need it. All calls block.

The request's nonce is a digest of the operator's public key, so the ID token is valid only for that
key. Source: RFC 6749, RFC 7636, RFC 8628.
"""

import json
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote, quote_plus

import msgspec

from strongroom.cluster.features.sign_on.provider import Provider, Web
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.sign_on import DeviceCode
from strongroom.cluster.protocol.secret_bytes import SecretText

LOOPBACK: Final = "127.0.0.1"
PATH: Final = "/signed-on"
"""The path on `LOOPBACK` to which the provider redirects the browser."""
_SCOPES: Final = ("email", "profile")
_LONGEST_REASON: Final = 300
_TEMPORARY: Final = frozenset(
    {
        "account_selection_required",
        "consent_required",
        "expired_token",
        "interaction_required",
        "login_required",
        "server_error",
        "temporarily_unavailable",
    }
)
"""The OAuth error codes after which another login attempt may succeed."""
_RECIPES: Final = "docs/how-to/sign-on.md#recipes-for-identity-providers"
_COMPARE: Final = f"an admin compares the client's settings there with {_RECIPES}"


class _Response(msgspec.Struct, frozen=True):
    error: str = ""
    error_description: str = ""

    def __repr__(self) -> str:
        return f"{type(self).__name__}(error={self.error!r})"


class TokenResponse(_Response, frozen=True):
    """The response of an OAuth token endpoint. Any refresh token in the response is ignored."""

    id_token: str = ""
    access_token: str = ""

    @property
    def is_unfinished(self) -> bool:
        """Whether the response says that the user has not entered the device code."""
        return self.error in {"authorization_pending", "slow_down", "expired_token"}


class _DeviceResponse(_Response, frozen=True):
    device_code: str = ""
    user_code: str = ""
    verification_uri: str = ""
    verification_url: str = ""
    """Google's name for `verification_uri`."""
    expires_in: float = 300.0
    interval: float = 5.0


@dataclass(frozen=True, slots=True)
class Client:
    """An OAuth client, with the id and settings registered at the identity provider."""

    web: Web
    provider: Provider
    client_id: str
    claims: Sequence[str]
    """The names of the ID token claims to request, such as `email` and `groups`."""
    nonce: str
    """The OpenID Connect nonce: the hex SHA-256 of the public key that is to be certified."""
    scopes: Sequence[str] = ()
    """The scopes to request. If empty, they are chosen from those the provider supports."""
    secret: SecretText | None = None
    secret_in_form: bool = False
    """Whether to send the client secret in the POST body even if HTTP Basic is supported."""

    def build_parameters(self) -> dict[str, str]:
        """Return the OAuth parameters that start a login: client id, scopes, nonce and claims.

        They are the same for a login in a browser and a login with a device code.
        """
        known = self.provider.scopes_supported
        wanted = (*_SCOPES, *self.claims)
        scopes = self.scopes or (
            [scope for scope in wanted if scope in known] if known else _SCOPES
        )
        parameters = {
            "client_id": self.client_id,
            "scope": " ".join(dict.fromkeys(("openid", *scopes))),
            "nonce": self.nonce,
        }
        if self.provider.claims_parameter_supported:
            # Some providers put claims into an ID token only if they are asked for by name.
            outer = [claim.partition(".")[0] for claim in self.claims if "://" not in claim]
            verified = ["email_verified"] if "email" in self.claims else []
            names = dict.fromkeys([*self.claims, *outer, *verified])
            parameters["claims"] = json.dumps({"id_token": names})
        return parameters

    def request_tokens(self, grant: Mapping[str, str]) -> TokenResponse:
        """Ask the identity provider to exchange a login's code for tokens.

        `grant` holds the form fields from `code_grant` or `device_grant`. An OAuth error response
        is returned, not raised.
        """
        return self._post(self.provider.token_endpoint, grant, TokenResponse)

    def start_device(self, code_challenge: str) -> DeviceCode:
        """Start a login by device code, and return the code and the URL at which to enter it.

        `code_challenge` is the login's PKCE challenge. Raises ClusterError if the identity provider
        refuses.
        """
        endpoint = self.provider.device_authorization_endpoint
        if not endpoint:
            raise errors.InvalidRequest(
                "the provider has no device codes; sign on without --device"
            )
        pkce = {"code_challenge": code_challenge, "code_challenge_method": "S256"}
        code = self._post(endpoint, {**self.build_parameters(), **pkce}, _DeviceResponse)
        if code.error or not code.device_code:
            raise refusal(code.error, code.error_description)
        return {
            "device_code": code.device_code,
            "user_code": code.user_code,
            "verification_uri": code.verification_uri or code.verification_url,
            "expires_in_s": code.expires_in,
            "interval_s": code.interval,
        }

    def fetch_userinfo(self, access_token: str) -> dict[str, object]:
        """Return the claims at the userinfo endpoint. Raises Unavailable."""
        headers = {"authorization": f"Bearer {access_token}", "accept": "application/json"}
        claims = self.web.get(self.provider.userinfo_endpoint, dict[str, object], headers)
        if "sub" not in claims:
            raise errors.Unavailable("the provider's userinfo has no sub; have it send that claim")
        return claims

    def _post[A: _Response](self, url: str, fields: Mapping[str, str], shape: type[A]) -> A:
        if not self.secret:
            return self.web.post(url, {**fields, "client_id": self.client_id}, shape)
        secret = self.secret.reveal().decode()
        login = f"{quote(self.client_id, safe='')}:{quote(secret, safe='')}"
        basic = b64encode(login.encode()).decode()
        methods = self.provider.token_endpoint_auth_methods_supported
        takes_only_form = "client_secret_post" in methods and "client_secret_basic" not in methods
        if self.secret_in_form or takes_only_form:
            credentials = {"client_id": self.client_id, "client_secret": secret}
            response = self.web.post(url, {**fields, **credentials}, shape)
        else:
            response = self.web.post(url, fields, shape, {"authorization": f"Basic {basic}"})
        # The description goes to a caller without a certificate, and may quote the request.
        description = response.error_description
        for form in (basic, quote(secret, safe=""), quote_plus(secret), secret):
            description = description.replace(form, "<redacted>")
        return msgspec.structs.replace(response, error_description=description)


def code_grant(code: str, redirect_uri: str, verifier: str) -> dict[str, str]:
    """Return the form fields with which to request tokens after a login in a browser.

    `code` is the authorisation code that the provider sent to `redirect_uri`. `verifier` is the
    login's PKCE secret.
    """
    return {
        "grant_type": "authorization_code",
        "code": code,
        "redirect_uri": redirect_uri,
        "code_verifier": verifier,
    }


def device_grant(device_code: str, verifier: str) -> dict[str, str]:
    """Return the form fields with which to request tokens for a login by device code.

    `verifier` is the login's PKCE secret.
    """
    return {
        "grant_type": "urn:ietf:params:oauth:grant-type:device_code",
        "device_code": device_code,
        "code_verifier": verifier,
    }


def check_tokens(response: TokenResponse) -> None:
    """Raise an error if the response reports a failure or has no ID token."""
    if response.error:
        raise refusal(response.error, response.error_description)
    if not response.id_token:
        raise errors.InvalidRequest(
            "the provider gave no ID token; enable OpenID Connect for the client"
        )


def refusal(error: str, description: str) -> errors.ClusterError:
    """Convert an identity provider's OAuth error response into a ClusterError with advice.

    Source: RFC 6749 sections 4.1.2.1 and 5.2.
    """
    said = (description or error)[:_LONGEST_REASON]
    if error == "access_denied":
        return errors.PermissionDenied(
            f"the provider did not sign you on: {said}; unless you cancelled, ask its admin to "
            "give your account access to this client"
        )
    if error in _TEMPORARY:
        return errors.Unavailable(f"the provider answered: {said}; run the command again")
    if error in {"invalid_grant", ""}:
        # A code is redeemed at once, so it has not expired, whatever the description says.
        return errors.Unavailable(f"the provider answered: {said or 'nothing'}; {_COMPARE}")
    if error == "invalid_scope":
        return errors.InvalidRequest(
            f"the provider refuses a scope: {said}; an admin assigns it to the client there, or "
            "names the scopes with `strongroom sign-on set --scope`"
        )
    if error in {"invalid_client", "unauthorized_client"} or "client_secret" in said:
        return errors.InvalidRequest(
            f"the provider refuses this client: {said}; an admin checks its id and grant types, "
            "and registers it as a public client or gives its current secret to `strongroom "
            "sign-on set --client-secret-file`; some providers need --client-secret-in-form, see "
            f"{_RECIPES}"
        )
    return errors.InvalidRequest(f"the provider refuses the request: {said}; {_COMPARE}")
