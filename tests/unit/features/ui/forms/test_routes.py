"""Tests the web UI's forms: their requests, errors, and protection against forgery and replay."""

import html
import json
import re
import shlex
from argparse import Namespace
from collections.abc import Mapping
from pathlib import Path

import pytest
from starlette.applications import Starlette

from strongroom.cluster.client import connection
from strongroom.cluster.client.context_files import Context
from strongroom.cluster.features.ui.forms import routes
from strongroom.cluster.features.ui.forms.form import Submission
from strongroom.cluster.features.ui.forms.multipart import BODY_LIMIT
from strongroom.cluster.features.ui.forms.routes import Forms
from strongroom.cluster.features.ui.guard import FORMS, Guard
from strongroom.cluster.features.ui.pages import application
from strongroom.cluster.host.system import Clock, Entropy
from tests.harness.browser.web_forms import (
    MULTIPART,
    encode_multipart,
    find_field_error,
    parse_hidden_fields,
)
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run
from tests.unit.features.ui.browser import Browser, PageResponse

HOST = "abc.localhost:4000"
VALUE = "c4n4ry77"
NODE = {"id": "i1", "name": "n1", "receipts": [], "eviction": [], "held": 0}
HOLDER = {"node": "n1", "services": ["web"]}
AT = "2026-01-01T00:00:00Z"
SCHEDULE = {"every_s": 60.0, "generator": "hex", "length": 0, "hook": "party", "next_at": AT}
SHOWN = {"mode": "replicated", "replicas": "2", "constraints": "node.name!=n9", "labels": "a=b"}
"""The fields of the form that edits service web."""
Fields = Mapping[str, str | bytes]


def build_secret(primary: int) -> dict[str, object]:
    versions = [
        {
            "number": number,
            "state": "primary" if number == primary else "retired",
            "value": "kept",
            "created_at": AT,
            "exposed_at": None,
        }
        for number in range(1, primary + 1)
    ]
    return {"id": "s1", "name": "db", "labels": {"a": "b"}, "versions": versions, "used_by": []}


def build_service() -> dict[str, object]:
    references = [{"source": "db", "target": "pw", "mode": "0400", "config": False}]
    references[0] |= {"version": "primary", "previous": False, "lease_s": None}
    spec = {"references": references, "constraints": ["node.name!=n9"], "labels": {"a": "b"}}
    spec |= {"replicas": 2, "global": False}
    return {"id": "w1", "name": "web", "spec": spec, "previous_spec": None, "spec_number": 7}


@pytest.fixture(autouse=True)
def objects(manager: Canned) -> None:
    """Make the fake manager serve secret db, service web and node n1, and accept every write."""
    manager.follows_declarations = False
    reads = {
        "search": {"secrets": [], "found": 0, "attention": {}},
        "secrets": {"secrets": [], "next": None},
        "secrets/db": build_secret(2),
        "secrets/db/versions": build_secret(2) | {"rollback_version": 1},
        "secrets/db/where": {"id": "s1", "receipts": []},
        "services": {"services": [], "next": None},
        "services/web": build_service(),
        "services/web/tasks": {"tasks": []},
        "nodes/n1/exposure": NODE,
    }
    for path, response in reads.items():
        manager.on(f"GET /v1/{path}", (200, response))
    done = {"name": "db", "version": 1, "from_version": 2, "spec_number": 8, "rollout": "r1"}
    for path in ("", "/db/generated", "/db/versions", "/db/rollback", "/db/rotation"):
        manager.on(f"POST /v1/secrets{path}", (200, done))
    for request in ("POST /v1/services", "PUT /v1/services/web", "POST /v1/services/web/rollback"):
        manager.on(request, (200, done))
    for path in ("secrets/db", "services/web"):
        manager.on(f"DELETE /v1/{path}", (200, done))
    manager.on("PATCH /v1/secrets/db/labels", (200, {"name": "db", "labels": {"c": "d"}}))
    manager.on("POST /v1/nodes/n1/evict", (200, {"id": "i1", "name": "n1", "secrets": []}))


@pytest.fixture(scope="module")
def pages() -> Starlette:
    """Return the web application, which the tests share so that its templates compile only once."""
    args = Namespace(context=None, edit=True)
    return application(args, Clock(), lambda drawn: Forms(Entropy(), drawn).routes())


