"""How the CLI gets an ID token, tested with a fake browser and a fake provider."""

import json
import socket
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterator
from dataclasses import replace
from hashlib import sha256
from http.client import HTTPConnection
from pathlib import Path
from threading import Thread
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest

from strongroom.cluster.features.sign_on.client import Client, TokenResponse, check_tokens
from strongroom.cluster.features.sign_on.flows import by_browser, by_device_code
from strongroom.cluster.features.sign_on.provider import MAX_RESPONSE_BYTES, Web
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import (
    ClusterError,
    Conflict,
    InvalidRequest,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.protocol.secret_bytes import SecretText
from tests.harness.servers.id_tokens import SigningProvider, signing_provider

CLAIMS = ("email", "groups")


@pytest.fixture
def provider(tmp_path: Path) -> Iterator[SigningProvider]:
    with signing_provider(tmp_path) as provider:
        yield provider


def build_client(provider: SigningProvider) -> Client:
    web = Web(provider.authorities, Clock())
    return Client(web, web.find(provider.issuer), "strongroom", CLAIMS, "n" * 64)


def fetch_tokens_by_browser(client: Client, open_page: Callable[[str], None]) -> TokenResponse:
    tokens = client.request_tokens(by_browser(client, 0, Entropy(), open_page))
    check_tokens(tokens)
    return tokens


def fetch_tokens_by_device(client: Client, show: Callable[[str, str], None]) -> TokenResponse:
    def redeem(grant):
        tokens = client.request_tokens(grant)
        return tokens.error if tokens.is_unfinished else tokens

    tokens = by_device_code(client.start_device, redeem, Clock(), Entropy(), show)
    check_tokens(tokens)
    return tokens


def compute_challenge(verifier: str) -> str:
    return urlsafe_b64encode(sha256(verifier.encode()).digest()).rstrip(b"=").decode()


def get(port: int, target: str) -> tuple[int, bytes]:
    connection = HTTPConnection("127.0.0.1", port)
    connection.request("GET", target)
    with connection.getresponse() as response:
        return response.status, response.read()


def build_browser(**response: str) -> Callable[[str], None]:
    """Return a fake browser that calls the redirect URI with the given query parameters."""

    def come_back(address: str) -> None:
        parameters = dict(parse_qsl(urlsplit(address).query))
        port = urlsplit(parameters["redirect_uri"]).port or 0
        path = urlsplit(parameters["redirect_uri"]).path
        right = urlencode({"state": parameters["state"], **response})
        with socket.create_connection(("127.0.0.1", port)):  # in advance, and unused
            for strange in (f"{path}?code=x", f"{path}?code=x&state=x", f"/?{right}", "//["):
                assert get(port, strange)[0] == 404
            status, page = get(port, f"{path}?{right}")
        assert status == 200
        assert b"go on in the terminal" in page

    return lambda address: Thread(target=come_back, args=(address,)).start()


def test_browser_login_redeems_code_with_pkce_verifier(provider: SigningProvider) -> None:
    opened: list[str] = []
    come_back = build_browser(code="c0de")

    def open_page(address: str) -> None:
        opened.append(address)
        come_back(address)

    provider.discovery_overrides = {
        "claims_parameter_supported": True,
        "scopes_supported": ["email", "x"],
    }
    provider.replies = [{"id_token": "a.b.c", "access_token": "unread"}]
    token = fetch_tokens_by_browser(build_client(provider), open_page)
    assert token.id_token == "a.b.c"
    parameters = dict(parse_qsl(urlsplit(opened[0]).query))
    assert parameters["scope"] == "openid email"
    assert parameters["nonce"] == "n" * 64
    by_name = {"email": None, "groups": None, "email_verified": None}
    assert json.loads(parameters["claims"]) == {"id_token": by_name}
    ((path, sent),) = provider.forms
    assert path == "/token"
    assert sent["code"] == "c0de"
    assert sent["redirect_uri"] == parameters["redirect_uri"]
    assert parameters["code_challenge"] == compute_challenge(sent["code_verifier"])
    assert sent["code_verifier"] not in opened[0]


@pytest.mark.parametrize(
    ("response", "reply", "error", "message"),
    [
        ({"error": "access_denied"}, {}, PermissionDenied, "did not sign you on"),
        ({"error": "login_required", "error_description": "Try"}, {}, Unavailable, "answered: Try"),
        ({"code": "c"}, {"error": "invalid_client"}, InvalidRequest, "public client"),
        ({"code": "c"}, {"error": "invalid_grant"}, Unavailable, "invalid_grant"),
        ({"code": "c"}, {"access_token": "x"}, InvalidRequest, "no ID token"),
        ({"error": "invalid_scope"}, {}, InvalidRequest, "--scope"),
        ({"error": "unsupported_response_type"}, {}, InvalidRequest, "client's settings"),
        (
            {"code": "c"},
            {"error": "invalid_request", "error_description": "client_secret is missing."},
            InvalidRequest,
            "--client-secret-file",
        ),
    ],
)
def test_provider_errors_are_reported_with_advice(
    provider: SigningProvider,
    response: dict[str, str],
    reply: dict[str, str],
    error: type[ClusterError],
    message: str,
) -> None:
    provider.replies = [reply]
    with pytest.raises(error, match=message) as refused:
        fetch_tokens_by_browser(build_client(provider), build_browser(**response))
    assert ("again" in refused.value.message) == (response.get("error") == "login_required")


def test_error_advises_retrying_only_if_the_identity_provider_is_unavailable(
    provider: SigningProvider,
):
    provider.response_overrides["/large"] = (200, bytes(MAX_RESPONSE_BYTES + 1))
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        for authorities, url, message in (
            ("", provider.issuer, "does not verify"),
            (provider.authorities, f"{provider.issuer}/large", "too large"),
            ("", f"https://127.0.0.1:{not_listening.getsockname()[1]}", "refused"),
        ):
            with pytest.raises(Unavailable, match=message) as failed:
                Web(authorities, Clock()).get(url, dict)
            assert ("again" in failed.value.message) == (message == "refused")


def test_configured_scopes_override_the_scopes_that_the_provider_advertises(
    provider: SigningProvider,
):
    provider.discovery_overrides = {"scopes_supported": ["email", "groups"]}
    client = build_client(provider)
    assert client.build_parameters()["scope"] == "openid email groups"
    assert replace(client, scopes=("roles", "openid")).build_parameters()["scope"] == "openid roles"


def test_client_secret_is_sent_in_the_post_body_if_provider_lacks_basic_auth(
    provider: SigningProvider,
) -> None:
    provider.discovery_overrides = {"token_endpoint_auth_methods_supported": ["client_secret_post"]}
    provider.replies = [{"error": "invalid_client", "error_description": "not c4n4ry%2B+7"}]
    client = replace(build_client(provider), secret=SecretText(b"c4n4ry+ 7"))
    response = client.request_tokens({})
    assert provider.forms == [("/token", {"client_id": "strongroom", "client_secret": "c4n4ry+ 7"})]
    assert "c4n4ry" not in response.error_description + repr(client)


def test_redirect_port_in_use_is_reported(provider: SigningProvider) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        with pytest.raises(Conflict, match=f"port {port} is in use"):
            by_browser(build_client(provider), port, Entropy(), print)


def test_device_login_polls_until_user_enters_code(
    provider: SigningProvider,
) -> None:
    code = {"device_code": "d", "user_code": "ABCD", "verification_uri": "https://x", "interval": 0}
    provider.replies = [code, {"error": "authorization_pending"}, {"id_token": "a.b.c"}]
    shown: list[tuple[str, str]] = []
    token = fetch_tokens_by_device(build_client(provider), lambda *words: shown.append(words))
    assert token.id_token == "a.b.c"
    assert shown == [("https://x", "ABCD")]
    assert [path for path, _ in provider.forms] == ["/device", "/token", "/token"]
    (_, started), *_, (_, redeemed) = provider.forms
    assert started["code_challenge"] == compute_challenge(redeemed["code_verifier"])
    for replies, error in (
        ([{"error": "unauthorized_client"}], InvalidRequest),
        ([code, {"error": "access_denied"}], PermissionDenied),
        ([code, {"error": "expired_token"}], Conflict),
        ([{**code, "expires_in": 0}], Conflict),
    ):
        provider.replies = replies
        with pytest.raises(error):
            fetch_tokens_by_device(build_client(provider), lambda *_: None)
    provider.discovery_overrides = {"device_authorization_endpoint": ""}
    with pytest.raises(InvalidRequest, match="without --device"):
        fetch_tokens_by_device(build_client(provider), lambda *_: None)
