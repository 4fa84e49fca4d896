"""Tests `secret import` against failures and the marks of old imports, and its requests."""

import hashlib
import json
from base64 import b64decode
from typing import Any

import pytest

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.features.backup_export.export_format import ExportedSecret, encode_batches
from strongroom.cluster.features.imports import marked_values
from strongroom.cluster.pki.value_mark import marked
from strongroom.cluster.protocol.api import imports
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.components.authority import TRUST_DOMAIN
from tests.unit.cli.canned import Canned, ReceivedRequest
from tests.unit.cli.fixtures import Run

ENV = b"DB_PASSWORD='c4n4ry one'\nAPI_KEY=c4n4ry-two\nNONE=\n"
COMPARISONS = "/v1/imports/comparisons"


class FakeImports:
    """Imitates a manager's import routes.

    `request_ids` names the secrets that exist at first. No mark matches their values.
    """

    def __init__(self, manager: Canned, **request_ids: str) -> None:
        self._manager = manager
        self._request_ids = {name.replace("_", "-"): sent for name, sent in request_ids.items()}
        self._marks = dict.fromkeys(self._request_ids, "")
        self.own = [
            {
                "number": 1,
                "state": "primary",
                "imported": False,
                "created_by": f"spiffe://{TRUST_DOMAIN}/operator/alice",
            }
        ]
        manager.on("GET /v1/secrets", lambda _: (200, {"secrets": self._list_secrets()}))
        manager.on(f"POST {COMPARISONS}", self._compare)
        manager.on("POST /v1/imports/secrets", self.create)
        manager.on("POST /v1/imports/versions", self._rotate)

    def list_writes(self) -> list[str]:
        """Return the path and the secrets' names of each write request, in order."""
        return [
            " ".join([sent.path, *(secret["name"] for secret in sent.json["secrets"])])
            for sent in self._manager.requests
            if sent.path != COMPARISONS and sent.method != "GET"
        ]

    def create(self, request: ReceivedRequest) -> tuple[int, Any]:
        return 201, self._store(request, version=1)

    def _rotate(self, request: ReceivedRequest) -> tuple[int, Any]:
        return 200, self._store(request, version=2, rollout="r1")

    def _store(self, request: ReceivedRequest, **result: object) -> dict[str, Any]:
        marks = {secret["name"]: secret["mark"] for secret in request.json["secrets"]}
        self._marks |= marks
        return {"secrets": [{"name": name, **result} for name in marks]}

    def _list_secrets(self) -> list[dict[str, Any]]:
        return [
            {"name": name, "schedule": {"hook": ""}, "versions": self.own} for name in self._marks
        ]

    def _compare(self, request: ReceivedRequest) -> tuple[int, Any]:
        asked = request.json["secrets"]
        same = [secret["name"] for secret in asked if self._marks[secret["name"]] == secret["mark"]]
        return 200, {"same": same, "request_ids": self._request_ids}


def test_import_sends_the_values_under_their_prefix_and_labels(
    run: Run, manager: Canned, context: Context
) -> None:
    FakeImports(manager)
    done = run("secret", "import", "-", "--prefix", "app-", "-l", "team=red", stdin=ENV)
    assert done.code == 0
    assert done.err == ""
    assert done.out == (
        "line 1: app-db-password created\nline 2: app-api-key created\nline 3: empty, left out\n"
    )
    assert [
        (secret["name"], b64decode(secret["value"]), secret["labels"])
        for secret in manager.requests[-1].json["secrets"]
    ] == [
        ("app-db-password", b"c4n4ry one", ["team=red"]),
        ("app-api-key", b"c4n4ry-two", ["team=red"]),
    ]


def test_import_recognises_marks_in_request_ids_and_shows_its_progress(
    run, manager, context, monkeypatch
):
    def mark(name: str, value: bytes) -> str:
        return marked("a" * 26, context.key_pem, name, SecretBytes(value))

    shown: list[str] = []
    monkeypatch.setattr(marked_values, "show_progress", shown.append)
    stored = FakeImports(
        manager, db_password=mark("db-password", b"c4n4ry one"), api_key=mark("api-key", b"other")
    )
    assert run("secret", "import", "-", "--rotate", stdin=ENV).code == 0
    assert stored.list_writes() == ["/v1/imports/versions api-key"]
    assert shown[-1] == "comparing 2 of 2"


def test_import_changes_nothing_if_the_managers_store_cannot_hold_marks(run, manager, context):
    """A manager of 0.9.0 refuses so while its store's format is older than 3."""
    FakeImports(manager)
    refusal = {"code": "conflict", "message": "run `strongroom upgrade finish`", "retryable": False}
    manager.on("POST /v1/imports/secrets", (409, refusal))
    manager.on("GET /v1/services", (200, {"services": []}))
    manager.on("POST /v1/services/web/preview", (200, {}))
    done = run("secret", "import", "-", "--service", "web", stdin=ENV)
    assert done.code == 1
    assert "upgrade finish" in done.err
    posted = {sent.path for sent in manager.requests if sent.method != "GET"}
    assert posted == {"/v1/services/web/preview", "/v1/imports/secrets"}


