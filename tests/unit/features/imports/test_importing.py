"""Tests `secret import` against older managers and failures, and the requests that it sends."""

import hashlib
import json
from typing import Any

import pytest

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.features.backup_export.export_format import ExportedSecret, encode_batches
from tests.harness.components.authority import TRUST_DOMAIN
from tests.unit.cli.canned import Canned, ReceivedRequest
from tests.unit.cli.fixtures import Run

ENV = b"DB_PASSWORD='c4n4ry one'\nAPI_KEY=c4n4ry-two\nNONE=\n"
PROBE = "/v1/imports/comparisons"


class OldManager:
    """Imitates a manager of release 0.2.0, which records the request id of each secret version."""

    def __init__(self, manager: Canned, **secrets: str) -> None:
        self._manager = manager
        self.ids = {name.replace("_", "-"): [request_id] for name, request_id in secrets.items()}
        self.own = [
            {
                "number": 1,
                "state": "primary",
                "created_by": f"spiffe://{TRUST_DOMAIN}/operator/alice",
            }
        ]
        manager.on("GET /v1/secrets", lambda _: (200, {"secrets": self._list_secrets()}))
        manager.on("POST /v1/secrets", self._create)
        for name in ("db-password", "api-key"):
            manager.on(f"GET /v1/secrets/{name}/versions", self._versions)
            manager.on(f"POST /v1/secrets/{name}/versions", self._rotate)

    def list_writes(self) -> list[str]:
        """Return the method and path of each write request, in order."""
        posted = (
            sent for sent in self._manager.requests if sent.path != PROBE and sent.method != "GET"
        )
        return [f"{sent.method} {sent.path}" for sent in posted]

    def _list_secrets(self) -> list[dict[str, Any]]:
        return [{"name": name, "schedule": {"hook": ""}, "versions": self.own} for name in self.ids]

    def _create(self, request: ReceivedRequest) -> tuple[int, Any]:
        name = request.path.partition("name=")[2].partition("&")[0]
        self.ids[name] = [request.headers["strongroom-request-id"]]
        return 201, {"name": name, "version": 1}

    def _rotate(self, request: ReceivedRequest) -> tuple[int, Any]:
        name = request.path.split("/")[3]
        self.ids[name].append(request.headers["strongroom-request-id"])
        return 200, {"name": name, "version": len(self.ids[name]), "rollout": "r1"}

    def _versions(self, request: ReceivedRequest) -> tuple[int, Any]:
        ids = self.ids[request.path.split("/")[3]]
        states = [*["active"] * (len(ids) - 1), "primary"]
        versions = [
            {"state": state, "request_id": request_id}
            for state, request_id in zip(states, ids, strict=True)
        ]
        return 200, {"versions": versions}


def test_import_to_an_older_manager_sends_one_request_per_value(
    run: Run, manager: Canned, context: Context
) -> None:
    stored = OldManager(manager)
    done = run("secret", "import", "-", "--prefix", "app-", "-l", "team=red", stdin=ENV)
    assert done.code == 0
    assert done.err == ""
    assert done.out == (
        "line 1: app-db-password created\nline 2: app-api-key created\nline 3: empty, left out\n"
    )
    assert stored.list_writes() == [
        "POST /v1/secrets?name=app-db-password&label=team%3Dred",
        "POST /v1/secrets?name=app-api-key&label=team%3Dred",
    ]
    values = [
        request.body for request in manager.requests if request.path.startswith("/v1/secrets?name")
    ]
    assert values == [b"c4n4ry one", b"c4n4ry-two"]


def test_an_interrupted_import_is_completed_by_running_it_again(
    run: Run, manager: Canned, context: Context
) -> None:
    stored = OldManager(manager)
    create = stored._create
    full = (500, {"code": "internal", "message": "no", "retryable": False})
    manager.on("POST /v1/secrets", create, full, create)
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
    stored = OldManager(manager, db_password="a" * 26)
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
        "POST /v1/secrets?name=api-key",
        "POST /v1/secrets/db-password/versions",
    ]


def test_import_continues_if_one_secret_name_is_taken_by_another_team(
    run: Run, manager: Canned, context: Context
) -> None:
    stored = OldManager(manager)
    taken = (409, {"code": "already_exists", "message": "there is one", "retryable": False})
    manager.on("POST /v1/secrets", taken, stored._create)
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
        (b"A=c4n4ry", ("A", "c4n4ry"), "not in the file (KEY number 2)"),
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


def stub_batch_import(manager: Canned, *created: Any) -> None:
    """Make the fake manager support batch imports, and reply to them with the responses in
    `created`.
    """
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    manager.on(f"POST {PROBE}", (200, {"same": [], "request_ids": {}}))
    manager.on("POST /v1/imports/secrets", *created)


def confirm_batch(request: ReceivedRequest) -> tuple[int, Any]:
    return 201, {
        "secrets": [{"name": secret["name"], "version": 1} for secret in request.json["secrets"]]
    }


def test_import_sends_1000_secrets_in_32_batches(run, manager, context, monkeypatch):
    """The import must also work without scrypt, which is too slow to run for every value."""
    stub_batch_import(manager, confirm_batch)
    monkeypatch.delattr(hashlib, "scrypt")
    content = b"".join(b"K%d=c4n4ry\n" % number for number in range(1_000))
    done = run("secret", "import", "-", "-q", stdin=content)
    assert done.code == 0
    assert done.out.split() == [f"k{number}" for number in range(1_000)]
    assert len(manager.requests) == 2 + 32


@pytest.mark.threat("T-175")
def test_two_imports_of_the_same_values_send_different_request_bodies(run, manager, context):
    """A manager reveals whether a retried request has the same body as the original. If bodies were
    predictable, an attacker could use that to confirm a guessed value.
    """
    stub_batch_import(manager, confirm_batch)
    for _ in range(2):
        run("secret", "import", "-", stdin=ENV)
    first, second = (
        request for request in manager.requests if request.path == "/v1/imports/secrets"
    )
    assert first.json["secrets"] == second.json["secrets"]
    assert first.body != second.body


def test_import_does_not_resend_a_batch_after_an_internal_server_error(run, manager, context):
    """The manager may have stored the batch despite the error."""
    failed = (500, {"code": "internal", "message": "no", "retryable": False})
    stub_batch_import(manager, failed, confirm_batch)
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
    stored = OldManager(manager, db_password="")
    listed = {"name": "db-password", "labels": present, "versions": stored.own}
    manager.on("GET /v1/secrets", (200, {"secrets": [listed]}))
    content = b"DB_PASSWORD=c4n4ry"
    if exported is not None:
        content = b"".join(encode_batches([ExportedSecret("db-password", exported, b"c4n4ry")]))
    done = run("secret", "import", "-", "--rotate", *flags, stdin=content)
    assert stored.list_writes() == ["POST /v1/secrets/db-password/versions"] * is_rotated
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
    OldManager(manager)
    other = run("secret", "import", "-", "--dry-run", stdin=b"A=op://other")
    done = run("secret", "import", "-", stdin=content.encode())
    assert done.code == 0
    assert manager.requests[-1].body == value.encode()
    assert "A may not be the secret" in done.err
    assert done.err.replace("field 1", "line 1") == other.err
