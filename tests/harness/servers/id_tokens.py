"""ID tokens made in the test, and a provider on loopback that publishes the keys for them."""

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


def new_signer(kid: str = "first") -> Key:
    """Return a key that signs with ES256."""
    return ECKey.generate_key("P-256", {"kid": kid, "use": "sig", "alg": "ES256"})


def id_token(signer: Key, claims: dict[str, Any], alg: str = "ES256", **header: Any) -> str:
    """Return a signed ID token."""
    fields = {"alg": alg, "kid": signer.kid, **header}
    return jws.serialize_compact(fields, json.dumps(claims), signer, algorithms=[alg])


def claims_of(
    name: str, nonce: str, now_s: float, /, issuer: str = "https://idp.test", **more: Any
) -> dict[str, Any]:
    """Return what a provider says of a person; a claim that is None is left out."""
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


def sign_on_record(issuer: str = "https://idp.test", **more: Any) -> SignOnRecord:
    """Return the settings of a cluster at this provider."""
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
    """A provider that only describes itself."""

    issuer: str
    authorities: str
    signers: list[Key] = field(default_factory=lambda: [new_signer()])
    asked: list[str] = field(default_factory=list)
    """The paths of all requests."""
    answers: dict[str, tuple[int, bytes]] = field(default_factory=dict)
    """Answers by path, in place of the right ones."""
    described: dict[str, Any] = field(default_factory=dict)
    """Further or other fields of its description."""
    forms: list[tuple[str, dict[str, str]]] = field(default_factory=list)
    """What was sent to it."""
    replies: list[dict[str, Any]] = field(default_factory=list)
    """The answers to forms, in order."""

    def record(self, **more: Any) -> SignOnRecord:
        """Return the settings of a cluster that is connected to it."""
        return sign_on_record(self.issuer, authorities=self.authorities, **more)

    def answer(self, path: str) -> tuple[int, bytes]:
        """Return status and body."""
        self.asked.append(path)
        path = path.removeprefix(urlsplit(self.issuer).path)
        documents = {
            "/.well-known/openid-configuration": {
                "issuer": self.issuer,
                "jwks_uri": f"{self.issuer}/keys",
                "authorization_endpoint": f"{self.issuer}/authorise",
                "token_endpoint": f"{self.issuer}/token",
                "device_authorization_endpoint": f"{self.issuer}/device",
                "userinfo_endpoint": f"{self.issuer}/userinfo",
                **self.described,
            },
            "/keys": {"keys": [one.as_dict(private=False) for one in self.signers]},
        }
        return self.answers.get(path, (200, json.dumps(documents.get(path, {})).encode()))

    def take(self, path: str, form: dict[str, str]) -> tuple[int, bytes]:
        """Return status and body of the next answer to a form, which is kept."""
        self.forms.append((path, form))
        answer = self.replies.pop(0)
        return 400 if "error" in answer else 200, json.dumps(answer).encode()


@contextmanager
def signing_provider(directory: Path) -> Iterator[SigningProvider]:
    """Serve a provider's documents."""
    authority = Authority("identity provider")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.issue(directory, "provider", server=True))

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.reply(*provider.answer(self.path))

        def do_POST(self) -> None:
            form = self.rfile.read(int(self.headers["content-length"])).decode()
            self.reply(*provider.take(self.path, dict(parse_qsl(form))))

        def reply(self, status: int, body: bytes) -> None:
            self.send_response(status)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *arguments: object) -> None:  # noqa: A002  # its name
            """Say nothing."""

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
