"""Calls the identity provider over HTTPS, directly or through the environment's proxy.

Each response is limited in size and time, and no redirect is followed. Errors never quote a request
or response, except for the provider's human-readable reason. Blocking. Source: OpenID Connect
Discovery 1.0, RFC 6749.
"""

import re
import socket
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import urlencode, urlsplit

import msgspec

from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki.ca_files import tls_context
from strongroom.cluster.protocol import https_client
from strongroom.cluster.protocol.errors import ClusterError, InvalidRequest, Reason, Unavailable
from strongroom.cluster.protocol.undecodable import UNDECODABLE

MAX_RESPONSE_BYTES: Final = 256 * 1024
TIMEOUT_S: Final = 10.0
_HTTPS_PORT: Final = 443
_OK: Final = 200
_WELL_KNOWN: Final = "/.well-known/openid-configuration"
_TEXT: Final = re.compile(r"[!-~]{1,500}")


class Provider(msgspec.Struct, frozen=True):
    """The fields that are used from a provider's discovery document."""

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    device_authorization_endpoint: str = ""
    userinfo_endpoint: str = ""
    token_endpoint_auth_methods_supported: tuple[str, ...] = ()
    scopes_supported: tuple[str, ...] = ()
    claims_parameter_supported: bool = False


class Web:
    """A blocking HTTPS client for an identity provider's JSON endpoints."""

    def __init__(self, authorities: str, clock: Clock) -> None:
        """Create a client that trusts the PEM certificates in `authorities`.

        If `authorities` is empty, the system's CA certificates are trusted.
        """
        self._authorities = authorities
        self._clock = clock

    def find(self, issuer: str) -> Provider:
        """Fetch the OpenID Connect discovery document of `issuer`.

        Raises InvalidRequest if the document names a different issuer.
        """
        found = self.get(issuer.rstrip("/") + _WELL_KNOWN, Provider)
        if found.issuer != issuer:
            # Its ID tokens would be refused; and another issuer must not pass for this one.
            named = f"; it calls itself {found.issuer}" if _TEXT.fullmatch(found.issuer) else ""
            raise InvalidRequest(f"{issuer} is not the issuer's exact name{named}")
        for url in (found.authorization_endpoint, found.token_endpoint, found.jwks_uri):
            https_target(url)
        return found

    def get[T](self, url: str, shape: type[T], headers: Mapping[str, str] | None = None) -> T:
        """Fetch the JSON document at `url`, and decode it as the type `shape`."""
        status, body = self._call("GET", url, None, headers or {})
        if status != _OK:
            advice = "the client's scopes" if headers else "the issuer's URL"
            raise Unavailable(f"the provider answers {url} with status {status}; check {advice}")
        return _read(body, shape)

    def post[T](
        self,
        url: str,
        fields: Mapping[str, str],
        shape: type[T],
        headers: Mapping[str, str] | None = None,
    ) -> T:
        """POST `fields` to `url` as a form, and decode the JSON response as the type `shape`.

        The response is decoded even if its HTTP status reports an error.
        """
        headers = {"content-type": "application/x-www-form-urlencoded", **(headers or {})}
        return _read(self._call("POST", url, urlencode(fields).encode(), headers)[1], shape)

    def _call(
        self, method: str, url: str, body: bytes | None, headers: Mapping[str, str]
    ) -> tuple[int, bytes]:
        address, host, path = https_target(url)
        # Some providers' firewalls refuse requests without a user agent.
        headers = {"host": host, "user-agent": "strongroom", **headers}
        wait = https_client.Deadline(TIMEOUT_S, self._clock.monotonic_s)
        failures: list[_Failure] = []
        try:
            with self._connect(address, wait, failures) as connection:
                response = https_client.exchange_over(connection, method, path, headers, body, wait)
                return response.status, _read_limited_body(response)
        except TimeoutError:
            failures.append(_Failure(f"{host}: no answer in time", lasts=False))
        except ClusterError as error:
            failures.append(_Failure(https_client.cause_of(error), _lasts(error)))
        why = ", ".join(failure.text for failure in failures)
        advice = "check the URL and --ca-file of `strongroom sign-on set`"
        if any(failure.lasts for failure in failures):
            raise Unavailable(f"the identity provider cannot be used ({why}); {advice}")
        raise Unavailable(
            f"the identity provider does not answer ({why}); try again later, or {advice}"
        )

    def _connect(
        self, address: str, wait: https_client.Deadline, failures: list[_Failure]
    ) -> socket.socket:
        """Open a TLS connection to `address`, through the HTTPS proxy if one is configured.

        If the proxy fails, its error is appended to `failures` and a direct connection is tried.
        """
        # urllib takes memory, which managers without single sign-on do not need.
        from strongroom.cluster.features.sign_on.proxy import find_proxy, open_tunnel

        context = tls_context(self._authorities)
        if proxy := find_proxy(address):
            try:
                return open_tunnel(proxy, address, context, https_client.CONNECT_TIMEOUT_S)
            except Unavailable as error:
                # A proxy that is set for the internet often cannot reach an internal provider.
                failures.append(_Failure(f"through HTTPS_PROXY: {error.message}", _lasts(error)))
        return https_client.connect_any([address], context, None, wait)[0]


class _Failure(NamedTuple):
    text: str
    lasts: bool


def _lasts(error: ClusterError) -> bool:
    """Return whether a retry cannot help, as with an untrusted certificate or a bad proxy URL."""
    return not error.retryable or error.reason is Reason.MISCONFIGURED


def https_target(url: str) -> tuple[str, str, str]:
    """Split an https URL into the address to connect to, the Host header, and the path.

    For example, `https://example.org/keys` gives `("example.org:443", "example.org", "/keys")`.
    Raises InvalidRequest if the URL is invalid.
    """
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        parts, port = urlsplit(""), None
    if (
        parts.scheme != "https"
        or not parts.hostname
        or parts.username is not None
        or parts.fragment
        or port == 0
        or not _TEXT.fullmatch(url)
    ):
        raise InvalidRequest("a provider's address reads https://HOST[:PORT]/PATH")
    name = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    # Some providers take their own name from this header, where the usual port would be wrong.
    host = name if port in {None, _HTTPS_PORT} else f"{name}:{port}"
    return f"{name}:{port or _HTTPS_PORT}", host, path


def _read_limited_body(response: https_client.LineStream) -> bytes:
    body = bytearray()
    for chunk in response.chunks():
        body += chunk
        if len(body) > MAX_RESPONSE_BYTES:
            raise Unavailable("its answer is too large", reason=Reason.MISCONFIGURED)
    return bytes(body)


def _read[T](body: bytes, shape: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=shape)
    except UNDECODABLE:
        raise Unavailable(
            "the provider's answer cannot be read; check that the issuer's URL leads to an OpenID "
            "Connect provider"
        ) from None
