"""Test the forms of `strongroom ui --edit` with concurrent edits, team permissions and a hook."""

import re
import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.harness.browser.web_forms import FormClient, find_field_error
from tests.harness.browser.web_page import serve_web_ui
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import RunningCluster, empty_cluster, wait_until
from tests.processes.e2e.credential_issuer import CredentialIssuer

STALE = "has changed since you opened this form"


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with empty_cluster() as running:
        party = CredentialIssuer(running.base)
        party.write_hook()
        running.manager_flags = ("--hook-directory", str(party.hooks))
        running.initialise().add_agent()
        with party.serve():
            yield running


@pytest.fixture(scope="module")
def admin(cluster: RunningCluster) -> Iterator[FormClient]:
    with serve_web_ui(cluster, "--edit") as (_, address):
        yield FormClient(address)


@contextmanager
def open_ui_as_new_operator(
    cluster: RunningCluster, name: str, *flags: str
) -> Iterator[FormClient]:
    """Enrol a new operator, start `ui --edit` as them, and yield a client for it."""
    token = CommandLine(cluster.base / "shell").ok("operator", "add", name, *flags)
    shell = CommandLine(cluster.base / name)
    shell.ok("operator", "enrol", "--manager", cluster.managers[0].join, stdin=token.encode())
    command = shell.start("ui", "--edit", "--quiet")
    try:
        yield FormClient(
            wait_until(lambda: command.text().strip(), "the command prints its address")
        )
    finally:
        command.kill()


def list_attached_secrets(cluster: RunningCluster, service: str) -> list[str]:
    spec = cluster.ok("GET", f"/v1/services/{service}")["spec"]
    return [reference["source"] for reference in spec["references"]]


@pytest.mark.threat("T-164")
def test_submitting_a_form_twice_records_only_one_change_in_the_audit_log(
    cluster: RunningCluster, admin: FormClient
) -> None:
    cluster.create_secret("twice", b"first")
    fields = {**admin.form("/edit/rotate?secret=twice"), "value": "second"}
    with ThreadPoolExecutor(4) as clicks:
        replies = set(clicks.map(lambda _: admin.post("/edit/rotate", fields), range(4)))
    assert [reply.location for reply in replies] == [f"/edit/done/{fields['request_id']}"]
    assert len(cluster.ok("GET", "/v1/secrets/twice")["versions"]) == 2
    entries = cluster.ok("GET", "/v1/audit?resource=secret/twice&action=secret.rotate")["entries"]
    assert [entry["request_id"] for entry in entries] == [fields["request_id"]]
    assert entries[0]["caller"].endswith("/operator/admin")


@pytest.mark.threat("T-166")
def test_web_form_does_not_overwrite_changes_made_after_the_form_was_opened(
    cluster: RunningCluster, admin: FormClient
) -> None:
    for name in ("a", "b", "c"):
        cluster.create_secret(name, name.encode())
    cluster.rotate("a", b"second")
    cluster.create_service("web", 20001, "a")
    forms = {
        "/edit/roll-back?secret=a": {"version": "1"},
        "/edit/rotate?secret=a": {"value": "stale"},
        "/edit/detach?service=web": {"target": "a"},
        "/edit/roll-back-service?service=web": {},
        "/edit/evict?node=n1": {"confirm": "n1"},
        "/edit/attach?service=web&secret=a": {
            "service": "web", "secret": "c", "target": "a", "replace": "web/a"
        },
    }  # fmt: skip
    stale = {path: admin.form(path) | fields for path, fields in forms.items()}
    attach = admin.form("/edit/attach?service=web") | {"service": "web", "secret": "c"}
    cluster.rotate("a", b"third")
    CommandLine(cluster.base / "shell").ok("service", "update", "web", "--secret-add", "b")
    for path, fields in stale.items():
        assert STALE in admin.submit(path, fields), path
    assert "attached" in admin.submit("/edit/attach", attach)
    assert list_attached_secrets(cluster, "web") == ["a", "b", "c"]
    assert cluster.agents[0].read("web", "a") == b"third"


