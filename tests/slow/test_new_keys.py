"""A new key reaches no log, and no unlock key is replaced by one that nobody has."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from strongroom.cluster.backup.keys import UnlockKey
from strongroom.cluster.cli.main import main
from strongroom.cluster.client import credentials
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.host.pasting import reply_to_prompts, with_terminal
from tests.unit.cli.fixtures import admin, authority, context, files, home, manager

__all__ = ["admin", "authority", "context", "files", "home", "manager"]

pytestmark = pytest.mark.usefixtures("context")

STRONGROOM = Path(sys.executable).parent / "strongroom"
ROTATE = f"{STRONGROOM} key unlock rotate first"


def offer_keys(manager, *names):
    """Let the manager list these unlock keys, and accept any new key."""
    keys = [
        {"name": name, "id": name, "created_at": None, "opens": ["m1"], "removed": False}
        for name in names
    ]
    listed = {"unlock_keys": keys, "waiting": [], "self_unlocking": []}
    manager.on("GET /v1/unlock-keys", (200, listed))
    manager.on("POST /v1/unlock-keys/first/rotate", (200, {"name": "first", "id": "new"}))
    manager.on("PUT /v1/unlock-keys/bob", (201, {"name": "bob", "id": "new"}))
    manager.on("GET /v1/recovery-keys", (200, {"recovery_keys": []}))
    manager.on("POST /v1/recovery-keys", (201, {"id": "new"}))


def list_changes(manager):
    return [request.json for request in manager.requests if request.method != "GET"]


def compute_public_part(key):
    return UnlockKey.parse(SecretBytes(key.encode())).for_cluster().to_json()


def run_in_script(command):
    return subprocess.run(
        ["sh", "-c", command], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )


def run_on_terminal(command, **options):
    return reply_to_prompts(["sh", "-c", with_terminal(command)], **options)


@pytest.mark.threat("T-219")
@pytest.mark.control("T-219", without="cluster/client/credentials.py::check_key_output")
def test_key_is_not_printed_into_a_log(manager, tmp_path, monkeypatch):
    def create_key():
        with (tmp_path / "log").open("w") as log, monkeypatch.context() as patch:
            patch.setattr(sys, "stdout", log)
            main(["backup", "key", "create", "--output", "-"])
        return (tmp_path / "log").read_text()

    offer_keys(manager, "first")
    assert create_key() == ""
    monkeypatch.setattr(credentials, "check_key_output", lambda *_: None)
    assert create_key().startswith("SRRECV-")


@pytest.mark.parametrize("place", ["log", "/dev/null"])
@pytest.mark.parametrize(
    "words",
    [
        "init --engine sqlite --unlock-key-file - --context new --admin-socket SOCKET",
        "backup restore all --engine sqlite --recovery-key-file key --new-unlock-key-file -",
        "backup key create --output -",
        "key unlock add bob --output -",
    ],
)
def test_command_that_shows_a_key_refuses_a_redirection_before_any_change(
    manager, admin, tmp_path, words, place
):
    offer_keys(manager, "first", "second")
    done = run_in_script(
        f"{STRONGROOM} {words.replace('SOCKET', admin.endpoint)} >{tmp_path / place}"
    )
    assert done.returncode == 1
    assert "standard output is" in done.stderr
    assert (tmp_path / place).read_text() == ""
    assert list_changes(manager) == list_changes(admin) == []


@pytest.mark.parametrize("others", [(), ("second",)])
def test_unlock_key_is_not_rotated_into_a_pipe(manager, others):
    """Other keys do not make it safe: a script may have lost them in the same pipe before."""
    offer_keys(manager, "first", *others)
    done = run_in_script(f"{ROTATE} --output -")
    assert done.returncode == 1
    assert done.stdout == ""
    assert list_changes(manager) == []


def test_unlock_key_is_not_rotated_into_a_log(manager, tmp_path):
    offer_keys(manager, "first", "second")
    assert run_in_script(f"{ROTATE} --output - >{tmp_path}/log").returncode == 1
    assert (tmp_path / "log").read_text() == ""
    assert list_changes(manager) == []


@pytest.mark.parametrize("flag", ["", "-q", "--format json"])
def test_pipe_gets_the_new_unlock_key_and_nothing_else(manager, flag):
    offer_keys(manager, "first", "second")
    done = run_in_script(f"{STRONGROOM} key unlock add bob --output - {flag}")
    (key,) = done.stdout.splitlines()
    assert list_changes(manager) == [compute_public_part(key)]


def test_last_unlock_key_is_rotated_into_a_named_file(manager, tmp_path):
    offer_keys(manager, "first")
    run_in_script(f"{ROTATE} --output {tmp_path}/key")
    assert list_changes(manager) == [compute_public_part((tmp_path / "key").read_text().strip())]


@pytest.mark.parametrize("others", [(), ("second",)])
@pytest.mark.parametrize("flag", ["", "--output -"])
def test_unlock_key_is_replaced_only_after_a_correct_copy_was_pasted(manager, flag, others):
    mistakes = [lambda key: key[:-1], lambda _: ""]

    def copy(key):
        assert list_changes(manager) == []
        return mistakes.pop()(key) if mistakes else key

    offer_keys(manager, "first", *others)
    screen = run_on_terminal(f"{ROTATE} {flag}", copy=copy)
    assert mistakes == []
    assert list_changes(manager) == [compute_public_part(screen.key)]


def test_last_unlock_key_stays_if_another_key_is_pasted(manager):
    other = UnlockKey(SecretBytes(bytes(32))).text().reveal().decode()
    offer_keys(manager, "first")
    assert run_on_terminal(ROTATE, copy=lambda _: other).code == 1
    assert list_changes(manager) == []


CREATIONS = ["key unlock add bob", "key unlock rotate first", "backup key create"]


def assert_no_key_is_made(manager, capsys, path, words):
    for output in ("-", str(path)):
        assert main([*words.split(), "--output", output]) != 0
    assert capsys.readouterr().out == ""
    assert not path.exists()
    assert list_changes(manager) == []


@pytest.mark.parametrize(
    ("words", "names"),
    [
        ("key unlock add bob", ["first", "bob"]),
        ("key unlock add b/b", ["first"]),
        ("key unlock add bob", [f"key-{number}" for number in range(32)]),
        ("key unlock rotate bob", ["first", "second"]),
        ("backup key create", ["first"]),
    ],
    ids=["taken", "bad-name", "no-room", "absent", "no-room-for-recovery-key"],
)
def test_creation_that_must_fail_emits_no_key(manager, capsys, tmp_path, words, names):
    offer_keys(manager, *names)
    manager.on("GET /v1/recovery-keys", (200, {"recovery_keys": [{"id": "k"}] * 8}))
    assert_no_key_is_made(manager, capsys, tmp_path / "key", words)


@pytest.mark.parametrize("words", CREATIONS)
def test_auditor_gets_no_key(manager, capsys, tmp_path, files, context, words):
    offer_keys(manager, "first", "second")
    files.save(context._replace(role="auditor"))
    assert_no_key_is_made(manager, capsys, tmp_path / "key", words)


@pytest.mark.parametrize("words", CREATIONS)
@pytest.mark.parametrize("is_certain", [True, False])
def test_key_file_is_removed_only_after_a_certain_refusal(manager, tmp_path, words, is_certain):
    offer_keys(manager, "first", "second")
    unknown = (503, {"code": "outcome_unknown", "message": "no reply", "retryable": True})
    refusal = (409, {"code": "conflict", "message": "no", "retryable": False})
    for route in ("PUT /v1/unlock-keys/bob", "POST /v1/unlock-keys/first/rotate"):
        manager.on(route, *([] if is_certain else [unknown]), refusal)
    manager.on("POST /v1/recovery-keys", *([] if is_certain else [unknown]), refusal)
    assert main([*words.split(), "--output", str(tmp_path / "key")]) == 1
    assert (tmp_path / "key").exists() is not is_certain


@pytest.mark.parametrize("words", ["key unlock add bob", "backup key create"])
def test_closed_pipe_is_reported_and_changes_nothing(manager, words):
    offer_keys(manager, "first", "second")
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "w") as pipe:
        command = [STRONGROOM, *words.split(), "--output", "-"]
        done = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, text=True, check=False)
    assert done.returncode == 1
    assert "nothing was changed" in done.stderr
    assert list_changes(manager) == []
