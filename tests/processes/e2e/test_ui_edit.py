"""Submit each form of `strongroom ui --edit` in a real browser, and check the node's files."""

import os
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.features.ui.listing import ROWS
from tests.harness.browser.chromium import chromium_tab
from tests.harness.browser.web_forms import BrowserUser, KeyboardUser
from tests.harness.browser.web_page import serve_web_ui
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until

CANARY = f"c4n4ry{os.urandom(8).hex()}"


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(agents=1) as running:
        yield running


@pytest.fixture(scope="module")
def person(
    cluster: RunningCluster, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[BrowserUser]:
    """A browser in which an admin has opened the web UI.

    The teardown asserts that the secret value entered in the forms leaked into no file or URL.
    """
    profile = tmp_path_factory.mktemp("browser") / "profile"
    with serve_web_ui(cluster, "--edit") as (command, address), chromium_tab(profile) as tab:
        tab.open(address)
        tab.wait_for("location.pathname === '/' && document.readyState === 'complete'")
        yield BrowserUser(tab, address.partition("/enter/")[0])
        assert tab.errors == []
        assert [url for url in tab.requested if CANARY in url] == []
        assert command.text().strip() == address
    assert find_files_with_canary(profile, cluster.base / "shell", cluster.base / "m1") == []


def find_files_with_canary(*directories: Path) -> list[Path]:
    forms = (CANARY.encode(), CANARY.encode("utf-16-le"))
    files = [path for top in directories for path in top.rglob("*") if path.is_file()]
    assert files
    return [path for path in files if any(form in path.read_bytes() for form in forms)]


def assert_usable(person: BrowserUser) -> None:
    """Assert that the browser's current page passes the accessibility checks and fits a phone.

    Also assert that its HTML does not contain the secret value that the tests enter into forms.
    """
    assert person.tab.find_accessibility_violations() == []
    assert CANARY not in person.tab.evaluate("document.documentElement.outerHTML")
    person.tab.take_screenshot(375)
    assert person.tab.evaluate("document.documentElement.scrollWidth <= innerWidth")


def assert_file(cluster: RunningCluster, service: str, name: str, content: bytes | None) -> None:
    wait_until(lambda: cluster.agents[0].read(service, name) == content, f"{name} has its value")


@pytest.mark.threat("T-165")
def test_secret_entered_in_a_web_form_is_delivered_to_a_new_service(
    cluster: RunningCluster, person: BrowserUser
):
    value = f" {CANARY} \u00e9\u20ac\t<b>&amp;\n\nlast line\n"
    person.open("/secrets")
    person.follow("New secret")
    person.fill(name="typed", labels="team=shop", value=value)
    person.wait_for_text("strongroom secret create typed FILE --label team=shop", "#same")
    assert person.text("#live").startswith("paused")  # no update replaces what is typed
    assert_usable(person)
    person.follow("Create secret")
    person.wait_for_text("the line ends of the value are stored as LF")
    assert_usable(person)
    person.back()
    assert person.tab.evaluate("document.getElementById('value').value") == ""
    person.open("/edit/new-service")
    person.fill(name="shop", constraints="node.name==n1")
    person.choose(secret="typed")
    assert_usable(person)
    person.follow("Create service")
    person.wait_for_text("arrived on 1 of 1 node")
    assert cluster.agents[0].read("shop", "typed") == value.encode()
    assert cluster.ok("GET", "/v1/secrets/typed")["labels"] == {"team": "shop"}
    assert cluster.ok("GET", "/v1/services/shop")["spec"]["constraints"] == ["node.name==n1"]


def test_value_is_the_first_text_box_after_the_name(person: BrowserUser) -> None:
    person.open("/edit/new-secret")
    assert person.tab.evaluate("document.querySelector('textarea').name") == "value"


def test_final_line_break_of_a_typed_password_is_dropped(cluster, person):
    person.open("/edit/new-secret")
    person.fill(name="entered", value="password\n")
    person.follow("Create secret")
    person.wait_for_text("dropped the final line break")
    cluster.create_service("enter", 20020, "entered")
    assert_file(cluster, "enter", "entered", b"password")


def test_audit_page_shows_and_finds_a_manager_by_name(person: BrowserUser) -> None:
    person.open("/audit?caller=manager/m1")
    assert "manager/m1" in person.text("#entries tbody")


def test_new_service_form_can_search_for_secrets_when_there_are_too_many_to_list(
    cluster: RunningCluster, person: BrowserUser
) -> None:
    for name in (*(f"many-{number:02}" for number in range(ROWS)), "wanted"):
        cluster.create_secret(name, b"x")
    person.open("/edit/new-service")
    assert "wanted" not in person.text(".many")
    person.choose(secret="many-07")
    person.tab.paste("#find", "ANT")
    person.wait_for_text("wanted", ".many")
    assert person.text(".many").split() == ["many-07", "wanted"]
    person.choose(secret="wanted")
    person.wait_for_text("--secret many-07 --secret wanted", "#same")
    assert_usable(person)


def test_forms_upload_attach_detach_and_reattach_a_secret(
    cluster: RunningCluster, person: BrowserUser, tmp_path: Path
) -> None:
    content = b"\r\n--\n\r" + os.urandom(511_999 - 8) + b"\r\n"
    (tmp_path / "key").write_bytes(content)
    cluster.create_service("keys", 20002)
    person.open("/edit/new-secret")
    person.fill(name="uploaded")
    person.choose(source="file")
    person.tab.choose_file("#file", tmp_path / "key")
    person.follow("Create secret")
    person.follow("Attach to a service")
    person.fill(service="keys", target="server.key")
    assert_usable(person)
    person.follow("Attach")
    person.wait_for_text("arrived on 1 of 1 node")
    assert cluster.agents[0].read("keys", "server.key") == content
    person.follow("Open the service")
    person.follow("Detach a secret")
    person.choose(target="server.key")
    assert_usable(person)
    person.follow("Detach")
    person.wait_for_text("the file is removed from 1 of 1 node")
    assert_file(cluster, "keys", "server.key", None)
    person.follow("Open the service")
    person.follow("Roll back")
    assert_usable(person)
    person.follow("Roll back")
    assert_file(cluster, "keys", "server.key", content)
    entries = cluster.ok("GET", "/v1/audit?resource=secret/uploaded&action=service")["entries"]
    verbs = [entry["detail"].partition(":")[0] for entry in entries]
    assert verbs == ["attached", "detached", "attached"]


def test_forms_rotate_a_secret_show_progress_and_roll_it_back(
    cluster: RunningCluster, person: BrowserUser
) -> None:
    (agent,) = cluster.agents
    person.open("/edit/new-secret")
    person.fill(name="made")
    person.choose(source="generated", kind="hex")
    person.fill(length="33")
    person.follow("Create secret")
    assert "an even number" in person.text("#length-error")
    assert_usable(person)
    person.fill(length="40")
    person.follow("Create secret")
    cluster.create_service("api", 20003, "made")
    first = agent.read("api", "made")
    assert len(bytes.fromhex(first.decode())) == 20
    person.open("/secrets/made")
    person.follow("Rotate")
    person.choose(source="generated")
    assert person.text("#kind option:checked") == "As before: hex"
    person.choose(kind="password")
    assert_usable(person)
    agent.pause()
    try:
        person.follow("Rotate")
        person.wait_for_text("on 0 of 1 node so far")
    finally:
        agent.resume()
    person.wait_for_text("arrived on 1 of 1 node")
    assert len(agent.read("api", "made")) == 32
    assert_usable(person)
    person.follow("Open the secret")
    person.follow("Roll back")
    assert_usable(person)
    person.follow("Roll back")
    assert_file(cluster, "api", "made", first)
    person.follow("Open the secret")
    periods = "[...document.querySelectorAll('#periods li')].map((li) => li.textContent)"
    assert [text[:2] for text in person.tab.evaluate(periods)] == ["v1", "v2", "v1"]


@pytest.mark.threat("T-196")
def test_forms_remove_secrets_and_services_after_confirmation(
    cluster: RunningCluster, person: BrowserUser
) -> None:
    cluster.create_secret("typo", b"one")
    cluster.create_secret("stays", b"two")
    cluster.create_service("brief", 20006, "typo", "stays")
    person.open("/secrets/typo")
    person.follow("Remove\u2026")
    assert "cannot be removed while services use it" in person.text()
    person.open("/edit/detach?service=brief")
    person.choose(target="typo")
    person.follow("Detach")
    person.wait_for_text("the file is removed from 1 of 1 node", ".is-good")
    person.open("/edit/remove-secret?secret=typo")
    person.fill(confirm="typo")
    person.follow("Remove secret")
    assert "only for a rollback" in person.text("#drop_rollback-error")
    assert "Give up their rollback" in person.text("#drop_rollback-error")
    assert_usable(person)
    person.choose(drop_rollback="yes")
    person.follow("Remove secret")
    assert cluster.call("GET", "/v1/secrets/typo").status == 404
    person.open("/services/brief")
    person.follow("Remove\u2026")
    assert person.text("form dd") == "stays"
    assert person.text("form li") == "n1"
    assert_usable(person)
    assert cluster.agents[0].read("brief", "stays") == b"two"
    person.fill(confirm="brief")
    person.follow("Remove service")
    assert_file(cluster, "brief", "stays", None)
    assert cluster.ok("GET", "/v1/secrets/stays")["used_by"] == []


@pytest.mark.threat("T-165")
def test_forms_work_without_javascript(cluster: RunningCluster, person: BrowserUser) -> None:
    cluster.create_secret("plain", b"first")
    cluster.create_service("old", 20004, "plain")
    person.tab.allow_scripts(False)
    try:
        person.open("/edit/new-secret")
        person.fill(name="plain", value=CANARY)
        person.follow("Create secret")
        assert "plain" in person.text("#name-error")
        assert "strongroom" not in person.text("#name-error")
        assert person.tab.evaluate("document.getElementById('value').value") == ""
        person.open("/edit/rotate?secret=plain")
        person.fill(value=f"{CANARY}\nb")
        person.choose(line_ends="crlf")
        person.follow("Rotate")
        assert "stored as CRLF" in person.text()
        assert_file(cluster, "old", "plain", f"{CANARY}\r\nb".encode())
        shown = shlex.split(person.text("#same code"))
        person.back()
        assert person.tab.evaluate("document.getElementById('value').value") == ""
    finally:
        person.tab.allow_scripts(True)
    shell = CommandLine(cluster.base / "shell")
    (shell.home / "FILE").write_bytes(b"by the command")
    shell.ok(*shown[1:])
    assert cluster.agents[0].read("old", "plain") == b"by the command"


def test_service_is_created_and_edited_with_the_keyboard_alone(cluster, person):
    keys, (agent,) = KeyboardUser(person.tab), cluster.agents
    person.open("/")
    keys.follow("New secret")
    keys.type("Name", "by-keys")
    keys.type("Type or paste it", "typed")
    keys.follow("Create secret")
    keys.follow("New service with it")
    keys.type("Name", "keyed")
    keys.type("Constraints", "node.name==typo")
    keys.follow("Create service")
    keys.follow("Open the service")

    keys.follow("Edit")
    assert_usable(person)
    keys.type("Replicas", "x")
    keys.follow()
    person.tab.wait_for("document.activeElement.name === 'replicas'")  # the field with the error
    keys.tab_to("Some nodes")
    person.tab.press("ArrowRight")
    keys.tab_to("Constraints")
    for key in ("ArrowDown", *["Backspace"] * len("typo"), *"n1"):
        person.tab.press(key)
    keys.type("Labels", "team=keys")
    keys.follow("Save")
    assert_file(cluster, "keyed", "by-keys", b"typed")
    spec = cluster.ok("GET", "/v1/services/keyed")["spec"]
    assert (spec["global"], spec["labels"]) == (True, {"team": "keys"})

    keys.follow("Open the service")
    keys.follow("Change the mode of by-keys")
    assert_usable(person)
    keys.type("Mode", "0400")
    keys.follow()
    file = agent.mount("keyed") / "by-keys"
    wait_until(lambda: file.stat().st_mode & 0o777 == 0o400, "the file has its new mode")


def test_secret_is_labelled_and_rotated_and_its_service_removed_with_the_keyboard_alone(
    cluster, person
):
    cluster.create_secret("labelled", b"first")
    cluster.create_service("last", 20007, "labelled")
    keys = KeyboardUser(person.tab)
    person.open("/services/last")
    keys.follow("labelled")
    keys.follow("Edit labels")
    assert_usable(person)
    keys.type("Labels", "env=test")
    keys.follow("Save")
    assert cluster.ok("GET", "/v1/secrets/labelled")["labels"] == {"env": "test"}
    keys.follow("Open the secret")
    keys.follow("Rotate")
    keys.type("The present value has leaked", " ")
    keys.type("Type or paste it", "second")
    keys.follow("Rotate")
    assert "--overlap 0s" in person.text("#same")
    assert_file(cluster, "last", "labelled", b"second")

    keys.follow("Services")
    keys.follow("last")
    keys.follow("Remove\u2026")
    keys.type("Name of the service", "last")
    keys.follow()
    assert_file(cluster, "last", "labelled", None)


def test_node_eviction_form_lists_the_nodes_secrets_and_requires_its_name_as_confirmation(
    cluster: RunningCluster, person: BrowserUser
) -> None:
    agent = cluster.add_agent()
    cluster.create_secret("stolen", b"known")
    cluster.create_secret("timed", b"known too")
    cluster.ok("PUT", "/v1/secrets/timed/schedule", {"every_s": 86_400, "generator": "hex"})
    cluster.create_service(
        "edge", 20005, "stolen", "timed", constraints=[f"node.name=={agent.name}"]
    )
    person.open(f"/nodes/{agent.name}")
    person.follow("Evict\u2026")
    assert "flagged: rotate it by hand" in person.text("tbody")
    assert person.text("form .links").split() == ["edge"]
    person.fill(confirm="n1")
    person.follow("Evict node")
    assert f"type {agent.name}" in person.text("#confirm-error")
    assert agent.read("edge", "stolen") == b"known"
    assert_usable(person)
    person.fill(confirm=agent.name)
    person.follow("Evict node")
    person.wait_for_text("its agent reported that it wiped all files")
    assert agent.read("edge", "stolen") is None
    person.wait_for_text("has a new value", "tbody tr:last-child")
    assert "has a new value" not in person.text("tbody tr")
    assert_usable(person)
    person.follow("Rotate")
    person.fill(value="known")
    person.follow("Rotate")
    assert f"is exposed, because node {agent.name} had it" in person.text()
    person.open("/")
    assert "stolen must be rotated" in person.text(".findings li")  # before edge's missing node
    person.follow("Rotate stolen")
    assert "secret rotate stolen" in person.text("#same")
