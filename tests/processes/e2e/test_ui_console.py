"""The lists and object pages of `strongroom ui`, for several roles, on a real cluster."""

import html
import re
import shlex
from argparse import Namespace
from collections.abc import Iterator
from urllib.parse import urljoin

import pytest

from strongroom.cluster.cli.main import command_module
from strongroom.cluster.cli.shared.arguments import Parser
from strongroom.cluster.features.ui.pages import application
from strongroom.cluster.host.system import Clock
from tests.harness.browser.opened_page import MAIN, open_web_ui
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until
from tests.unit.features.ui.browser import Browser

LIVE = "document.getElementById('live')?.textContent"
LONG = "payments-production-stripe-api-key-for-the-settlement-worker"
ROLES = ("admin", "auditor", "deployer", "member")


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """A cluster with two teams, an operator of each role, and a service that no node can run."""
    with running_cluster(agents=1) as cluster:
        shell, manager = CommandLine(cluster.base / "roles"), cluster.managers[0]
        for role in ROLES:
            labels = {"team": "red"} if role == "deployer" else {}
            draft = {"name": f"the-{role}", "role": role, "labels": labels}
            token = cluster.ok("POST", "/v1/operators", draft)["token"]
            enrol = ("--manager", manager.join, "--token-file", "-", "--context", role)
            shell.ok("operator", "enrol", *enrol, stdin=token.encode())
        team = {"name": "red", "members": {"the-member": "view"}, "grants": {"team=red": "view"}}
        cluster.ok("POST", "/v1/teams", team)
        cluster.ok("POST", "/v1/projects", {"name": "red", "label": {"team": "red"}})
        cluster.ok("POST", f"/v1/secrets?name={LONG}&label=team=red", b"first")
        cluster.ok("POST", "/v1/secrets?name=hidden-stripe&label=team=blue", b"blue")
        cluster.ok("POST", "/v1/configs?name=site&label=team=red", b"text")
        references = [{"source": LONG}, {"source": "site", "config": True}]
        cluster.create_service("web", 20001, references=references, labels={"team": "red"})
        cluster.rotate(LONG, b"second")
        sick = {"name": "sick", "labels": {"team": "red"}}
        cluster.ok("POST", "/v1/services", {**sick, "constraints": ["node.name==nowhere"]})
        wait_until(lambda: "sick" in str(cluster.ok("GET", "/v1/status")), "status names it")
        yield cluster


def crawl(page: Browser) -> dict[str, str]:
    """Follow all links in the web UI, starting at `/`, and return each page's HTML by URL.

    If several URLs differ only in the values of their query parameters, only one is visited.
    """
    pages: dict[str, str] = {}
    waiting, kinds = ["/"], set()
    while waiting:
        address = waiting.pop()
        if (kind := re.sub(r"=[^&]*", "", address)) not in kinds:
            kinds.add(kind)
            seen = page.get(address)
            assert seen.status == 200, (address, seen.text)
            pages[address] = seen.text
            links = re.findall('<a [^>]*href="([^#"]+)', seen.text)
            waiting += [urljoin(address, html.unescape(link)) for link in links]
    return pages


@pytest.mark.parametrize("role", ROLES)
def test_every_ui_link_opens_and_every_displayed_command_is_valid_for_each_role(
    cluster: RunningCluster, monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(cluster.base / "roles"))
    pages = crawl(Browser(application(Namespace(context=role), Clock()), "page"))
    assert {f"/secrets/{LONG}", "/services/sick", "/configs/site"} <= pages.keys()
    assert ("/teams/red" in pages) == (role != "deployer")
    assert '<a href="/services/sick">sick</a> lacks nodes' in pages["/"]
    assert "<li>v1: from" in pages[f"/secrets/{LONG}"]
    assert ("Who can get it" in pages[f"/secrets/{LONG}"]) == (role != "member")
    everything = "".join(pages.values())
    assert "may not see" not in everything
    assert ("hidden-stripe" in everything) == (role in {"admin", "auditor"})
    for line in set(re.findall("<code data-copy>strongroom (.*?)<", everything)):
        noun, *words = shlex.split(html.unescape(line).removeprefix(f"--context {role} "))
        parser = Parser(prog=noun)
        command_module(noun).add_commands(parser)
        parser.parse_strictly(words, Namespace(context=None))


