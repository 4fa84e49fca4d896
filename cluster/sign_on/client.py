"""This machine as a client of the provider: signs a person on, and gets the ID token.

It is a public client, without a secret. The token is bound to the machine's key by its nonce.
"""

import errno
import hmac
import json
import queue
import time
from base64 import urlsafe_b64encode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from threading import Thread
from typing import Final
from urllib.parse import parse_qsl, urlencode, urlsplit

import msgspec

from strongroom.cluster.protocol.errors import (
    ClusterError,
    Conflict,
    InvalidRequest,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.sign_on.provider import Provider, Web
from strongroom.cluster.system import Clock, Entropy

_SCOPES: Final = ("email", "profile")
_LONGEST_REASON: Final = 300


class TokenAnswer(msgspec.Struct, frozen=True):
    """The answer of a token endpoint. Access and refresh tokens are not read."""

    id_token: str = ""
    error: str = ""
    error_description: str = ""

    def __repr__(self) -> str:
        return f"TokenAnswer(error={self.error!r})"


@dataclass(frozen=True, slots=True)
class Client:
    """The client that an admin registered at the provider."""

    web: Web
    provider: Provider
    client_id: str
    claims: Sequence[str]
    """Claims that the ID token has to have."""
    nonce: str
    """Hex SHA-256 of the public key that gets the certificate."""

    def asked(self) -> dict[str, str]:
        """Return the parameters of both kinds of requests for a sign-on."""
        known = self.provider.scopes_supported
        wanted = dict.fromkeys((*_SCOPES, *self.claims))
        scopes = [one for one in wanted if one in known] if known else _SCOPES
        asked = {
            "client_id": self.client_id,
            "scope": " ".join(("openid", *scopes)),
            "nonce": self.nonce,
        }
        if self.provider.claims_parameter_supported:
            # Some providers put claims into an ID token only if they are asked for by name.
            verified = ["email_verified"] if "email" in self.claims else []
            asked["claims"] = json.dumps({"id_token": dict.fromkeys([*self.claims, *verified])})
        return asked

    def ask(self, proof: Mapping[str, str]) -> TokenAnswer:
        """Return the provider's answer, which may be an error."""
        fields = {**proof, "client_id": self.client_id}
        return self.web.post(self.provider.token_endpoint, fields, TokenAnswer)


def id_token_of(answer: TokenAnswer) -> SecretBytes:
    """Return the ID token in an answer, or raise the error in it."""
    if answer.error:
        raise refusal(answer.error, answer.error_description)
    if not answer.id_token:
        raise Unavailable("the provider gave no ID token; enable OpenID Connect for the client")
    return SecretBytes(answer.id_token.encode())


def refusal(error: str, description: str) -> ClusterError:
    """Return the error for a provider's code and explanation (RFC 6749 section 4.1.2.1, 5.2)."""
    said = (description or error)[:_LONGEST_REASON]
    match error:
        case "access_denied":
            return PermissionDenied(f"the provider did not sign you on: {said}; try again")
        case "invalid_client" | "unauthorized_client":
            return InvalidRequest(
                f"the provider refuses this client: {said}; register it as a public client with "
                "PKCE, see docs/how-to/sign-on.md"
            )
        case _:
            return Unavailable(f"the provider answered: {said or 'nothing'}; run the command again")


# In a browser: authorisation code with PKCE, and a redirect to this machine. The redirect carries a
# code that is worth nothing without the verifier, which stays in this process. `state` ties it to
# this run. Source: RFC 7636, RFC 8252 section 7.3.

LOOPBACK: Final = "127.0.0.1"
PATH: Final = "/signed-on"
PATIENCE_S: Final = 300.0
"""How long a person has in the browser."""
_PAGE: Final = """<!doctype html>
<html lang="en"><meta charset="utf-8"><title>Strongroom</title>
<p>{}</p></html>
"""
_SEEN: Final = "Strongroom has the answer. Close this page and go on in the terminal."
_STRANGE: Final = "This is not the answer that Strongroom waits for. Go on in the terminal."


def by_browser(
    client: Client, port: int, entropy: Entropy, open_page: Callable[[str], None]
) -> SecretBytes:
    """Return the ID token of the person who signs on at the page that `open_page` shows.

    Raises Conflict if the port is in use or nobody signs on, PermissionDenied if they refuse.
    """
    verifier = _text(entropy.token(32))
    state = _text(entropy.token(16))
    with _Redirect(port, state) as redirect:
        asked = {
            **client.asked(),
            "response_type": "code",
            "redirect_uri": redirect.uri,
            "state": state,
            "code_challenge": _text(sha256(verifier.encode()).digest()),
            "code_challenge_method": "S256",
        }
        address = client.provider.authorization_endpoint
        open_page(f"{address}{'&' if '?' in address else '?'}{urlencode(asked)}")
        answer = redirect.wait()
    if "error" in answer or "code" not in answer:
        raise refusal(answer.get("error", ""), answer.get("error_description", ""))
    proof = {
        "grant_type": "authorization_code",
        "code": answer["code"],
        "redirect_uri": redirect.uri,
        "code_verifier": verifier,
    }
    return id_token_of(client.ask(proof))


def read_answer(target: str, state: str) -> Mapping[str, str] | None:
    """Return the parameters of a request, or None if it is not the answer to this run."""
    try:
        url = urlsplit(target)
        found = dict(parse_qsl(url.query))
    except ValueError:
        return None
    given = found.get("state", "").encode(errors="replace")
    return found if url.path == PATH and hmac.compare_digest(given, state.encode()) else None


class _Redirect(ThreadingTCPServer):
    """Listens on loopback until the browser comes back."""

    allow_reuse_address = True
    daemon_threads = True  # browsers open connections in advance, on which nothing arrives

    def __init__(self, port: int, state: str) -> None:
        self.state = state
        self.answers: queue.Queue[Mapping[str, str]] = queue.Queue()
        try:
            super().__init__((LOOPBACK, port), _Page)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            raise Conflict(
                f"port {port} is in use on this machine, and the provider sends browsers there; "
                "end the program that uses it, perhaps another `strongroom operator login`"
            ) from None
        self.uri = f"http://{LOOPBACK}:{self.server_address[1]}{PATH}"
        Thread(target=self.serve_forever, daemon=True).start()

    def wait(self) -> Mapping[str, str]:
        """Return the parameters with which the browser came back."""
        try:
            return self.answers.get(timeout=PATIENCE_S)
        except queue.Empty:
            raise Conflict(
                f"nobody signed on within {PATIENCE_S / 60:.0f} minutes; run the command again"
            ) from None
        finally:
            self.shutdown()

    def handle_error(self, _request: object, _client: object) -> None:
        """Print nothing: a browser may close its connection at any time."""


class _Page(BaseHTTPRequestHandler):
    """Answers the browser; shows nothing that came with the request."""

    server: _Redirect
    timeout = PATIENCE_S

    def do_GET(self) -> None:
        """Take the parameters, if they belong to this run."""
        found = read_answer(self.path, self.server.state)
        page = _PAGE.format(_STRANGE if found is None else _SEEN).encode()
        self.send_response(404 if found is None else 200)
        self.send_header("content-type", "text/html; charset=utf-8")
        self.send_header("content-length", str(len(page)))
        self.send_header("content-security-policy", "default-src 'none'")
        self.send_header("referrer-policy", "no-referrer")
        self.end_headers()
        self.wfile.write(page)
        if found is not None:
            self.server.answers.put(found)

    def log_message(self, *_arguments: object) -> None:
        """Log nothing: the address holds the code."""


def _text(raw: bytes) -> str:
    return urlsafe_b64encode(raw).rstrip(b"=").decode()


# With a device code: the browser may be on another machine. Whoever is sent such a code by somebody
# else, and enters it, signs that one on. So an admin has to allow device codes. Source: RFC 8628.

_GRANT: Final = "urn:ietf:params:oauth:grant-type:device_code"
_SLOWER_S: Final = 5.0
_LONGEST_S: Final = 900.0
_SHORTEST_S: Final = 0.1


class _DeviceCode(msgspec.Struct, frozen=True):
    """A code for a person to enter, and the one that this machine asks with."""

    device_code: str = ""
    user_code: str = ""
    verification_uri: str = ""
    expires_in: float = 300.0
    interval: float = 5.0
    error: str = ""
    error_description: str = ""

    def __repr__(self) -> str:
        return "DeviceCode(<redacted>)"


def by_device_code(client: Client, clock: Clock, show: Callable[[str, str], None]) -> SecretBytes:
    """Return the ID token of the person who enters the code that `show` gets with its address."""
    endpoint = client.provider.device_authorization_endpoint
    if not endpoint:
        raise InvalidRequest("the provider has no device codes; sign on without --device")
    code = client.web.post(endpoint, client.asked(), _DeviceCode)
    if code.error or not code.device_code:
        raise refusal(code.error, code.error_description)
    show(code.verification_uri, code.user_code)
    end_s = clock.monotonic_s() + min(code.expires_in, _LONGEST_S)
    pause_s = max(code.interval, _SHORTEST_S)
    proof = {"grant_type": _GRANT, "device_code": code.device_code}
    while clock.monotonic_s() < end_s:
        time.sleep(pause_s)
        answer = client.ask(proof)
        if answer.error == "slow_down":
            pause_s += _SLOWER_S
        elif answer.error == "expired_token":
            break
        elif answer.error != "authorization_pending":
            return id_token_of(answer)
    raise Conflict("nobody entered the code in time; run the command again")
