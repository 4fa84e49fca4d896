"""How a machine gets an ID token: the browser and the provider are played by the test."""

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


def client_of(provider: SigningProvider) -> Client:
    web = Web(provider.authorities, Clock())
    return Client(web, web.find(provider.issuer), "strongroom", CLAIMS, "n" * 64)


def tokens_by_browser(client: Client, open_page: Callable[[str], None]) -> TokenResponse:
    tokens = client.request_tokens(by_browser(client, 0, Entropy(), open_page))
    check_tokens(tokens)
    return tokens


def tokens_by_device(client: Client, show: Callable[[str, str], None]) -> TokenResponse:
    def redeem(grant):
        tokens = client.request_tokens(grant)
        return tokens.error if tokens.is_unfinished else tokens

    tokens = by_device_code(client.start_device, redeem, Clock(), Entropy(), show)
    check_tokens(tokens)
    return tokens


def challenge_of(verifier: str) -> str:
    return urlsafe_b64encode(sha256(verifier.encode()).digest()).rstrip(b"=").decode()


def get(port: int, target: str) -> tuple[int, bytes]:
    connection = HTTPConnection("127.0.0.1", port)
    connection.request("GET", target)
    with connection.getresponse() as answer:
        return answer.status, answer.read()


def browser(**answer: str) -> Callable[[str], None]:
    """Return what opens the provider's page, and comes back with this answer."""

    def come_back(address: str) -> None:
        build_parameters = dict(parse_qsl(urlsplit(address).query))
        port = urlsplit(build_parameters["redirect_uri"]).port or 0
        path = urlsplit(build_parameters["redirect_uri"]).path
        right = urlencode({"state": build_parameters["state"], **answer})
        with socket.create_connection(("127.0.0.1", port)):  # in advance, and unused
            for strange in (f"{path}?code=x", f"{path}?code=x&state=x", f"/?{right}", "//["):
                assert get(port, strange)[0] == 404
            status, page = get(port, f"{path}?{right}")
        assert status == 200
        assert b"go on in the terminal" in page

    return lambda address: Thread(target=come_back, args=(address,)).start()


def test_a_code_is_worth_something_only_with_its_verifier(provider: SigningProvider) -> None:
    opened: list[str] = []
    come_back = browser(code="c0de")

    def open_page(address: str) -> None:
        opened.append(address)
        come_back(address)

    provider.described = {"claims_parameter_supported": True, "scopes_supported": ["email", "x"]}
    provider.replies = [{"id_token": "a.b.c", "access_token": "unread"}]
    token = tokens_by_browser(client_of(provider), open_page)
    assert token.id_token == "a.b.c"
    build_parameters = dict(parse_qsl(urlsplit(opened[0]).query))
    assert build_parameters["scope"] == "openid email"
    assert build_parameters["nonce"] == "n" * 64
    by_name = {"email": None, "groups": None, "email_verified": None}
    assert json.loads(build_parameters["claims"]) == {"id_token": by_name}
    ((path, sent),) = provider.forms
    assert path == "/token"
    assert sent["code"] == "c0de"
    assert sent["redirect_uri"] == build_parameters["redirect_uri"]
    assert build_parameters["code_challenge"] == challenge_of(sent["code_verifier"])
    assert sent["code_verifier"] not in opened[0]


@pytest.mark.parametrize(
    ("answer", "reply", "error", "told"),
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
def test_refusals_say_what_to_do(
    provider: SigningProvider,
    answer: dict[str, str],
    reply: dict[str, str],
    error: type[ClusterError],
    told: str,
) -> None:
    provider.replies = [reply]
    with pytest.raises(error, match=told) as refused:
        tokens_by_browser(client_of(provider), browser(**answer))
    assert ("again" in refused.value.message) == (answer.get("error") == "login_required")


def test_only_an_outage_advises_trying_again(provider: SigningProvider) -> None:
    provider.answers["/large"] = (200, bytes(MAX_RESPONSE_BYTES + 1))
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        for authorities, url, told in (
            ("", provider.issuer, "does not verify"),
            (provider.authorities, f"{provider.issuer}/large", "too large"),
            ("", f"https://127.0.0.1:{not_listening.getsockname()[1]}", "refused"),
        ):
            with pytest.raises(Unavailable, match=told) as failed:
                Web(authorities, Clock()).get(url, dict)
            assert ("again" in failed.value.message) == (told == "refused")


def test_given_scopes_replace_those_that_the_provider_lists(provider: SigningProvider) -> None:
    provider.described = {"scopes_supported": ["email", "groups"]}
    client = client_of(provider)
    assert client.build_parameters()["scope"] == "openid email groups"
    assert replace(client, scopes=("roles", "openid")).build_parameters()["scope"] == "openid roles"


def test_a_client_secret_is_sent_in_the_form_if_the_provider_takes_no_header(
    provider: SigningProvider,
) -> None:
    provider.described = {"token_endpoint_auth_methods_supported": ["client_secret_post"]}
    provider.replies = [{"error": "invalid_client", "error_description": "not c4n4ry%2B+7"}]
    client = replace(client_of(provider), secret=SecretText(b"c4n4ry+ 7"))
    answer = client.request_tokens({})
    assert provider.forms == [("/token", {"client_id": "strongroom", "client_secret": "c4n4ry+ 7"})]
    assert "c4n4ry" not in answer.error_description + repr(client)


def test_port_in_use_is_named(provider: SigningProvider) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        with pytest.raises(Conflict, match=f"port {port} is in use"):
            by_browser(client_of(provider), port, Entropy(), print)


def test_a_code_for_another_machine_is_asked_for_until_it_was_entered(
    provider: SigningProvider,
) -> None:
    code = {"device_code": "d", "user_code": "ABCD", "verification_uri": "https://x", "interval": 0}
    provider.replies = [code, {"error": "authorization_pending"}, {"id_token": "a.b.c"}]
    shown: list[tuple[str, str]] = []
    token = tokens_by_device(client_of(provider), lambda *words: shown.append(words))
    assert token.id_token == "a.b.c"
    assert shown == [("https://x", "ABCD")]
    assert [path for path, _ in provider.forms] == ["/device", "/token", "/token"]
    (_, started), *_, (_, redeemed) = provider.forms
    assert started["code_challenge"] == challenge_of(redeemed["code_verifier"])
    for replies, error in (
        ([{"error": "unauthorized_client"}], InvalidRequest),
        ([code, {"error": "access_denied"}], PermissionDenied),
        ([code, {"error": "expired_token"}], Conflict),
        ([{**code, "expires_in": 0}], Conflict),
    ):
        provider.replies = replies
        with pytest.raises(error):
            tokens_by_device(client_of(provider), lambda *_: None)
    provider.described = {"device_authorization_endpoint": ""}
    with pytest.raises(InvalidRequest, match="without --device"):
        tokens_by_device(client_of(provider), lambda *_: None)
