"""Tests `secret import` against a manager that fails or refuses, and checks its requests."""

import json
from base64 import b64decode, b64encode
from codecs import BOM_UTF8
from typing import Any

import pytest

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.features.backup_export.export_format import ExportedSecret, encode_batches
from strongroom.cluster.protocol.api import imports
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.unit.cli.canned import Canned, ReceivedRequest
from tests.unit.cli.fixtures import Run

ENV = b"DB_PASSWORD='c4n4ry one'\nAPI_KEY=c4n4ry-two\nNONE=\n"
COMPARISONS = "/v1/imports/comparisons"


class FakeImports:
    """Imitates a manager's import routes. The secrets in `existing` have some other value."""

    def __init__(self, manager: Canned, *existing: str) -> None:
        self._manager = manager
        self._values = dict.fromkeys(existing, "")
        manager.on("GET /v1/status", (200, {"format": NEWEST_FORMAT}))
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
        values = {secret["name"]: secret["value"] for secret in request.json["secrets"]}
        self._values |= values
        return {"secrets": [{"name": name, **result} for name in values]}

    def _list_secrets(self) -> list[dict[str, Any]]:
        return [{"name": name, "labels": {}, "used_by": []} for name in self._values]

    def _compare(self, request: ReceivedRequest) -> tuple[int, Any]:
        verdicts = {
            secret["name"]: "same" if self._values[secret["name"]] == secret["value"] else "changed"
            for secret in request.json["secrets"]
        }
        return 200, {"secrets": [{"name": name, "verdict": verdicts[name]} for name in verdicts]}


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


def test_empty_prefix_replaces_no_secret_that_has_no_prefix(run, manager, context):
    fake = FakeImports(manager, "api-key")
    done = run("secret", "import", "-", "--prefix", "", "--rotate", stdin=ENV)
    assert (done.code, fake.list_writes()) == (1, [])
    assert "is a variable not set?" in done.err


@pytest.mark.parametrize("content", [b'A=" "\n', b'A="\\n"\n', b'{"A": "\\n"}'])
def test_blank_entry_replaces_no_value_without_raw(run, manager, context, content):
    fake = FakeImports(manager, "a")
    done = run("secret", "import", "-", "--rotate", stdin=content)
    assert (done.code, fake.list_writes()) == (1, [])
    assert "A is blank" in done.err
    assert run("secret", "import", "-", "--rotate", "--raw", "--detach", stdin=content).code == 0
    assert fake.list_writes() == ["/v1/imports/versions a"]


@pytest.mark.parametrize("content", [b"A=' '\n", b'{"lease_id": "", "data": {"A": " "}}'])
def test_white_space_in_single_quotes_or_from_vault_is_a_value(run, manager, context, content):
    fake = FakeImports(manager)
    assert run("secret", "import", "-", stdin=content).code == 0
    assert fake.list_writes() == ["/v1/imports/secrets a"]


@pytest.mark.parametrize(
    "content",
    [
        b'{"A": "op://c4n4ry/db"}',
        b'{"lease_id": "", "data": {"A": "x${C4N4RY}"}}',
        b'{"apiVersion": "v1", "kind": "Secret", "stringData": {"a": "<path:c4n4ry#key>"}}',
        b"kind: Secret\ndata: {a: %s}" % b64encode(b"vault:c4n4ry/db#key\n"),
    ],
)
def test_placeholder_in_any_format_replaces_no_value_without_raw(run, manager, context, content):
    fake = FakeImports(manager, "a")
    command = ("secret", "import", "-", "--rotate", "--detach")
    done = run(*command, stdin=content)
    assert (done.code, fake.list_writes()) == (1, [])
    assert "c4n4ry" not in done.err.lower()
    assert run(*command, "--raw", stdin=content).code == 0
    assert run(*command, stdin=content).code == 0
    assert fake.list_writes() == ["/v1/imports/versions a"]


@pytest.mark.parametrize("content", [b"null\n", BOM_UTF8 + b"op://c4n4ry/db\r\n"])
def test_placeholder_in_a_directory_is_refused(run, manager, context, tmp_path, content):
    fake = FakeImports(manager)
    (values := tmp_path / "values").mkdir()
    (values / "a").write_bytes(content)
    done = run("secret", "import", str(values))
    assert (done.code, fake.list_writes()) == (1, [])