def test_an_interrupted_import_is_completed_by_running_it_again(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(imports, "CREATED_AT_ONCE", 1)
    stored = FakeImports(manager)
    full = (500, {"code": "internal", "message": "no", "retryable": False})
    manager.on("POST /v1/imports/secrets", stored.create, full, stored.create)
    done = run("secret", "import", "-", stdin=ENV)
    assert done.code == 1
    assert done.out == "line 1: db-password created\n"
    assert "run the same command again for the rest" in done.err
    done = run("secret", "import", "-", stdin=ENV)
    assert done.code == 0
    assert "line 1: db-password unchanged\n" in done.out
    assert "line 2: api-key created\n" in done.out
    assert len(stored.list_writes()) == 3


def test_import_replaces_existing_secrets_only_with_the_rotate_flag(
    run: Run, manager: Canned, context: Context
) -> None:
    """Without `--rotate`, a name that already exists stops the whole import. With it, new secrets
    are created before existing ones are replaced, so that a refused creation leaves the existing
    values unchanged.
    """
    stored = FakeImports(manager, db_password="")
    stored.own[0]["imported"] = True
    done = run("secret", "import", "-", stdin=ENV)
    assert done.code == 1
    assert "line 1: db-password exists already" in done.err
    assert "`strongroom secret import - DB_PASSWORD API_KEY --rotate`" in done.err
    assert "nothing was imported" in done.err
    assert stored.list_writes() == []
    done = run("secret", "import", "-", "--rotate", "--format", "json", stdin=ENV)
    assert json.loads(done.out) == [
        {"where": "line 2", "name": "api-key", "result": "created", "version": 1},
        {"where": "line 1", "name": "db-password", "result": "rotated", "version": 2},
        {"where": "line 3", "name": "none", "result": "empty, left out"},
    ]
    assert stored.list_writes() == [
        "/v1/imports/secrets api-key",
        "/v1/imports/versions db-password",
    ]


def test_import_continues_if_one_secret_name_is_taken_by_another_team(
    run: Run, manager: Canned, context: Context
) -> None:
    stored = FakeImports(manager)
    taken = (409, {"code": "already_exists", "message": "there is one", "retryable": False})
    manager.on("POST /v1/imports/secrets", taken, taken, stored.create)
    done = run("secret", "import", "-", stdin=ENV)
    assert done.code == 1
    assert "line 1: db-password exists already, for another team" in done.err
    assert "name only its KEY and add --prefix" in done.err
    assert "line 2: api-key created" in done.out


def build_secret_list(*namespaces: str) -> bytes:
    items = [
        {"metadata": {"name": "db", "namespace": namespace}, "stringData": {"key": "c4n4ry"}}
        for namespace in namespaces
    ]
    return json.dumps({"kind": "SecretList", "items": items}).encode()


@pytest.mark.parametrize(
    ("content", "words", "reason"),
    [
        (b"DB_KEY=c4n4ry\ndb-key=c4n4ry", (), "line 2: gives db-key a value, as line 1 does"),
        (b'{"data": {"a": "c4n4ry", "a": "2"}}', (), "field 2: gives a a value, as field 1 does"),
        (build_secret_list("", ""), (), "gives db-key a value, as another entry there does"),
        (
            build_secret_list("production", "staging"),
            ("db-key",),
            "namespace staging gives db-key a value, as namespace production does",
        ),
        (b"A" * 65 + b"=c4n4ry", (), "line 1: no secret can have its name"),
        (b"A=" + b"c4n4ry" * 90_000, (), "line 1: the value has more than 511,999 bytes"),
        (b"A=c4n4ry", ("B", "c4n4ry"), "2 of the KEYs to import are not in the file"),
        (b"A=c4n4ry", ("A", "c4n4ry"), "1 of the KEYs to import is not in the file (KEY number 2)"),
        (build_secret_list("one"), ("key",), "of a Kubernetes Secret is written SECRET-KEY"),
        (b"A=$c4n4ry", (), "replaces the $ in line 1"),
        (b"# c4n4ry", (), "the file has no values"),
    ],
)
def test_invalid_import_file_is_refused_before_any_request(
    run: Run, manager: Canned, context: Context, content: bytes, words: tuple[str, ...], reason: str
) -> None:
    done = run("secret", "import", "-", *words, stdin=content)
    assert done.code == 1
    assert reason in done.err
    assert "c4n4ry" not in done.out + done.err
    assert manager.requests == []


def test_import_sends_1000_secrets_in_32_batches(run, manager, context, monkeypatch):
    """The import must also work without scrypt, which is too slow to run for every value."""
    FakeImports(manager)
    monkeypatch.delattr(hashlib, "scrypt")
    content = b"".join(b"K%d=c4n4ry\n" % number for number in range(1_000))
    done = run("secret", "import", "-", "-q", stdin=content)
    assert done.code == 0
    assert done.out.split() == [f"k{number}" for number in range(1_000)]
    assert len(manager.requests) == 1 + 32


@pytest.mark.threat("T-175")
def test_two_imports_of_the_same_values_send_different_request_bodies(run, manager, context):
    """A manager reveals whether a retried request has the same body as the original. If bodies were
    predictable, an attacker could use that to confirm a guessed value.
    """
    for _ in range(2):
        FakeImports(manager)
        run("secret", "import", "-", stdin=ENV)
    first, second = (
        request for request in manager.requests if request.path == "/v1/imports/secrets"
    )
    assert first.json["secrets"] == second.json["secrets"]
    assert first.body != second.body


def test_import_does_not_resend_a_batch_after_an_internal_server_error(run, manager, context):
    """The manager may have stored the batch despite the error."""
    stored = FakeImports(manager)
    failed = (500, {"code": "internal", "message": "no", "retryable": False})
    manager.on("POST /v1/imports/secrets", failed, stored.create)
    done = run("secret", "import", "-", stdin=ENV)
    assert done.code == 1
    assert done.out == ""
    assert [request.path for request in manager.requests].count("/v1/imports/secrets") == 1


@pytest.mark.threat("T-145")
@pytest.mark.parametrize(
    ("exported", "flags", "present", "is_rotated"),
    [
        (None, ("--label=team=blue",), {"team": "red"}, False),
        (None, ("--label=team=blue",), {}, False),
        (None, ("--label=team=blue",), {"team": "blue", "env": "prod"}, True),
        (None, (), {"team": "red"}, True),
        ({"team": "blue"}, (), {"team": "red"}, False),
        ({}, (), {"team": "red"}, False),
        ({"team": "blue"}, ("--label=team=red",), {"team": "red"}, True),
    ],
)
def test_import_does_not_overwrite_a_secret_that_may_belong_to_another_team(
    run, manager, context, exported, flags, present, is_rotated
) -> None:
    stored = FakeImports(manager, db_password="")
    listed = {"name": "db-password", "labels": present, "versions": stored.own}
    manager.on("GET /v1/secrets", (200, {"secrets": [listed]}))
    content = b"DB_PASSWORD=c4n4ry"
    if exported is not None:
        content = b"".join(encode_batches([ExportedSecret("db-password", exported, b"c4n4ry")]))
    done = run("secret", "import", "-", "--rotate", *flags, stdin=content)
    assert stored.list_writes() == ["/v1/imports/versions db-password"] * is_rotated
    assert done.code == 1 - is_rotated
    assert ("may be another team's" in done.err) == (not is_rotated)


@pytest.mark.parametrize(
    ("content", "value"),
    [
        ("A: null", "null"),
        ("A=null", "null"),
        ("A: ~", "~"),
        ("A: &db c4n4ry", "&db c4n4ry"),
        ("A: *c4n4ry", "*c4n4ry"),
        ("A: !unsafe c4n4ry", "!unsafe c4n4ry"),
        ("A=$(openssl rand -hex 32)", "$(openssl rand -hex 32)"),
        ('A="x-$(cat c4n4ry)"', "x-$(cat c4n4ry)"),
        ("A='op://shop/c4n4ry/password'", "op://shop/c4n4ry/password"),
        ("A=c4n4ry #7 lily", "c4n4ry"),
        (r"A=-----BEGIN X-----\nQQ\n-----END X-----", r"-----BEGIN X-----\nQQ\n-----END X-----"),
        ('A: "{{ c4n4ry }}"', "{{ c4n4ry }}"),
        ('{"data": {"A": "x${C4N4RY}"}}', "x${C4N4RY}"),
        ("""{"data": {"A": "'c4n4ry'"}}""", "'c4n4ry'"),
    ],
)
def test_value_that_looks_like_a_placeholder_is_imported_with_a_warning(
    run, manager, context, content, value
):
    FakeImports(manager)
    other = run("secret", "import", "-", "--dry-run", stdin=b"A=op://other")
    done = run("secret", "import", "-", stdin=content.encode())
    assert done.code == 0
    assert b64decode(manager.requests[-1].json["secrets"][0]["value"]) == value.encode()
    assert "A may not be the secret" in done.err
    assert done.err.replace("field 1", "line 1") == other.err
