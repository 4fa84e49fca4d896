"""The client that an admin registered at the provider: its requests, and what refusals mean.

A person's machine uses it without a secret, and a manager with one. An ID token is bound to the
machine's key by its nonce. Blocking. Source: RFC 6749, RFC 7636, RFC 8628.
"""

import json
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, TypeVar
from urllib.parse import quote, quote_plus

import msgspec

from strongroom.cluster.features.sign_on.provider import Provider, Web
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.sign_on import DeviceCode
from strongroom.cluster.protocol.secret_bytes import SecretText

LOOPBACK: Final = "127.0.0.1"
PATH: Final = "/signed-on"
"""Where on `LOOPBACK` the browser returns."""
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
"""Errors after which another attempt may succeed."""
_RECIPES: Final = "docs/how-to/sign-on.md#recipes-for-identity-providers"
_COMPARE: Final = f"an admin compares the client's settings there with {_RECIPES}"


class _Answer(msgspec.Struct, frozen=True):
    error: str = ""
    error_description: str = ""

    def __repr__(self) -> str:
        return f"{type(self).__name__}(error={self.error!r})"


class TokenAnswer(_Answer, frozen=True):
    """The answer of a token endpoint. A refresh token is not read."""

    id_token: str = ""
    access_token: str = ""

    @property
    def is_unfinished(self) -> bool:
        """Whether nobody has entered the device code."""
        return self.error in {"authorization_pending", "slow_down", "expired_token"}


class _DeviceAnswer(_Answer, frozen=True):
    device_code: str = ""
    user_code: str = ""
    verification_uri: str = ""
    verification_url: str = ""
    """Google's name for it."""
    expires_in: float = 300.0
    interval: float = 5.0


A = TypeVar("A", bound=_Answer)


@dataclass(frozen=True, slots=True)
class Client:
    """The client that an admin registered at the provider."""

    web: Web
    provider: Provider
    client_id: str
    claims: Sequence[str]
    """Claims that the cluster reads."""
    nonce: str
    """Hex SHA-256 of the public key that gets the certificate."""
    scopes: Sequence[str] = ()
    """Empty: those for `claims` that the provider lists."""
    secret: SecretText | None = None
    secret_in_form: bool = False
    """Whether the secret goes in the form even if the provider offers HTTP Basic."""

    def asked(self) -> dict[str, str]:
        """Return the parameters of both kinds of requests for a sign-on."""
        known = self.provider.scopes_supported
        wanted = (*_SCOPES, *self.claims)
        scopes = self.scopes or ([one for one in wanted if one in known] if known else _SCOPES)
        asked = {
            "client_id": self.client_id,
            "scope": " ".join(dict.fromkeys(("openid", *scopes))),
            "nonce": self.nonce,
        }
        if self.provider.claims_parameter_supported:
            # Some providers put claims into an ID token only if they are asked for by name.
            outer = [one.partition(".")[0] for one in self.claims if "://" not in one]
            verified = ["email_verified"] if "email" in self.claims else []
            names = dict.fromkeys([*self.claims, *outer, *verified])
            asked["claims"] = json.dumps({"id_token": names})
        return asked

    def ask(self, grant: Mapping[str, str]) -> TokenAnswer:
        """Return the answer of the token endpoint, which may be an error."""
        return self._post(self.provider.token_endpoint, grant, TokenAnswer)

    def start_device(self, code_challenge: str) -> DeviceCode:
        """Return a new device code, or raise the provider's refusal."""
        endpoint = self.provider.device_authorization_endpoint
        if not endpoint:
            raise errors.InvalidRequest(
                "the provider has no device codes; sign on without --device"
            )
        pkce = {"code_challenge": code_challenge, "code_challenge_method": "S256"}
        code = self._post(endpoint, {**self.asked(), **pkce}, _DeviceAnswer)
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

    def _post(self, url: str, fields: Mapping[str, str], shape: type[A]) -> A:
        if not self.secret:
            return self.web.post(url, {**fields, "client_id": self.client_id}, shape)
        secret = self.secret.reveal().decode()
        login = f"{quote(self.client_id, safe='')}:{quote(secret, safe='')}"
        basic = b64encode(login.encode()).decode()
        methods = self.provider.token_endpoint_auth_methods_supported
        takes_only_form = "client_secret_post" in methods and "client_secret_basic" not in methods
        if self.secret_in_form or takes_only_form:
            credentials = {"client_id": self.client_id, "client_secret": secret}
            answer = self.web.post(url, {**fields, **credentials}, shape)
        else:
            answer = self.web.post(url, fields, shape, {"authorization": f"Basic {basic}"})
        # The description goes to a caller without a certificate, and may quote the request.
        description = answer.error_description
        for form in (basic, quote(secret, safe=""), quote_plus(secret), secret):
            description = description.replace(form, "<redacted>")
        return msgspec.structs.replace(answer, error_description=description)


def code_grant(code: str, redirect_uri: str, verifier: str) -> dict[str, str]:
    """Return the request for the tokens of a sign-on in a browser."""
    return {
        "grant_type": "authorization_code",
        "code": code,
        "redirect_uri": redirect_uri,
        "code_verifier": verifier,
    }


def device_grant(device_code: str, verifier: str) -> dict[str, str]:
    """Return the request for the tokens of a sign-on with a device code."""
    return {
        "grant_type": "urn:ietf:params:oauth:grant-type:device_code",
        "device_code": device_code,
        "code_verifier": verifier,
    }


def check_tokens(answer: TokenAnswer) -> None:
    """Raise the error in an answer, if it has no ID token."""
    if answer.error:
        raise refusal(answer.error, answer.error_description)
    if not answer.id_token:
        raise errors.InvalidRequest(
            "the provider gave no ID token; enable OpenID Connect for the client"
        )


def refusal(error: str, description: str) -> errors.ClusterError:
    """Return the error for a provider's code and explanation (RFC 6749 section 4.1.2.1, 5.2)."""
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