def test_replaced_file_keeps_its_settings_except_the_pin(cluster, admin: FormClient) -> None:
    shell = CommandLine(cluster.base / "shell")
    for name in ("old", "new"):
        shell.ok("secret", "create", name, "--generate", "hex", "--length", "40")
    shell.ok("service", "create", "swap", "--secret", "source=old,mode=0400,version=1")
    (before,) = shell.json("service", "inspect", "swap")["spec"]["references"]
    fields = {"service": "swap", "secret": "new", "target": "old", "replace": "swap/old"}
    form = admin.form("/edit/attach?service=swap&secret=old")
    assert "attached" in admin.submit("/edit/attach", form | fields)
    after = shell.json("service", "inspect", "swap")["spec"]["references"]
    assert after == [{**before, "source": "new", "version": "primary"}]


def test_mode_form_and_its_command_change_only_the_mode(cluster, admin: FormClient) -> None:
    shell = CommandLine(cluster.base / "shell")
    shell.ok("secret", "create", "key", "--generate", "hex")
    file = "source=key,target=id,version=1,on-lease-loss=wipe,lease=5m"
    shell.ok("service", "create", "ssh", "--secret", file, "--on-change-signal", "HUP")
    before = shell.json("service", "inspect", "ssh")["spec"]
    path = "/edit/edit-file?service=ssh&target=id"
    refused = admin.submit(path, admin.form(path) | {"file_mode": "0666"})
    assert find_field_error(refused, "file_mode")
    outcome = admin.submit(path, admin.form(path) | {"file_mode": "0400"})
    expected = before | {"references": [before["references"][0] | {"mode": "0400"}]}
    assert shell.json("service", "inspect", "ssh")["spec"] == expected
    shell.ok("service", "rollback", "ssh")
    shell.ok(*shlex.split(re.search("<code data-copy>strongroom (.*?)<", outcome)[1]))
    assert shell.json("service", "inspect", "ssh")["spec"] == expected


def test_label_form_asks_before_services_keep_a_secret_that_their_team_loses(cluster, admin):
    shell = CommandLine(cluster.base / "shell")
    shell.ok("operator", "add", "ci", "--role", "deployer", "--label", "team=ci")
    shell.ok("secret", "create", "handed", "--generate", "hex", "--label", "team=ci")
    shell.ok("service", "create", "runner", "--secret", "handed", "--label", "team=ci")
    path = "/edit/edit-labels?secret=handed"
    fields = admin.form(path) | {"labels": "team=ops"}
    assert find_field_error(admin.submit(path, fields), "keep_services")
    assert "team=ci -> ops" in admin.submit(path, fields | {"keep_services": "yes"})
    assert shell.json("secret", "inspect", "handed")["labels"] == {"team": "ops"}


def test_form_generates_the_remembered_kind_of_value(cluster, admin: FormClient) -> None:
    made = {"name": "made", "source": "generated", "kind": "hex", "length": "40"}
    assert "created" in admin.submit("/edit/new-secret", admin.form("/edit/new-secret") | made)
    form = admin.form("/edit/rotate?secret=made") | {"source": "generated", "kind": "schedule"}
    assert "Rotation of secret made" in admin.submit("/edit/rotate", form)
    cluster.ok("GET", "/v1/secrets/made/rotation?wait=10")
    assert [one["size"] for one in cluster.ok("GET", "/v1/secrets/made")["versions"]] == [40, 40]