@pytest.fixture
def page(context: Context, pages: Starlette) -> Browser:
    """Return a browser that is logged in to the web UI, with editing enabled."""
    guard = Guard(pages, HOST, Entropy(), posts=[FORMS])
    browser = Browser(guard, HOST)
    browser.get(guard.address)
    return browser


def open_form(page: Browser, path: str) -> dict[str, str]:
    form = page.get(FORMS + path)
    assert form.status == 200, form.text
    return parse_hidden_fields(html.unescape(form.text))


def post_form(page: Browser, path: str, fields: Fields, **headers: str) -> PageResponse:
    session = page.cookie
    sent = {"origin": f"http://{HOST}", "content_type": MULTIPART, **headers}
    sent = {name: value for name, value in sent.items() if value}
    response = page.send("POST", FORMS + path.partition("?")[0], encode_multipart(fields), **sent)
    page.cookie = session
    return response


def submit_form(page: Browser, path: str, fields: Fields) -> str:
    """Open, fill in and submit a form, and return the HTML of the result page."""
    sent = post_form(page, path, {**open_form(page, path), **fields})
    assert sent.status == 303
    return html.unescape(page.get(sent.headers["location"]).text)


def list_writes(manager: Canned) -> list[tuple[str, str, object]]:
    return [
        (
            request.method,
            request.path,
            json.loads(request.body) if request.body[:1] == b"{" else request.body,
        )
        for request in manager.requests
        if request.method != "GET"
    ]


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("new-secret", {"name": "db", "labels": "a=b\r\nc=", "value": VALUE}),
        ("new-secret", {"name": "db", "source": "file", "value": "other", "file": VALUE}),
        ("new-secret", {"name": "db", "source": "generated", "kind": "hex", "length": "40"}),
        ("new-secret", {"name": "db", "source": "generated", "kind": "ed25519", "length": "40"}),
        ("rotate?secret=db", {"value": VALUE}),
        ("rotate?secret=db", {"value": VALUE, "urgent": "yes"}),
        ("rotate?secret=db", {"source": "generated", "kind": "schedule", "urgent": "yes"}),
        ("rotate?secret=db", {"source": "generated", "kind": "rsa", "length": "2048"}),
        ("roll-back?secret=db", {"version": "1"}),
        ("new-service", {"name": "api", "replicas": "0", "secret": "db", "more_secrets": "x\r\ny"}),
        ("new-service", {"name": "api", "mode": "global", "replicas": "1", "labels": "a=b"}),
        ("new-service", {"name": "api", "replicas": "1", "constraints": "node.name != n1"}),
        ("attach", {"service": "web", "secret": "tls"}),
        ("attach?service=web", {"service": "web", "secret": "x", "target": "pw",
                                "replace": "web/pw"}),
        ("attach", {"service": "web", "secret": "tls", "file_mode": "0400"}),
        ("attach?service=web", {"service": "web", "secret": "x", "target": "pw",
                                "replace": "web/pw", "file_mode": "0440"}),
        ("detach?service=web", {"target": "pw"}),
        ("edit-service?service=web", {**SHOWN, "replicas": "3"}),
        ("edit-service?service=web", {**SHOWN, "mode": "global"}),
        ("edit-service?service=web", {**SHOWN, "constraints": "node.name == n1"}),
        ("edit-service?service=web", {**SHOWN, "labels": "a=c\r\nd=e"}),
        ("edit-service?service=web", {**SHOWN, "labels": "", "constraints": ""}),
        ("edit-file?service=web&target=pw", {"file_mode": "0444"}),
        ("edit-labels?secret=db", {"labels": "c=d"}),
        ("edit-labels?secret=db", {"labels": "a=c", "keep_services": "yes"}),
        ("roll-back-service?service=web", {}),
        ("evict?node=n1", {"confirm": "n1", "rotate": "yes"}),
        ("evict?node=n1", {"confirm": "n1", "rotate": "no"}),
        ("remove-secret?secret=db", {"confirm": "db"}),
        ("remove-secret?secret=db", {"confirm": "db", "drop_rollback": "yes"}),
        ("remove-service?service=web", {"confirm": "web"}),
    ],
)  # fmt: skip
def test_submitting_a_form_shows_the_equivalent_cli_command(
    page: Browser, manager: Canned, run: Run, tmp_path: Path, path: str, fields: Fields
) -> None:
    outcome = submit_form(page, path, fields)
    assert 'id="outcome"' in outcome
    shown = re.search(r"<code data-copy>(.*?)</code>", outcome)[1]
    (by_form,) = list_writes(manager)
    (tmp_path / "FILE").write_text(VALUE)
    no_wait = [] if path.startswith(("remove", "edit-labels")) else ["--detach"]
    run(*shlex.split(shown.replace("FILE", str(tmp_path / "FILE")))[1:], *no_wait)
    assert list_writes(manager) == [by_form, by_form]


