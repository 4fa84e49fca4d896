"""Tests the web UI's access control: a one-time login URL, a session cookie and origin checks."""

import pytest
from starlette.responses import PlainTextResponse

from strongroom.cluster.features.ui import guard
from strongroom.cluster.features.ui.guard import COOKIE, HEADERS, Guard
from tests.harness.fakes.entropy import SeededEntropy
from tests.unit.features.ui.browser import Browser

HOST = "abc.localhost:4000"


@pytest.fixture
def guarded(entropy: SeededEntropy) -> Guard:
    return Guard(PlainTextResponse("the page"), HOST, entropy)


def open_browser(guarded: Guard) -> Browser:
    return Browser(guarded, HOST)


@pytest.fixture
def client(guarded: Guard) -> Browser:
    """A browser that has opened the one-time login URL and holds the session cookie."""
    client = open_browser(guarded)
    entered = client.get(guarded.address)
    assert entered.status == 200
    assert 'content="0; url=/"' in entered.text
    return client


def test_login_url_grants_access_and_can_be_reopened_in_same_browser(
    guarded: Guard, client: Browser
) -> None:
    assert client.get("/").text == "the page"
    assert client.get(guarded.address).status == 200


def test_login_url_redirects_to_configured_first_page(entropy: SeededEntropy) -> None:
    presented = Guard(PlainTextResponse("the page"), HOST, entropy, first="/picture")
    assert 'content="0; url=/picture"' in open_browser(presented).get(presented.address).text


@pytest.mark.threat("T-86")
def test_used_login_url_is_refused_in_second_browser(guarded: Guard, client: Browser) -> None:
    second = open_browser(guarded)
    refused = second.get(guarded.address)
    assert refused.status == 403
    assert "set-cookie" not in refused.headers
    assert "it works only once" in refused.text
    assert second.get("/").status == 403
    assert client.get("/").status == 200


def test_head_request_does_not_consume_login_url(guarded: Guard) -> None:
    client = open_browser(guarded)
    assert client.send("HEAD", guarded.address).status == 403
    assert client.get(guarded.address).status == 200


@pytest.mark.threat("T-86")
@pytest.mark.parametrize("cookie", ["", f"{COOKIE}=", f"{COOKIE}=0", "other=1", f"{COOKIE}=\u00e9"])
def test_request_without_valid_session_cookie_gets_403(guarded: Guard, cookie: str) -> None:
    for path in ("/", "/static/style.css", "/enter/", "/enter/0"):
        assert open_browser(guarded).get(path, cookie=cookie).status == 403


def test_session_cookie_is_httponly_samesite_strict_and_host_only(guarded: Guard) -> None:
    given = open_browser(guarded).get(guarded.address).headers["set-cookie"].lower()
    assert "httponly" in given
    assert "samesite=strict" in given
    assert "domain=" not in given


@pytest.mark.threat("T-87")
@pytest.mark.parametrize(
    "headers",
    [
        {"host": "evil.example"},
        {"host": "localhost:4000"},
        {"host": "127.0.0.1:4000"},
        {"host": "abc.localhost"},
        {"host": "abc.localhost:4001"},
        {"host": ""},
        {"origin": "http://evil.example"},
        {"origin": "null"},
        {"origin": "http://localhost:4000"},
        {"origin": "https://abc.localhost:4000"},
        {"sec_fetch_site": "cross-site"},
        {"sec_fetch_site": "same-site"},
    ],
)
def test_cross_site_requests_are_refused(client: Browser, headers: dict[str, str]) -> None:
    """Cross-site requests must fail even if a browser ignores SameSite and sends the cookie."""
    assert client.get("/", **headers).status in {403, 421}
    own = {"host": HOST, "origin": f"http://{HOST}", "sec_fetch_site": "same-origin"}
    assert client.get("/", **own).text == "the page"


@pytest.mark.control("T-87", without="cluster/features/ui/guard.py::Guard")
def test_dns_rebinding_would_succeed_without_host_check(
    client: Browser, guarded: Guard, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If an attacker's domain resolves to 127.0.0.1, a browser treats the local web UI as part of
    the attacker's site. The UI must reject that domain in the Host header, or the site could read
    its pages.
    """
    rebound = {"host": "evil.example"}
    assert client.get("/", **rebound).status == 421
    monkeypatch.setattr(guarded, "_host", "evil.example")
    assert client.get("/", **rebound).text == "the page"


@pytest.mark.control("T-86", without="cluster/features/ui/guard.py::Guard")
def test_any_local_user_would_see_ui_without_cookie_check(
    guarded: Guard, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert open_browser(guarded).get("/").status == 403
    monkeypatch.setattr(Guard, "_has_session", lambda _guard, _request: True)
    assert open_browser(guarded).get("/").text == "the page"


@pytest.mark.parametrize("method", ["POST", "PUT", "PATCH", "DELETE", "OPTIONS"])
def test_methods_other_than_get_and_head_get_405(client: Browser, method: str) -> None:
    refused = client.send(method, "/edit/rotate", origin=f"http://{HOST}")
    assert refused.status == 405
    assert refused.headers["allow"] == "GET, HEAD"


def test_every_response_has_the_security_headers(guarded: Guard, client: Browser) -> None:
    anonymous = open_browser(guarded)
    responses = [
        client.get("/"),
        client.send("POST", "/"),
        client.get(guarded.address),
        client.get("/", host="evil.example"),
        anonymous.get("/"),
        anonymous.get(guarded.address),
    ]
    for response in responses:
        assert {name: response.headers.get(name) for name in HEADERS} == dict(HEADERS)
    policy = HEADERS["content-security-policy"]
    assert "unsafe" not in policy
    assert policy.startswith("default-src 'none'")


def test_login_url_changes_each_time_the_ui_starts(entropy: SeededEntropy) -> None:
    runs = [Guard(PlainTextResponse(""), HOST, entropy).address for _ in range(2)]
    assert runs[0] != runs[1]
    assert len(runs[0].rpartition("/")[2]) == 2 * guard.TOKEN_BYTES
