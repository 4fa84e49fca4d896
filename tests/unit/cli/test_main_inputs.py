"""What people type and save, as transcripts: nothing is misread without a word."""

import json
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

CREATED = (201, {"id": "x", "name": "db", "version": 1})
COMMAND = "from strongroom.cluster.cli.main import main; raise SystemExit(main())"


@pytest.mark.parametrize(
    "words",
    [
        *("operator rm", "node rm", "node drain", "node update", "secret rm", "secret update"),
        *("secret inspect", "service rm", "config rm", "token rm", "manager rm"),
    ],
)
def test_an_empty_name_asks_no_manager(
    run: Run, manager: Canned, context: Context, words: str
) -> None:
    done = run(*words.split(), "")
    assert done.code == 1
    assert done.out == ""
    assert "is a variable not set?" in done.err
    assert manager.asked == []


def test_a_redirect_is_no_success(run: Run, manager: Canned, context: Context) -> None:
    manager.on("DELETE /v1/operators/bob", (307, b""))
    done = run("operator", "rm", "bob")
    assert done.code == 1
    assert done.out == ""


@pytest.mark.parametrize(
    "words",
    [("FILE", "--label", "a=b"), ("--label", "a=b", "FILE"), ("--keep", "2", "FILE", "-q")],
)
def test_the_file_comes_before_or_after_flags(
    run: Run, manager: Canned, context: Context, tmp_path: Path, words: tuple[str, ...]
) -> None:
    manager.on("POST /v1/secrets", CREATED)
    (tmp_path / "value").write_bytes(b"from the file")
    given = [str(tmp_path / "value") if word == "FILE" else word for word in words]
    assert run("secret", "create", "db", *given).code == 0
    assert manager.only().body == b"from the file"
    assert run("secret", "create", "db", *given, "one-more").code == 2


def test_a_dash_after_flags_is_standard_input(run: Run, manager: Canned, context: Context) -> None:
    manager.on("POST /v1/secrets", CREATED)
    assert run("secret", "create", "db", "--label", "a=b", "-", stdin=b"piped").code == 0
    assert manager.only().body == b"piped"


@pytest.mark.parametrize(
    ("value", "said"),
    [
        (b"s3cret\n", "newline"),
        (b"s3cret\r\n", "newline"),
        (b"\xef\xbb\xbfs3cret", "byte-order mark"),
        (b"s3cret", ""),
        (b"-----BEGIN-----\nx\n-----END-----\n", ""),
    ],
)
def test_a_value_is_stored_as_it_is_and_what_an_editor_added_is_named(
    run: Run, manager: Canned, context: Context, value: bytes, said: str
) -> None:
    manager.on("POST /v1/secrets", CREATED)
    done = run("secret", "create", "db", stdin=value)
    assert done.code == 0
    assert manager.only().body == value
    assert said in done.err
    assert bool(said) == bool(done.err)


