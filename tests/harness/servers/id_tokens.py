"""Creates OpenID Connect ID tokens, and runs a fake provider that publishes their signing keys."""

import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl, urlsplit

from joserfc import jws
from joserfc.jwk import ECKey, Key

from strongroom.cluster.store.records.cluster import SIGN_ON_ID, SignOnRecord
from tests.harness.servers.hook_endpoint import Authority

CLIENT_ID: Final = "strongroom"


def generate_signer(kid: str = "first") -> Key:
    """Return a key that signs with ES256."""
    return ECKey.generate_key("P-256", {"kid": kid, "use": "sig", "alg": "ES256"})


def sign_id_token(signer: Key, claims: dict[str, Any], alg: str = "ES256", **header: Any) -> str:
    """Return a signed ID token."""
    fields = {"alg": alg, "kid": signer.kid, **header}
    return jws.serialize_compact(fields, json.dumps(claims), signer, algorithms=[alg])


def build_claims(
    name: str, nonce: str, now_s: float, /, issuer: str = "https://idp.test", **more: Any
) -> dict[str, Any]:
    """Return the ID token claims for the user `name`. A claim set to None is omitted."""
    claims = {
        "iss": issuer,
        "aud": CLIENT_ID,
        "sub": f"subject-of-{name}",
        "iat": int(now_s),
        "exp": int(now_s) + 3600,
        "nonce": nonce,
        "email": f"{name}@example.org",
        "groups": ["everyone"],
        **more,
    }
    return {claim: value for claim, value in claims.items() if value is not None}


def build_sign_on_record(issuer: str = "https://idp.test", **more: Any) -> SignOnRecord:
    """Return a cluster's sign-on settings for the identity provider `issuer`."""
    settings = {
        "client_id": CLIENT_ID,
        "name_claim": "email",
        "groups_claim": "groups",
        "ttl_s": 8 * 3600.0,
        **more,
    }
    return SignOnRecord(id=SIGN_ON_ID, issuer=issuer, **settings)


@dataclass
class SigningProvider:
    """A fake OIDC provider that serves its discovery document, its keys and scripted replies."""

    issuer: str
    authorities: str
    signers: list[Key] = field(default_factory=lambda: [generate_signer()])
    requested_paths: list[str] = field(default_factory=list)
    """The paths of all GET requests that the provider has received."""
    response_overrides: dict[str, tuple[int, bytes]] = field(default_factory=dict)
    """The (status, body) to return for a path instead of the normal response."""
    discovery_overrides: dict[str, Any] = field(default_factory=dict)
    """Fields to add to or replace in the discovery document."""
    forms: list[tuple[str, dict[str, str]]] = field(default_factory=list)
    """The path and form fields of each POST request that the provider has received."""
    replies: list[dict[str, Any]] = field(default_factory=list)
    """The JSON bodies to return for the next POST requests, in order."""

    def record(self, **more: Any) -> SignOnRecord:
        """Return the sign-on settings of a cluster that uses this provider."""
        return build_sign_on_record(self.issuer, authorities=self.authorities, **more)

    def handle_get(self, path: str) -> tuple[int, bytes]:
        """Record a GET request, and return the response's status and body."""
        self.requested_paths.append(path)
        path = path.removeprefix(urlsplit(self.issuer).path)
        documents = {
            "/.well-known/openid-configuration": {
                "issuer": self.issuer,
                "jwks_uri": f"{self.issuer}/keys",
                "authorization_endpoint": f"{self.issuer}/authorise",
                "token_endpoint": f"{self.issuer}/token",
                "device_authorization_endpoint": f"{self.issuer}/device",
                "userinfo_endpoint": f"{self.issuer}/userinfo",
                **self.discovery_overrides,
            },
            "/keys": {"keys": [signer.as_dict(private=False) for signer in self.signers]},
        }
        return self.response_overrides.get(
            path, (200, json.dumps(documents.get(path, {})).encode())
        )

    def handle_post(self, path: str, form: dict[str, str]) -> tuple[int, bytes]:
        """Record a posted form, and return the status and body of the next scripted reply."""
        self.forms.append((path, form))
        reply = self.replies.pop(0)
        return 400 if "error" in reply else 200, json.dumps(reply).encode()


@contextmanager
def signing_provider(directory: Path) -> Iterator[SigningProvider]:
    """Run a fake OIDC provider over HTTPS on loopback."""
    authority = Authority("identity provider")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.issue(directory, "provider", server=True))

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.reply(*provider.handle_get(self.path))

        def do_POST(self) -> None:
            form = self.rfile.read(int(self.headers["content-length"])).decode()
            self.reply(*provider.handle_post(self.path, dict(parse_qsl(form))))

        def reply(self, status: int, body: bytes) -> None:
            self.send_response(status)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *arguments: object) -> None:  # noqa: A002  # its name
            """Suppress the HTTP server's request log."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    server.handle_error = lambda *_: None  # type: ignore[method-assign]  # clients that hang up
    server.socket = context.wrap_socket(server.socket, server_side=True)
    issuer = f"https://127.0.0.1:{server.server_port}"
    provider = SigningProvider(issuer, authority.write(directory).read_text())
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    try:
        yield provider
    finally:
        server.shutdown()
        server.server_close()
