"""Who gets to see the page of `strongroom ui`: one browser, at one address."""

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


def browser(guarded: Guard) -> Browser:
    return Browser(guarded, HOST)


@pytest.fixture
def client(guarded: Guard) -> Browser:
    """A browser that opened the address."""
    client = browser(guarded)
    entered = client.get(guarded.address)
    assert entered.status == 200
    assert 'content="0; url=/"' in entered.text
    return client


def test_the_address_leads_to_the_page_and_stays_usable_there(
    guarded: Guard, client: Browser
) -> None:
    assert client.get("/").text == "the page"
    assert client.get(guarded.address).status == 200


def test_the_address_may_lead_to_another_page_first(entropy: SeededEntropy) -> None:
    presented = Guard(PlainTextResponse("the page"), HOST, entropy, first="/picture")
    assert 'content="0; url=/picture"' in browser(presented).get(presented.address).text


@pytest.mark.threat("T-86")
def test_the_address_works_once(guarded: Guard, client: Browser) -> None:
    second = browser(guarded)
    refused = second.get(guarded.address)
    assert refused.status == 403
    assert "set-cookie" not in refused.headers
    assert "it works only once" in refused.text
    assert second.get("/").status == 403
    assert client.get("/").status == 200


def test_a_look_at_the_headers_does_not_use_the_address_up(guarded: Guard) -> None:
    client = browser(guarded)
    assert client.send("HEAD", guarded.address).status == 403
    assert client.get(guarded.address).status == 200


@pytest.mark.threat("T-86")
@pytest.mark.parametrize("cookie", ["", f"{COOKIE}=", f"{COOKIE}=0", "other=1", f"{COOKIE}=\u00e9"])
def test_without_the_cookie_there_is_no_page(guarded: Guard, cookie: str) -> None:
    for path in ("/", "/static/style.css", "/enter/", "/enter/0"):
        assert browser(guarded).get(path, cookie=cookie).status == 403


def test_the_cookie_is_for_this_page_alone(guarded: Guard) -> None:
    given = browser(guarded).get(guarded.address).headers["set-cookie"].lower()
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
def test_requests_of_other_sites_are_refused(client: Browser, headers: dict[str, str]) -> None:
    """With the cookie: that a browser would send it is what the check does not rely on."""
    assert client.get("/", **headers).status in {403, 421}
    own = {"host": HOST, "origin": f"http://{HOST}", "sec_fetch_site": "same-origin"}
    assert client.get("/", **own).text == "the page"


@pytest.mark.control("T-87", without="cluster/features/ui/guard.py::Guard")
def test_without_the_check_of_the_host_rebinding_succeeds(
    client: Browser, guarded: Guard, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A name of the attacker that resolves to 127.0.0.1 makes the page its own site's."""
    rebound = {"host": "evil.example"}
    assert client.get("/", **rebound).status == 421
    monkeypatch.setattr(guarded, "_host", "evil.example")
    assert client.get("/", **rebound).text == "the page"


@pytest.mark.control("T-86", without="cluster/features/ui/guard.py::Guard")
def test_without_the_cookie_any_user_of_the_machine_sees_the_page(
    guarded: Guard, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert browser(guarded).get("/").status == 403
    monkeypatch.setattr(Guard, "_has_session", lambda _guard, _request: True)
    assert browser(guarded).get("/").text == "the page"


@pytest.mark.parametrize("method", ["POST", "PUT", "PATCH", "DELETE", "OPTIONS"])
def test_there_is_nothing_to_change(client: Browser, method: str) -> None:
    refused = client.send(method, "/edit/rotate", origin=f"http://{HOST}")
    assert refused.status == 405
    assert refused.headers["allow"] == "GET, HEAD"


def test_every_answer_has_the_headers(guarded: Guard, client: Browser) -> None:
    stranger = browser(guarded)
    answers = [
        client.get("/"),
        client.send("POST", "/"),
        client.get(guarded.address),
        client.get("/", host="evil.example"),
        stranger.get("/"),
        stranger.get(guarded.address),
    ]
    for answer in answers:
        assert {name: answer.headers.get(name) for name in HEADERS} == dict(HEADERS)
    policy = HEADERS["content-security-policy"]
    assert "unsafe" not in policy
    assert policy.startswith("default-src 'none'")


def test_each_run_has_its_own_address(entropy: SeededEntropy) -> None:
    runs = [Guard(PlainTextResponse(""), HOST, entropy).address for _ in range(2)]
    assert runs[0] != runs[1]
    assert len(runs[0].rpartition("/")[2]) == 2 * guard.TOKEN_BYTES