def test_web_ui_shows_its_live_indicator_only_while_automatic_updates_are_running(
    cluster: RunningCluster, tmp_path
) -> None:
    with open_web_ui(cluster, tmp_path) as (tab, origin):
        tab.wait_for(f"{LIVE} === 'live'")
        tab.open(f"{origin}/deliveries?name=STRIPE")
        tab.wait_for(f"location.pathname === '/deliveries' && {LIVE} === 'live'")
        tab.evaluate("(window.link = document.querySelector('tbody a')).focus()")
        version = cluster.rotate(LONG, b"third")
        tab.wait_for(f"{MAIN}.includes('v{version} ') && {LIVE} === 'live'")
        assert tab.evaluate("document.activeElement === window.link")

        tab.evaluate("getSelection().selectAllChildren(document.querySelector('tbody td'))")
        version = cluster.rotate(LONG, b"fourth")
        tab.wait_for(f"{LIVE} === 'paused while text is selected'")
        tab.evaluate("getSelection().removeAllRanges()")
        tab.wait_for(f"{MAIN}.includes('v{version} ') && {LIVE} === 'live'")

        cluster.managers[0].pause()
        try:
            tab.wait_for(f"{LIVE} === 'paused: waiting for the managers'")
        finally:
            cluster.managers[0].resume()
        tab.wait_for(f"{MAIN}.includes('v{version} ') && {LIVE} === 'live'")
        assert tab.errors == []


def test_error_page_gives_way_when_the_manager_returns(cluster, tmp_path) -> None:
    with open_web_ui(cluster, tmp_path) as (tab, origin):
        tab.wait_for(f"{LIVE} === 'live'")
        cluster.managers[0].stop()
        try:
            tab.open(f"{origin}/audit")
            tab.wait_for(f"location.pathname === '/audit' && {MAIN}.includes('no manager answers')")
        finally:
            cluster.managers[0].start()
            cluster.unlock_all()
        # Each update of this page would be a new entry.
        tab.wait_for(f"!!document.querySelector('#entries tr') && {LIVE}.includes('reload')")
        tab.open(origin)
        tab.wait_for(f"{LIVE} === 'live'")


def test_open_page_stops_its_updates_when_its_object_is_gone(cluster, tmp_path) -> None:
    cluster.ok("POST", "/v1/teams", {"name": "brief"})
    with open_web_ui(cluster, tmp_path) as (tab, origin):
        tab.wait_for(f"{LIVE} === 'live'")
        tab.open(f"{origin}/teams/brief")
        tab.wait_for(f"location.pathname === '/teams/brief' && {LIVE} === 'live'")
        cluster.ok("DELETE", "/v1/teams/brief")
        tab.wait_for(f"{MAIN}.includes('If it was removed') && {LIVE}.includes('reload')")
        tab.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
        assert tab.evaluate("stream.readyState === EventSource.CLOSED")
        tab.open(origin)
        tab.wait_for(f"{LIVE} === 'live'")


@pytest.mark.long
@pytest.mark.parametrize(("width", "scheme"), [(390, "dark"), (1024, "light"), (1366, "light")])
def test_ui_pages_fit_the_screen_and_pass_accessibility_checks(
    cluster, tmp_path, width, scheme
) -> None:
    rollout = cluster.ok("GET", "/v1/rollouts")["rollouts"][0]["id"]
    details = {
        "secrets": LONG, "configs": "site", "services": "web", "nodes": "n1", "teams": "red",
        "operators": "the-member", "rollouts": rollout,
    }  # fmt: skip
    paths = ["/deliveries", "/cluster", "/audit"]
    paths += [path for kind, name in details.items() for path in (f"/{kind}", f"/{kind}/{name}")]
    scrolls = "(element) => element.scrollWidth > element.clientWidth"
    with open_web_ui(cluster, tmp_path) as (tab, origin):
        tab.wait_for(f"{LIVE} === 'live'")
        tab.emulate_media("prefers-color-scheme", scheme)
        tab.take_screenshot(width)
        for path in (*paths, "/"):
            tab.open(origin + path)
            tab.wait_for(f"location.pathname === {path!r} && document.readyState === 'complete'")
            assert tab.find_accessibility_violations() == [], path
            assert not tab.evaluate(
                f"[...document.querySelectorAll('html, .table')].some({scrolls})"
            ), path