@pytest.mark.parametrize(
    ("path", "fields", "name", "text"),
    [
        ("new-secret", {"name": "a b", "value": VALUE}, "name", "not valid"),
        ("new-secret", {"name": "db", "labels": "a", "value": VALUE}, "labels", "KEY=VALUE"),
        ("new-secret", {"name": "db", "labels": "a=1\r\na=2"}, "labels", "each key once"),
        ("new-secret", {"name": "db", "value": ""}, "value", "enter a value"),
        ("new-secret", {"name": "db", "value": "\r\n"}, "value", "blank"),
        (
            "new-secret",
            {"name": "db", "labels": "read-once=key", "value": "k\r\n"},
            "value",
            "tick",
        ),
        ("rotate?secret=db", {"source": "file", "file": "\n"}, "file", "blank"),
        ("new-secret", {"name": "db", "source": "file", "value": VALUE}, "file", "not empty"),
        ("new-secret", {"name": "db", "value": VALUE * 64_000}, "value", "511,999"),
        ("new-secret", {"name": "db", "file": bytes(2 * BODY_LIMIT)}, "file", "511,999"),
        ("rotate?secret=db", {"source": "generated", "kind": ""}, "kind", "choose the kind"),
        (
            "rotate?secret=db",
            {"source": "generated", "kind": "hex", "length": "\u00b2"},
            "length",
            "whole number",
        ),
        ("roll-back?secret=db", {}, "version", "choose a version"),
        ("new-service", {"name": "Web"}, "name", "lower-case"),
        ("new-service", {"name": "web", "replicas": "-1"}, "replicas", "whole number"),
        ("attach", {"service": "web", "secret": "db", "target": "../x"}, "target", "file name"),
        ("attach", {"service": "web", "secret": "x", "target": "pw"}, "target", "has secret db"),
        ("detach?service=web", {"target": "other"}, "target", "choose one"),
        ("remove-secret?secret=db", {"confirm": "web"}, "confirm", "type db"),
        ("remove-service?service=web", {}, "confirm", "type web"),
        ("edit-service?service=web", {**SHOWN, "replicas": ""}, "replicas", "whole number"),
        ("edit-service?service=web", {**SHOWN, "labels": "a"}, "labels", "KEY=VALUE"),
        ("edit-file?service=web&target=pw", {"file_mode": ""}, "file_mode", "enter a mode"),
        ("edit-labels?secret=db", {"labels": "a=b"}, "labels", "has these labels already"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_input_shows_an_error_at_its_field_and_writes_nothing(
    page: Browser, manager: Canned, path: str, fields: Fields, name: str, text: str
) -> None:
    again = submit_form(page, path, fields)
    assert text in find_field_error(again, name)
    assert VALUE not in again
    assert f'value="{fields.get("name", "")}"' in again or "name" not in fields
    assert list_writes(manager) == []


@pytest.mark.parametrize(
    ("fields", "stored", "text"),
    [
        ({"value": "a\r\nb\r\n"}, b"a\nb\n", "stored as LF"),
        ({"value": "a\r\nb", "line_ends": "crlf"}, b"a\r\nb", "stored as CRLF"),
        ({"value": "a\r\n"}, b"a", "dropped the final line break"),
        ({"value": "\r\n" * 511_999, "raw": "yes"}, b"\n" * 511_999, "stored as LF"),
        ({"source": "file", "file": "\ufeffa\r\nb"}, b"\xef\xbb\xbfa\r\nb", "created"),
        ({"source": "file", "file": "\ufeffa\r\n"}, b"a", "dropped the byte-order mark and"),
        ({"source": "file", "file": "a\r\n", "raw": "yes"}, b"a\r\n", "FILE --raw"),
    ],
    ids=["lf", "crlf", "newline", "largest", "file of lines", "file of one line", "raw"],
)
def test_new_secret_form_says_how_it_treated_line_endings_and_byte_order_marks(
    page: Browser, manager: Canned, fields: Fields, stored: bytes, text: str
) -> None:
    assert text in submit_form(page, "new-secret", {"name": "db", **fields})
    assert list_writes(manager)[0][2] == stored


@pytest.mark.threat("T-163")
@pytest.mark.parametrize(
    ("fields", "headers"),
    [
        ({"token": ""}, {}),
        ({"token": "0" * 64}, {}),
        ({}, {"origin": ""}),
        ({}, {"origin": "null"}),
        ({}, {"origin": "http://abc.localhost:4001"}),
        ({}, {"sec_fetch_site": "same-site"}),
        ({}, {"cookie": "other=1"}),
    ],
)
def test_form_with_a_wrong_token_origin_or_cookie_is_refused(
    page: Browser, manager: Canned, fields: Fields, headers: dict[str, str]
) -> None:
    own = {**open_form(page, "new-secret"), "name": "db", "value": VALUE}
    assert post_form(page, "new-secret", {**own, **fields}, **headers).status == 403
    assert list_writes(manager) == []
    assert post_form(page, "new-secret", own).status == 303


@pytest.mark.control("T-163", without="cluster/features/ui/forms/routes.py::Forms")
def test_forged_form_succeeds_if_the_token_check_is_disabled(
    page: Browser, manager: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    forged = {"request_id": "a" * 26, "name": "db", "value": VALUE}
    assert post_form(page, "new-secret", forged).status == 403
    monkeypatch.setattr(Forms, "_is_own", lambda _forms, _parts: True)
    post_form(page, "new-secret", forged)
    assert len(list_writes(manager)) == 1


@pytest.mark.threat("T-164")
@pytest.mark.control("T-164", without="cluster/features/ui/forms/routes.py::Forms")
def test_a_form_that_is_sent_twice_takes_effect_once(
    page: Browser, manager: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    fields = {**open_form(page, "rotate?secret=db"), "value": VALUE}
    first, second = (post_form(page, "rotate", fields).headers["location"] for _ in range(2))
    assert first == second
    other = post_form(page, "rotate", {**fields, "value": "another"}).headers["location"]
    assert "was sent before with other entries" in page.get(other).text
    (write,) = (request for request in manager.requests if request.method == "POST")
    assert write.headers["strongroom-request-id"] == fields["request_id"]

    async def attempt_without_history(forms: Forms, *arguments: object) -> str:
        forms._attempts.clear()
        return await attempt_once(forms, *arguments)

    attempt_once = Forms._attempt_once
    monkeypatch.setattr(Forms, "_attempt_once", attempt_without_history)
    post_form(page, "rotate", fields)
    assert len(list_writes(manager)) == 2


@pytest.mark.threat("T-166")
@pytest.mark.control("T-166", without="cluster/features/ui/forms/form.py::Submission")
def test_rotation_is_refused_if_the_secret_changed_after_the_form_was_opened(
    page: Browser, manager: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    stale = {**open_form(page, "rotate?secret=db"), "value": VALUE}
    manager.on("GET /v1/secrets/db", (200, build_secret(3)))
    again = page.get(post_form(page, "rotate", stale).headers["location"]).text
    assert "has changed since you opened this form" in again
    assert "Version 3" in again
    assert list_writes(manager) == []
    monkeypatch.setattr(Submission, "require_unchanged", lambda *_arguments: None)
    post_form(page, "rotate", stale)
    assert len(list_writes(manager)) == 1


@pytest.mark.threat("T-196")
@pytest.mark.control("T-196", without="cluster/features/ui/forms/form.py::Submission")
@pytest.mark.parametrize(
    ("kind", "changed"),
    [
        ("secret", build_secret(2) | {"id": "created-anew"}),
        ("secret", build_secret(3)),
        ("secret", build_secret(2) | {"labels": {"team": "blue"}}),
        ("secret", build_secret(2) | {"schedule": SCHEDULE}),
        ("secret", build_secret(2) | {"confined_to": ["node.name==n1"]}),
        ("secret", build_secret(2) | {"signed_by": ["release"]}),
        ("secret", build_secret(2) | {"used_by": ["web"], "rollback_only": ["web"]}),
        ("service", build_service() | {"id": "created-anew"}),
        ("service", build_service() | {"spec_number": 8}),
    ],
)
def test_removal_is_refused_if_the_object_changed_after_the_form_was_opened(
    page, manager, monkeypatch, kind, changed
) -> None:
    name = changed["name"]
    path = f"remove-{kind}?{kind}={name}"
    stale = {**open_form(page, path), "confirm": name, "drop_rollback": "yes"}
    assert post_form(page, path, {**stale, "token": ""}).status == 403
    manager.on(f"GET /v1/{kind}s/{name}", (200, changed))
    assert "has changed since" in page.get(post_form(page, path, stale).headers["location"]).text
    assert list_writes(manager) == []
    monkeypatch.setattr(Submission, "require_unchanged", lambda *_arguments: None)
    post_form(page, path, stale)
    assert len(list_writes(manager)) == 1


@pytest.mark.threat("T-165")
@pytest.mark.control("T-165", without="cluster/features/ui/forms/multipart.py::parse_parts")
def test_ui_does_not_keep_the_secret_value_from_a_submitted_form(
    page: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    retained: list[str] = []
    attempt = routes._Attempt
    monkeypatch.setattr(
        routes, "_Attempt", lambda *fields: retained.append(repr(fields)) or attempt(*fields)
    )
    fields = {"name": "not valid", "value": VALUE, "file": VALUE}
    submit_form(page, "new-secret", fields)
    assert VALUE not in retained.pop()
    monkeypatch.setattr("strongroom.cluster.features.ui.forms.multipart.VALUE_FIELDS", frozenset())
    submit_form(page, "new-secret", fields)
    assert VALUE in retained.pop()


def test_form_reports_an_unknown_outcome_if_no_manager_responds(
    page: Browser, manager: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "RETRY_UNKNOWN_FOR_S", 0)
    monkeypatch.setattr(connection, "RETRY_FOR_S", 0)
    fields = {**open_form(page, "rotate?secret=db"), "value": VALUE}
    manager.on("POST /v1/secrets/db/versions", (200, None))
    location = post_form(page, "rotate", fields).headers["location"]
    manager.on("GET /v1/secrets/db", (200, None))
    assert "it is unknown whether the change was made" in page.get(location).text
    assert "before you send the form again" in page.get(location).text


def test_ui_serves_no_forms_without_the_edit_flag(context: Context) -> None:
    plain = Browser(application(Namespace(context=None, edit=False), Clock()), HOST)
    assert plain.get("/edit/new-secret").status == 404
    assert plain.send("POST", "/edit/remove-secret").status == 404
    assert "/edit/" not in plain.get("/secrets/db").text


@pytest.mark.parametrize(
    ("secret_id", "held", "warns"),
    [("s1", [HOLDER], True), ("s1", [], False), ("other", [HOLDER], False)],
)
def test_rotate_form_warns_if_nodes_have_a_secret_version_missing_from_the_restored_backup(
    page, manager, secret_id, held, warns
):
    row = {"secret": "db", "secret_id": secret_id, "held": held}
    manager.on("GET /v1/lost-versions", (200, {"lost": [row]}))
    form = page.get("/edit/rotate?secret=db")
    assert form.status == 200
    assert ("strongroom backup lost" in form.text) == warns


def report_lost_file(manager, name, service, node):
    row = {"secret": name, "secret_id": "s1" if name == "db" else "s2"}
    held = [{"node": node, "services": [service]}]
    manager.on("GET /v1/lost-versions", (200, {"lost": [{**row, "held": held}]}))


@pytest.mark.parametrize(
    "path",
    [
        "/edit/remove-secret?secret=db",
        "/edit/remove-service?service=web",
        "/edit/detach?service=web",
        "/secrets/db",
        "/services/web",
        "/nodes/n1",
    ],
)
def test_warning_about_a_secret_missing_from_a_restored_backup_is_only_on_related_pages(
    page, manager, path
):
    manager.on(
        "GET /v1/services/web", (200, build_service() | {"tasks_desired": 2, "tasks_running": 2})
    )
    report_lost_file(manager, "other", "other", "n2")
    unaffected = page.get(path)
    assert unaffected.status == 200
    assert "backup lost" not in unaffected.text
    report_lost_file(manager, "db", "web", "n1")
    assert "db on n1" in page.get(path).text


@pytest.mark.parametrize(("kind", "name"), [("secret", "db"), ("service", "web")])
def test_ui_lists_nodes_that_keep_a_secret_file_after_the_secret_or_service_is_removed(
    page, manager, kind, name
):
    """Here the node keeps a secret version that is missing from the restored backup."""
    report_lost_file(manager, "db", "web", "n1")
    form = f"remove-{kind}?{kind}={name}"
    outcome = post_form(page, form, {**open_form(page, form), "confirm": name}).headers["location"]
    assert "db on n1" in page.get(outcome).text
    manager.on("GET /v1/lost-versions", (200, {"lost": []}))
    assert "db on n1" not in page.get(outcome).text


def test_ui_does_not_report_a_secret_file_as_removed_while_a_node_keeps_the_file(
    page, manager, files, context
):
    rollout = {"id": "r1", "done": True, "reached": 1, "total": 1, "targets": []}
    manager.on("GET /v1/rollouts/r1", (200, rollout | {"nodes": 1, "nodes_reached": 1}))
    form = "detach?service=web"
    outcome = post_form(page, form, {**open_form(page, form), "target": "pw"}).headers["location"]
    assert "the file is removed from 1 of 1" in page.get(outcome).text
    report_lost_file(manager, "db", "web", "n1")
    assert "the new settings are on 1 of 1" in page.get(outcome).text
    assert "The retained file stays" in page.get(FORMS + form).text
    files.save(context._replace(role="member"))
    assert "the new settings are on 1 of 1" in page.get(outcome).text


def test_delivery_time_is_shown_as_unknown_if_the_restored_backup_lacks_the_delivery(page, manager):
    receipt = {"secret": "db", "secret_id": "s1", "version": 2, "node": "n1", "node_id": "i1"}
    receipt |= {"service": "(reported after a restore)", "service_gone": True, "held": True}
    receipt |= {"node_state": "ready", "since": AT, "acked_at": AT, "dropped_at": None}
    exposure = {"name": "n1", "receipts": [receipt], "eviction": []}
    manager.on("GET /v1/nodes/n1/exposure", (200, exposure))
    (row,) = re.findall(
        r"\(reported after a restore\)(.*?)</tr>", page.get("/nodes/n1").text, re.DOTALL
    )
    assert re.sub(r"<.*?>", "", row).strip() == "not known"


def test_removal_of_a_secret_names_the_nodes_that_still_have_it(page, manager):
    receipts = [{"node": "away", "held": True}, {"node": "clean", "held": False}]
    manager.on("GET /v1/secrets/db/where", (200, {"id": "s1", "receipts": receipts}))
    preview = page.get("/edit/remove-secret?secret=db").text
    assert "/nodes/away" in preview
    assert "/nodes/clean" not in preview


@pytest.mark.parametrize("incomplete", [True, False])
def test_secret_page_warns_if_delivery_records_may_be_incomplete(page, manager, incomplete):
    where = {"id": "s1", "receipts": [], "incomplete": incomplete}
    manager.on("GET /v1/secrets/db/where", (200, where))
    assert ("may have lost records" in page.get("/secrets/db").text) is incomplete


def test_rollback_form_selects_only_the_version_that_the_manager_recommends(page, manager) -> None:
    assert "rollback db --to 1" in page.get("/edit/roll-back?secret=db").text
    rolled_back = build_secret(2)
    first, second = rolled_back["versions"]
    first["state"], second["state"] = "primary", "retired"
    for path in ("db", "db/versions"):
        manager.on(f"GET /v1/secrets/{path}", (200, rolled_back))
    text = page.get("/edit/roll-back?secret=db").text
    assert "rollback db --to N" in text
    assert "It is newer than the present version" in text


@pytest.mark.parametrize(
    ("fields", "mark"),
    [
        ({"leaked": True}, "Leaked:"),
        ({"failed": True}, "Failed:"),
        ({"revocation": "done"}, "Revoked:"),
    ],
)
def test_rollback_form_marks_a_version_that_is_unfit(page, manager, fields, mark) -> None:
    assert mark not in page.get("/edit/roll-back?secret=db").text
    listed = build_secret(2)
    listed["versions"][0] |= fields
    manager.on("GET /v1/secrets/db/versions", (200, listed))
    assert mark in page.get("/edit/roll-back?secret=db").text


def test_evict_form_prefixes_version_numbers_with_v(page, manager) -> None:
    eviction = [{"secret": "db", "versions": [3, 4], "rotates": False}]
    node = {"id": "i1", "name": "n1", "receipts": [], "eviction": eviction, "held": 0}
    manager.on("GET /v1/nodes/n1/exposure", (200, node))
    assert ">v3, v4<" in page.get("/edit/evict?node=n1").text


def test_service_page_shows_which_nodes_keep_a_secret_missing_from_the_restored_backup(
    page: Browser, manager: Canned
) -> None:
    file = {"source": "db", "target": "pw", "version_desired": 1, "version_mounted": None}
    task = {"node_state": "ready", "desired_state": "running", "references": [file]}
    tasks = [{**task, "node": node, "state": "waits_for_files"} for node in ("n1", "n2")]
    counts = {"tasks_desired": 2, "tasks_running": 2}
    lost = {"secret": "db", "held": [{"node": "n1", "services": ["web"]}]}
    manager.on("GET /v1/services/web", (200, build_service() | counts))
    manager.on("GET /v1/services/web/tasks", (200, {"tasks": tasks}))
    manager.on("GET /v1/lost-versions", (200, {"lost": [lost]}))
    assert re.findall("pw <span.*?>(.*?)<", page.get("/services/web").text) == [
        "retained",
        "missing",
    ]


def test_service_page_shows_the_agent_exec_command(page: Browser, manager: Canned) -> None:
    manager.on(
        "GET /v1/services/web", (200, build_service() | {"tasks_desired": 1, "tasks_running": 1})
    )
    shown = page.get("/services/web").text
    assert "<code data-copy>strongroom-agent exec --service web -- PROGRAM</code>" in shown


def test_detach_form_removes_only_the_chosen_file_even_if_named_like_another_secret(page, manager):
    swapped = build_service()
    old = swapped["spec"]["references"][0]
    swapped["spec"]["references"] = [old, {**old, "source": "next", "target": old["source"]}]
    manager.on("GET /v1/services/web", (200, swapped))
    form = "detach?service=web"
    _, second = re.findall(r'name="target"[^>]*value="([^"]+)"', page.get(FORMS + form).text)
    submit_form(page, form, {"target": second})
    ((_, _, sent),) = list_writes(manager)
    assert sent["spec"]["references"] == [old]


def change_first_version(**fields):
    secret = build_secret(2)
    secret["versions"][0] |= fields
    return secret


@pytest.mark.threat("T-166")
@pytest.mark.parametrize(
    ("path", "fields", "read", "changed"),
    [
        (
            "rotate?secret=db",
            {"value": VALUE},
            "secrets/db",
            build_secret(2) | {"schedule": SCHEDULE},
        ),
        (
            "rotate?secret=db",
            {"value": VALUE},
            "secrets/db",
            build_secret(2) | {"used_by": ["new"]},
        ),
        (
            "rotate?secret=db",
            {"value": VALUE},
            "secrets/db",
            build_secret(2) | {"labels": {"read-once": "key"}},
        ),
        (
            "rotate?secret=db",
            {"value": VALUE},
            "secrets/db/versions",
            change_first_version(pinned_by=["web"]),
        ),
        (
            "roll-back?secret=db",
            {"version": "1"},
            "secrets/db/versions",
            change_first_version(revocation="done"),
        ),
        (
            "roll-back?secret=db",
            {"version": "1"},
            "secrets/db/versions",
            change_first_version(leaked=True),
        ),
        (
            "edit-labels?secret=db",
            {"labels": "c=d"},
            "secrets/db",
            build_secret(2) | {"labels": {}},
        ),
        ("evict?node=n1", {"confirm": "n1"}, "nodes/n1/exposure", NODE | {"stranded": ["new"]}),
        ("evict?node=n1", {"confirm": "n1"}, "nodes/n1/exposure", NODE | {"services": ["new"]}),
    ],
)
def test_form_is_refused_if_a_setting_that_it_showed_has_changed(
    page, manager, path, fields, read, changed
):
    stale = {**open_form(page, path), **fields}
    manager.on(f"GET /v1/{read}", (200, changed))
    assert "has changed since" in page.get(post_form(page, path, stale).headers["location"]).text
    assert list_writes(manager) == []


def test_rotate_form_is_not_refused_because_time_has_passed(page, manager):
    before = change_first_version(state="active") | {"schedule": SCHEDULE}
    manager.on("GET /v1/secrets/db", (200, before))
    fields = {**open_form(page, "rotate?secret=db"), "value": VALUE}
    later = build_secret(2) | {"schedule": SCHEDULE | {"next_at": "2026-02-01T00:00:00Z"}}
    manager.on("GET /v1/secrets/db", (200, later))
    post_form(page, "rotate", fields)
    assert len(list_writes(manager)) == 1


def test_rotate_form_shows_pins_and_warns_of_a_key_before_the_rotation(page, manager):
    manager.on("GET /v1/secrets/db", (200, build_secret(2) | {"labels": {"read-once": "key"}}))
    manager.on("GET /v1/secrets/db/versions", (200, change_first_version(pinned_by=["web"])))
    shown = page.get("/edit/rotate?secret=db").text
    assert "Version 1 is pinned by web" in shown
    assert "stored data may depend on the old value of db" in shown


def build_service_with_commands(password, **settings):
    service = build_service() | {"tasks_desired": 2, "tasks_running": 2}
    command = ["/bin/check", f"--password={password}"]
    service["spec"] |= {"health": {"command": command, "interval_s": 1.0}, **settings}
    service["spec"]["on_change"] = {"command": command}
    return service


def test_rollback_preview_names_each_change_but_no_argument_of_a_command(page, manager):
    service = build_service_with_commands(f"{VALUE}-new")
    previous = build_service_with_commands(f"{VALUE}-old")["spec"]
    previous["references"][0] |= {"uid": 20007}
    manager.on("GET /v1/services/web", (200, service | {"previous_spec": previous}))
    preview = page.get("/edit/roll-back-service?service=web").text
    assert VALUE not in preview
    assert "health-cmd" in preview
    assert "uid=20007" in preview


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("edit-service?service=web", {**SHOWN, "replicas": "3"}),
        ("edit-file?service=web&target=pw", {"file_mode": "0444"}),
    ],
)
def test_edit_keeps_and_hides_a_command_that_a_colleague_has_set_meanwhile(
    page, manager, path, fields
):
    entered = {**open_form(page, path), **fields}
    service = build_service_with_commands(VALUE) | {"spec_number": 8}
    manager.on("GET /v1/services/web", (200, service))
    assert VALUE not in page.get(FORMS + path).text
    assert VALUE not in page.get(post_form(page, path, entered).headers["location"]).text
    ((_, _, sent),) = list_writes(manager)
    edited = service["spec"] | {"name": "web"}
    if "replicas" in fields:
        edited["replicas"] = 3
    else:
        edited["references"][0]["mode"] = "0444"
    assert sent == {"spec": edited, "expected_spec_number": 8}


@pytest.mark.threat("T-166")
def test_refused_edit_shows_the_colleagues_settings_so_that_it_cannot_undo_them(page, manager):
    path = "edit-service?service=web"
    stale = {**open_form(page, path), **SHOWN, "labels": "a=c"}
    manager.on("GET /v1/services/web", (200, build_service_with_commands("x", replicas=5)))
    again = page.get(post_form(page, path, stale).headers["location"]).text
    assert "has changed since" in again
    assert re.search(r'name="replicas"[^>]*value="(\d+)"', again)[1] == "5"
    assert list_writes(manager) == []


def test_edit_form_keeps_the_entries_after_a_mistake(page):
    again = submit_form(
        page, "edit-service?service=web", {**SHOWN, "replicas": "x", "labels": "c=d"}
    )
    assert ">c=d</textarea>" in again
    assert parse_hidden_fields(again)["was_labels"].strip() == "a=b"


def test_form_does_not_say_that_nothing_changed_if_an_earlier_attempt_got_no_response(
    page, manager
):
    taken = {"code": "already_exists", "message": "taken"}
    manager.on("POST /v1/secrets", (200, None), (409, taken))
    again = submit_form(page, "new-secret", {"name": "db", "value": VALUE})
    assert "may still take effect" in again
    assert "Nothing was changed" not in again


def test_result_page_links_no_node_for_a_member(page, manager, files, context):
    targets = [{"node": "n1", "service": "web", "state": "done", "error": "", "at": AT}]
    rollout = {"id": "r1", "done": True, "reached": 1, "total": 1, "targets": targets}
    manager.on("GET /v1/rollouts/r1", (200, rollout | {"nodes": 1, "nodes_reached": 1}))
    form = "detach?service=web"
    outcome = post_form(page, form, {**open_form(page, form), "target": "pw"}).headers["location"]
    assert "/nodes/n1" in page.get(outcome).text
    files.save(context._replace(role="member"))
    assert "/nodes/n1" not in page.get(outcome).text
    manager.on("GET /v1/rollouts/r1", (403, {"code": "permission_denied", "message": "no"}))
    assert "event: refused" in page.get(outcome, accept="text/event-stream").text
