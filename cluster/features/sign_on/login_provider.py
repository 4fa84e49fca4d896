"""The part of `strongroom operator login` that signs a person on at an OpenID Connect provider.

If the OAuth client has no secret, this machine exchanges the authorisation code for tokens and
sends the tokens to a manager. Otherwise this machine sends the code to a manager, which knows the
client secret and performs the exchange.
"""

import webbrowser
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from threading import Thread
from typing import Final
from urllib.parse import urlsplit

from strongroom.cluster.client.context_files import has_browser
from strongroom.cluster.client.output import say, warn
from strongroom.cluster.features.sign_on.client import Client, check_tokens, refusal
from strongroom.cluster.features.sign_on.flows import by_browser, by_device_code
from strongroom.cluster.features.sign_on.provider import Web
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki.csr import check_csr, public_key_digest
from strongroom.cluster.pki.trust_bundle import ProvenCluster
from strongroom.cluster.protocol.api import sign_on as api
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.errors import InvalidRequest, OutcomeUnknown, PayloadTooLarge

TRIES: Final = 3
"""How many times to send a login request whose response gets lost. Retrying is safe."""


def sign_on_at_provider(
    cluster: ProvenCluster, offer: api.LoginOffer, csr: bytes, *, device: bool, opens_browser: bool
) -> api.LoginEnrolment:
    """Log in through OpenID Connect, and return the manager's reply with the new certificate.

    `offer` holds the provider's settings, as the manager published them. With `device`, the person
    enters a device code. Otherwise they visit a login page, which opens automatically if
    `opens_browser` is true.
    """
    if device and offer.get("device_codes") is not True:
        raise InvalidRequest(api.NO_DEVICE_CODES)
    clock, entropy = Clock(), Entropy()
    web = Web(offer["authorities"], clock)
    client = Client(
        web=web,
        provider=web.find(offer["issuer"]),
        client_id=offer["client_id"],
        claims=tuple(offer["claims"]),
        nonce=public_key_digest(check_csr(csr)),
        scopes=tuple(offer.get("scopes") or ()),
    )
    exchange = _Exchange(cluster, offer, client, csr)
    if device:
        return by_device_code(exchange.start_device, exchange.redeem, clock, entropy, _show_code)
    open_page = _opener(opens=opens_browser and has_browser())
    reply = exchange.redeem(by_browser(client, offer["port"], entropy, open_page))
    if isinstance(reply, str):
        raise refusal(reply, "")
    return reply


@dataclass(eq=False, repr=False)
class _Exchange:
    """Exchanges an OAuth authorisation code or device code for an operator certificate."""

    cluster: ProvenCluster
    offer: api.LoginOffer
    client: Client
    csr: bytes

    def start_device(self, code_challenge: str) -> api.DeviceCode:
        if not self.offer.get("has_client_secret"):
            return self.client.start_device(code_challenge)
        body = api.DeviceLogin(csr=self.csr, code_challenge=code_challenge)
        return self._send(api.start_device_login(body=body))

    def redeem(self, grant: Mapping[str, str]) -> api.LoginEnrolment | str:
        """Try to complete the login, and return the manager's reply with the certificate.

        `grant` holds the form fields of an OAuth token request. If the person has yet to enter
        their device code, the result is a string such as "authorization_pending".
        """
        if self.offer.get("has_client_secret"):
            body = api.CodeLogin(
                csr=self.csr,
                code=grant.get("code") or grant["device_code"],
                code_verifier=grant["code_verifier"],
                port=urlsplit(grant.get("redirect_uri", "")).port,
            )
            progress = self._send(api.redeem_login_code(body=body))
            return progress["enrolment"] or progress["state"]
        tokens = self.client.request_tokens(grant)
        if tokens.is_unfinished:
            return tokens.error
        check_tokens(tokens)
        access_token = tokens.access_token if self.offer.get("reads_userinfo") else ""
        login = api.Login(id_token=tokens.id_token, csr=self.csr, access_token=access_token)
        return self._send(api.log_in(body=login.without_defaults()))

    def _send[R](self, request: ApiRequest[R]) -> R:
        for _ in range(TRIES):
            try:
                return self.cluster.send(request)
            except OutcomeUnknown:
                continue
            except PayloadTooLarge:
                raise InvalidRequest(
                    "the ID token is too large, usually because of many groups; have the provider "
                    "send only those that are assigned to this client"
                ) from None
        raise OutcomeUnknown(
            "the manager's response was lost; run `strongroom operator login` again"
        )


def _opener(*, opens: bool) -> Callable[[str], None]:
    """Return a function that shows the user the URL of the provider's login page.

    If `opens` is true, the function also opens the URL in a browser.
    """

    def open_page(address: str) -> None:
        if opens:
            # Some browsers keep their caller until they end.
            Thread(target=webbrowser.open, args=(address,), daemon=True).start()
            warn("sign on in the browser; if it shows no page, open this address on this machine:")
        else:
            warn("open this address in a browser on this machine:")
        say(address)

    return open_page


def _show_code(address: str, code: str) -> None:
    warn("open this address in any browser, and enter the code:")
    say(f"{address}  {code}")
