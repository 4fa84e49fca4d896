"""The two OAuth flows for signing on: in a browser, or with a device code.

Both flows run on the person's machine, use PKCE, and block until they finish.
"""

import errno
import hmac
import queue
import time
from base64 import urlsafe_b64encode
from collections.abc import Callable, Mapping
from hashlib import sha256
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from threading import Thread
from typing import Final
from urllib.parse import parse_qsl, urlencode, urlsplit

from strongroom.cluster.features.sign_on.client import (
    LOOPBACK,
    PATH,
    Client,
    code_grant,
    device_grant,
    refusal,
)
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.api.sign_on import DeviceCode
from strongroom.cluster.protocol.errors import Conflict

# In a browser: authorisation code with PKCE, and a redirect to this machine. The redirect carries a
# code that is worth nothing without the verifier, which stays in this process. `state` ties it to
# this run. Source: RFC 7636, RFC 8252 section 7.3.

TIMEOUT_S: Final = 300.0
"""How long to wait for the person to sign on in the browser."""
_PAGE: Final = """<!doctype html>
<html lang="en"><meta charset="utf-8"><title>Strongroom</title>
<p>{}</p></html>
"""
_SEEN: Final = "Strongroom has the answer. Close this page and go on in the terminal."
_STRANGE: Final = "This is not the answer that Strongroom waits for. Go on in the terminal."


def by_browser(
    client: Client, port: int, entropy: Entropy, open_page: Callable[[str], None]
) -> dict[str, str]:
    """Let a person sign on in a browser, and return the form fields for the token request.

    `open_page` is called with the URL of the provider's login page. After the login, the provider
    redirects the browser to a temporary local server on `port`.

    Raises Conflict if `port` is in use or the login times out. Raises PermissionDenied if the
    person cancels or the identity provider denies access.
    """
    verifier, challenge = _new_pkce(entropy)
    state = _encode_base64url(entropy.token(16))
    with _Redirect(port, state) as redirect:
        parameters = {
            **client.build_parameters(),
            "response_type": "code",
            "redirect_uri": redirect.uri,
            "state": state,
            "code_challenge": challenge,
            "code_challenge_method": "S256",
        }
        address = client.provider.authorization_endpoint
        open_page(f"{address}{'&' if '?' in address else '?'}{urlencode(parameters)}")
        response = redirect.wait()
    if "error" in response or "code" not in response:
        raise refusal(response.get("error", ""), response.get("error_description", ""))
    return code_grant(response["code"], redirect.uri, verifier)


def parse_redirect(target: str, state: str) -> Mapping[str, str] | None:
    """Return the query parameters of `target`, the URL that the browser was redirected to.

    Returns None if the URL does not belong to this login. The URL must have the expected path, and
    contain `state`, the random value that identifies the login.
    """
    try:
        url = urlsplit(target)
        found = dict(parse_qsl(url.query))
    except ValueError:
        return None
    given = found.get("state", "").encode(errors="replace")
    return found if url.path == PATH and hmac.compare_digest(given, state.encode()) else None


class _Redirect(ThreadingTCPServer):
    """A loopback HTTP server that receives the browser's OAuth redirect after a login."""

    allow_reuse_address = True
    daemon_threads = True  # browsers open connections in advance, on which nothing arrives

    def __init__(self, port: int, state: str) -> None:
        self.state = state
        self.redirects: queue.Queue[Mapping[str, str]] = queue.Queue()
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
        """Wait for the browser's OAuth redirect, and return its query parameters."""
        try:
            return self.redirects.get(timeout=TIMEOUT_S)
        except queue.Empty:
            raise Conflict(
                f"nobody signed on within {TIMEOUT_S / 60:.0f} minutes; if the provider showed an "
                "error, tell an admin, and otherwise run the command again"
            ) from None
        finally:
            self.shutdown()

    def handle_error(self, _request: object, _client: object) -> None:
        """Ignore errors silently, because a browser may close its connection at any time."""


class _Page(BaseHTTPRequestHandler):
    """Handles the browser's redirect. The response never echoes any part of the request."""

    server: _Redirect
    timeout = TIMEOUT_S

    def do_GET(self) -> None:
        """Respond to the browser, and queue the query parameters if the OAuth `state` matches."""
        found = parse_redirect(self.path, self.server.state)
        page = _PAGE.format(_STRANGE if found is None else _SEEN).encode()
        self.send_response(404 if found is None else 200)
        self.send_header("content-type", "text/html; charset=utf-8")
        self.send_header("content-length", str(len(page)))
        self.send_header("content-security-policy", "default-src 'none'")
        self.send_header("referrer-policy", "no-referrer")
        self.end_headers()
        self.wfile.write(page)
        if found is not None:
            self.server.redirects.put(found)

    def log_message(self, *_arguments: object) -> None:
        """Suppress request logging, because the URL contains the OAuth authorisation code."""


def _new_pkce(entropy: Entropy) -> tuple[str, str]:
    """Return a new PKCE pair: a random secret (the verifier) and its hash (the challenge)."""
    verifier = _encode_base64url(entropy.token(32))
    return verifier, _encode_base64url(sha256(verifier.encode()).digest())


def _encode_base64url(raw: bytes) -> str:
    return urlsafe_b64encode(raw).rstrip(b"=").decode()


# With a device code: the browser may be on another machine. Whoever is sent such a code by somebody
# else, and enters it, signs that one on. So an admin has to allow device codes. Source: RFC 8628.

_SLOWER_S: Final = 5.0
_LONGEST_S: Final = 900.0
_SHORTEST_S: Final = 0.1


def by_device_code[T](
    start: Callable[[str], DeviceCode],
    redeem: Callable[[Mapping[str, str]], T | str],
    clock: Clock,
    entropy: Entropy,
    show: Callable[[str, str], None],
) -> T:
    """Run the OAuth device flow: show a code, and poll until the person has entered it.

    - `start(challenge)` gets a device code from the provider, given the PKCE challenge.
    - `show(url, code)` tells the person where to enter the code.
    - `redeem(fields)` sends a token request. While the login is pending, it returns an OAuth error
      code as a string.

    Returns the first result of `redeem` that is not a string. Raises Conflict on timeout.
    """
    verifier, challenge = _new_pkce(entropy)
    code = start(challenge)
    show(code["verification_uri"], code["user_code"])
    end_s = clock.monotonic_s() + min(code["expires_in_s"], _LONGEST_S)
    pause_s = min(max(code["interval_s"], _SHORTEST_S), _LONGEST_S)
    while clock.monotonic_s() < end_s:
        time.sleep(pause_s)
        result = redeem(device_grant(code["device_code"], verifier))
        if not isinstance(result, str):
            return result
        if result == "slow_down":
            pause_s += _SLOWER_S
        elif result != "authorization_pending":
            break
    raise Conflict("nobody entered the code in time; run the command again")