@pytest.mark.parametrize(
    "content",
    [
        rb"a.b = se\:cret",
        rb"A_B=se\=cret",
        rb"A_B=caf\u00e9",
        rb"A_B=se\\cret",
        b"A_B=first\\\n  C=second",
        rb"a.b=se\tcret",
        b"a.b=tiger # 7",
        b"a_b: se$$cret",
        rb'a_b = "caf\u00e9"',
    ],
)
def test_value_that_may_have_another_format_is_stored_only_if_the_format_is_known(
    run, manager, context, tmp_path, content
):
    fake = FakeImports(manager)
    for name in ("settings.txt", "prod.env"):
        (tmp_path / name).write_bytes(content)
    for source in (["-"], ["-", "--raw"], [str(tmp_path / "settings.txt")]):
        done = run("secret", "import", *source, stdin=content)
        assert (done.code, fake.list_writes()) == (1, [])
        assert "--from env" in done.err
    assert run("secret", "import", str(tmp_path / "prod.env"), "--prefix", "prod-").code == 0
    assert run("secret", "import", "-", "--from", "env", stdin=content).code == 0
    assert run("secret", "import", "-", stdin=content).code == 0  # unchanged


@pytest.mark.parametrize(
    "content",
    [b"a.b = plain", rb"A=se\cret", b"A=se$$cret # note", rb"a.b='se\:cret'", rb'A = "x\ny"'],
)
def test_piped_dotenv_needs_no_flag(run, manager, context, content):
    FakeImports(manager)
    assert run("secret", "import", "-", stdin=content).code == 0


def test_empty_file_is_left_out_only_if_it_has_no_secret(run, manager, context, tmp_path):
    fake = FakeImports(manager, "old")
    (values := tmp_path / "values").mkdir()
    (values / "key").write_text("value")
    (values / "new").touch()
    (values / "old").touch()
    done = run("secret", "import", str(values), "--rotate")
    assert (done.code, fake.list_writes()) == (1, [])
    assert "old: the file is empty" in done.err
    (values / "old").unlink()
    assert run("secret", "import", str(values), "--rotate").code == 0
    assert fake.list_writes() == ["/v1/imports/secrets key"]


def test_import_changes_nothing_while_the_managers_run_an_earlier_release(run, manager, context):
    FakeImports(manager)
    manager.on("GET /v1/status", (200, {"format": NEWEST_FORMAT - 1, "manager": "m1"}))
    manager.on("GET /v1/services", (200, {"services": []}))
    manager.on("POST /v1/services/web/preview", (200, {}))
    done = run("secret", "import", "-", "--service", "web", stdin=ENV)
    assert done.code == 1
    assert "upgrade every manager" in done.err
    posted = {sent.path for sent in manager.requests if sent.method != "GET"}
    assert posted == {"/v1/services/web/preview"}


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
    """Without `--rotate`, an entry with another value stops the whole import. With it, new secrets
    are created before existing ones are replaced, so that a refused creation leaves the existing
    values unchanged.
    """
    stored = FakeImports(manager, "db-password")
    done = run("secret", "import", "-", stdin=ENV)
    assert done.code == 1
    assert "line 1: db-password has another value" in done.err
    assert "`strongroom secret import - --rotate`" in done.err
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


def test_import_names_what_it_has_not_stored_if_a_rotation_is_refused_after_the_comparison(
    run: Run, manager: Canned, context: Context
) -> None:
    FakeImports(manager, "db-password", "api-key")
    refusal = {"code": "conflict", "message": "changed meanwhile", "retryable": False}
    manager.on("POST /v1/imports/versions", (409, refusal))
    done = run("secret", "import", "-", "--rotate", stdin=ENV)
    assert done.code == 1
    assert "stopped at line 1, and did not store db-password, api-key" in done.err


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
        (b"A" * 65 + b"=c4n4ry", (), "line 1: its name is too long"),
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


def test_import_sends_1000_secrets_in_32_batches(run, manager, context):
    FakeImports(manager)
    content = b"".join(b"K%d=c4n4ry\n" % number for number in range(1_000))
    done = run("secret", "import", "-", "-q", stdin=content)
    assert done.code == 0
    assert done.out.split() == [f"k{number}" for number in range(1_000)]
    assert len(manager.requests) == 2 + 32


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
    stored = FakeImports(manager, "db-password")
    listed = {"name": "db-password", "labels": present, "used_by": []}
    manager.on("GET /v1/secrets", (200, {"secrets": [listed]}))
    content = b"DB_PASSWORD=c4n4ry"
    if exported is not None:
        content = b"".join(encode_batches([ExportedSecret("db-password", exported, b"c4n4ry")]))
    done = run("secret", "import", "-", "--rotate", *flags, stdin=content)
    assert stored.list_writes() == ["/v1/imports/versions db-password"] * is_rotated
    assert done.code == 1 - is_rotated
    assert ("may be another team's" in done.err) == (not is_rotated)