def test_output_dash_is_standard_output(
    run: Run, manager: Canned, context: Context, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    manager.on("POST /v1/tokens", (201, {"id": "t", "token": "SRTKN-1-x"}))
    done = run("token", "create", "--role", "worker", "--output", "-")
    assert done.code == 0
    assert done.out == "SRTKN-1-x\n"
    assert not (tmp_path / "-").exists()


def test_a_label_has_one_value(run: Run, context: Context) -> None:
    """Labels are rights: the one that was left out would be missed late."""
    done = run("secret", "create", "db", "-l", "team=red", "-l", "team=blue", "-", stdin=b"x")
    assert done.code == 2
    assert "team has two values" in done.err


def test_labels_that_are_not_there_are_named(run: Run, manager: Canned, context: Context) -> None:
    answer = {"name": "n1", "labels": {"zone": "a"}, "absent_labels": ["zone=b"]}
    manager.on("PATCH /v1/nodes/n1", (200, answer))
    manager.on("PATCH /v1/secrets/n1/labels", (200, answer))
    assert (
        "no label zone=b; it has zone=a" in run("node", "update", "n1", "--label-rm", "zone=b").err
    )
    assert (
        "no label zone=b; it has zone=a" in run("secret", "label", "n1", "--remove", "zone=b").err
    )


def test_removals_from_a_service_match_as_the_spec_is_shown(
    run: Run, manager: Canned, context: Context
) -> None:
    spec = {
        "references": [],
        "constraints": ["node.labels.zone==a", "node.name!=n1"],
        "labels": {"team": "red", "env": "prod"},
        "replicas": 1,
    }
    manager.on("GET /v1/services/web", (200, {"spec": spec, "spec_number": 1}))
    manager.on("PUT /v1/services/web", (200, {"name": "web", "spec_number": 2, "rollout": "r"}))
    flags = ["--constraint-rm", "node.labels.zone == a", "--constraint-rm", "node.id==x"]
    flags += ["--label-rm", "team=red", "--label-rm", "env=test"]
    done = run("service", "update", "web", *flags, "--detach")
    sent = next(asked for asked in manager.asked if asked.method == "PUT").json["spec"]
    assert sent["constraints"] == ["node.name!=n1"]
    assert sent["labels"] == {"env": "prod"}
    assert "has no constraint node.id==x; it has node.labels.zone==a, node.name!=n1" in done.err
    assert "has no label env=test; it has env=prod" in done.err


@pytest.mark.parametrize("flag", ["--on-change-command", "--health-cmd"])
def test_a_command_line_is_not_taken_for_a_program(
    run: Run, manager: Canned, context: Context, flag: str
) -> None:
    done = run("service", "create", "web", flag, "/usr/sbin/nginx -s reload")
    assert done.code == 1
    assert '\'["/usr/sbin/nginx", "-s", "reload"]\'' in done.err
    assert manager.asked == []


def test_programs_and_arguments_come_one_by_one_or_as_a_list(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/services", (201, {"name": "web", "spec_number": 1, "rollout": "r"}))
    for words in (["/bin/a b", "x y"], ["/bin/nginx", "-s"]):
        run("service", "create", "web", "--on-change-command", json.dumps(words), "--detach")
        assert manager.asked.pop().json["on_change"] == {"command": words}
    flags = ["--on-change-command", "/bin/a", "--on-change-command", "x y"]
    run("service", "create", "web", *flags, "--detach")
    assert manager.asked.pop().json["on_change"] == {"command": ["/bin/a", "x y"]}


def test_several_removals_are_one_json_list(run: Run, manager: Canned, context: Context) -> None:
    for name in ("a", "b"):
        manager.on(f"DELETE /v1/secrets/{name}", (200, {"name": name}))
    both = run("secret", "rm", "a", "b", "--format", "json")
    assert json.loads(both.out) == [{"name": "a"}, {"name": "b"}]
    assert json.loads(run("secret", "rm", "a", "--format", "json").out) == {"name": "a"}


def test_a_date_is_not_a_number_of_seconds(run: Run, manager: Canned, context: Context) -> None:
    manager.on("GET /v1/audit", (200, {"entries": [], "up_to": 0}))
    assert run("audit", "query", "--since", "20261218").code == 0
    assert "since=2026-12-18T00" in manager.only().path
    assert run("audit", "query", "--since", "99999999").code == 2


def test_a_damaged_context_can_be_removed(run: Run, home: Path, context: Context) -> None:
    damaged = home / "contexts" / "old.json"
    damaged.touch(mode=0o600)
    listed = run("context", "ls")
    assert listed.code == 0
    assert "lab" in listed.out
    assert str(damaged) in listed.err
    assert run("context", "rm", "old").code == 0
    assert not damaged.exists()


@pytest.mark.parametrize("closed", ["<&-", "2>&-", "<&- 2>&-"])
def test_closed_streams_do_not_stop_a_command(home: Path, context: Context, closed: str) -> None:
    done = in_shell(f'exec "$0" -c "$1" context ls -q {closed}')
    assert done.returncode == 0
    assert done.stdout == b"lab\n"


def test_closed_output_is_refused_before_anything_changes(
    home: Path, context: Context, manager: Canned
) -> None:
    done = in_shell('exec "$0" -c "$1" secret rm db >&-')
    assert done.returncode == 1
    assert b"standard output is closed" in done.stderr
    assert manager.asked == []


def test_a_terminal_in_latin_1_shows_what_it_cannot_write(
    home: Path, context: Context, manager: Canned
) -> None:
    manager.on(
        "GET /v1/secrets", (200, {"secrets": [{"name": "gr\u00fc\u00df\u6f22", "versions": []}]})
    )
    done = in_shell('exec "$0" -c "$1" secret ls -q', PYTHONIOENCODING="iso-8859-1")
    assert done.returncode == 0
    assert done.stdout == b"gr\xfc\xdf\\u6f22\n"


@pytest.mark.parametrize("mode", [0o755, 0o1777])
def test_a_manager_leaves_directories_of_others_alone(tmp_path: Path, mode: int) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    (shared / "of-others").touch()
    shared.chmod(mode)
    for flags in (f"--data-dir {shared}", f"--data-dir {tmp_path}/data --run-dir {shared}"):
        done = in_shell(f'exec "$0" -c "$1" manager run --name m --advertise h {flags}')
        assert done.returncode == 1
        assert f"{shared} must belong".encode() in done.stderr
        assert stat.S_IMODE(shared.stat().st_mode) == mode


def in_shell(line: str, **environment: str) -> subprocess.CompletedProcess[bytes]:
    """Run a command line in which $0 -c $1 is `strongroom`."""
    return subprocess.run(
        ["/bin/sh", "-c", line, sys.executable, COMMAND],
        env={**os.environ, **environment}, capture_output=True, check=False,
    )  # fmt: skip