def test_manager_errors_are_shown_beside_their_form_fields(cluster, admin: FormClient) -> None:
    for name, text in {"constraints": "zone=a", "replicas": "999999", "secret": "absent"}.items():
        fields = admin.form("/edit/new-service") | {"name": "new", name: text}
        assert find_field_error(admin.submit("/edit/new-service", fields), name), name
    cluster.ok("POST", "/v1/services", {"name": "certified", "certificate": True})
    cluster.create_secret("attached", b"x")
    for name, text in {"secret": "absent", "target": "tls.key", "file_mode": "9"}.items():
        fields = admin.form("/edit/attach") | {
            "service": "certified",
            "secret": "attached",
            name: text,
        }
        assert find_field_error(admin.submit("/edit/attach", fields), name), name
    fields = admin.form("/edit/attach") | {"service": "absent", "secret": "absent"}
    assert "no service" in find_field_error(admin.submit("/edit/attach", fields), "service")


def test_rotate_form_calls_the_hook_for_a_generated_value_and_takes_only_one_that_is_already_set(
    cluster: RunningCluster, admin: FormClient
) -> None:
    party = CredentialIssuer(cluster.base)
    party.run_console("issue", str(cluster.base / "first"))
    cluster.create_secret("api-key", (cluster.base / "first").read_bytes())
    schedule = {"every_s": 86_400, "generator": "password", "hook": "party"}
    cluster.ok("PUT", "/v1/secrets/api-key/schedule", schedule)
    path = "/edit/rotate?secret=api-key"
    generated = {"source": "generated", "kind": "schedule", "urgent": "yes"}
    outcome = admin.post(path, admin.form(path) | generated).location
    wait_until(lambda: "version 1 is revoked" in admin.get(outcome).text, "the hook has revoked")
    typed = {"source": "typed", "value": "mine"}
    assert "sets only generated values" in admin.submit(path, admin.form(path) | typed)
    already_set = typed | {"already_set": "yes"}
    assert "rotated to version 3" in admin.submit(path, admin.form(path) | already_set)
    assert "has this value already" in admin.submit(path, admin.form(path) | already_set)


def test_forms_allow_only_the_changes_that_a_team_member_may_make(
    cluster: RunningCluster, admin: FormClient
):
    for name in ("own", "used", "seen", "other"):
        cluster.ok("POST", f"/v1/secrets?name={name}&label=team={name}", b"first")
    with open_ui_as_new_operator(cluster, "alice", "--role", "member") as alice:
        grants = {"team=own": "control", "team=used": "use", "team=seen": "view"}
        team = {"name": "shop", "members": {"alice": "control"}, "grants": grants}
        cluster.ok("POST", "/v1/teams", team)
        assert "/edit/rotate" in alice.get("/secrets/own").text
        used = alice.get("/secrets/used").text
        assert "/edit/attach" in used
        assert "/edit/rotate" not in used
        assert "/edit/" not in alice.get("/secrets/seen").text
        for path in ("rotate?secret=used", "rotate?secret=other", "evict?node=n1"):
            assert alice.get(f"/edit/{path}").status == 403
        new = alice.get("/edit/new-service").text
        assert 'value="used"' in new
        assert 'value="seen"' not in new
        assert ">team=own</textarea>" in new
        unlabelled = alice.form("/edit/new-secret") | {"name": "mine", "value": "x"}
        assert "team=own" in find_field_error(
            alice.submit("/edit/new-secret", unlabelled), "labels"
        )
        # The manager decides, whatever the page has offered.
        seen = admin.form("/edit/rotate?secret=used")["seen"]
        fields = alice.form("/edit/new-secret") | {"secret": "used", "seen": seen, "value": "x"}
        assert "you may not do this" in alice.submit("/edit/rotate", fields)
    assert len(cluster.ok("GET", "/v1/secrets/used")["versions"]) == 1


@pytest.mark.usefixtures("admin")
def test_an_auditor_is_offered_no_form(cluster: RunningCluster) -> None:
    cluster.create_secret("audited", b"first")
    with open_ui_as_new_operator(cluster, "anna", "--role", "auditor") as anna:
        for path in ("/", "/secrets", "/secrets/audited", "/services", "/nodes/n1"):
            shown = anna.get(path)
            assert shown.status == 200, path
            assert "/edit/" not in shown.text, path
        assert anna.get("/edit/new-secret").status == 403
