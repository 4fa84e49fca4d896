"""Tests that unusual arguments, files and streams are never misread silently."""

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
def test_empty_name_is_refused_before_any_request(
    run: Run, manager: Canned, context: Context, words: str
) -> None:
    done = run(*words.split(), "")
    assert done.code == 1
    assert done.out == ""
    assert "is a variable not set?" in done.err
    assert manager.requests == []


@pytest.mark.parametrize(
    "words",
    [
        "secret create db --generate password --hook",
        "secret update db --generate password --hook",
        "service create web --health-url",
        "service update web --on-change-signal",
        "service update web --account",
        "token create --role worker --name",
        "sign-on set --ldap ldaps://localhost --base dc=example --person-filter",
    ],
)
def test_empty_value_drops_no_hook_check_or_restriction(run, manager, context, words):
    done = run(*words.split(), "")
    assert done.code == 2
    assert f"{words.split()[-1]}: is empty; is a variable not set?" in done.err
    assert manager.requests == []


def test_http_redirect_makes_the_command_fail(run: Run, manager: Canned, context: Context) -> None:
    manager.on("DELETE /v1/operators/bob", (307, b""))
    done = run("operator", "rm", "bob")
    assert done.code == 1
    assert done.out == ""


@pytest.mark.parametrize(
    "words",
    [("FILE", "--label", "a=b"), ("--label", "a=b", "FILE"), ("--keep", "2", "FILE", "-q")],
)
def test_secret_create_accepts_the_file_before_or_after_flags(
    run: Run, manager: Canned, context: Context, tmp_path: Path, words: tuple[str, ...]
) -> None:
    manager.on("POST /v1/secrets", CREATED)
    (tmp_path / "value").write_bytes(b"from the file")
    given = [str(tmp_path / "value") if word == "FILE" else word for word in words]
    assert run("secret", "create", "db", *given).code == 0
    assert manager.get_only_request().body == b"from the file"
    assert run("secret", "create", "db", *given, "one-more").code == 2


def test_dash_argument_after_flags_reads_from_standard_input(
    run: Run, manager: Canned, context: Context
):
    manager.on("POST /v1/secrets", CREATED)
    assert run("secret", "create", "db", "--label", "a=b", "-", stdin=b"piped").code == 0
    assert manager.get_only_request().body == b"piped"


def test_service_update_warns_if_a_label_or_constraint_to_remove_does_not_exist(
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
    sent = next(request for request in manager.requests if request.method == "PUT").json["spec"]
    assert sent["constraints"] == ["node.name!=n1"]
    assert sent["labels"] == {"env": "prod"}
    assert "has no constraint node.id==x; it has node.labels.zone==a, node.name!=n1" in done.err
    assert "has no label env=test; it has env=prod" in done.err


@pytest.mark.parametrize("flag", ["--on-change-command", "--health-cmd"])
def test_service_create_refuses_a_command_string_with_spaces_and_suggests_a_json_list(
    run: Run, manager: Canned, context: Context, flag: str
) -> None:
    done = run("service", "create", "web", flag, "/usr/sbin/nginx -s reload")
    assert done.code == 1
    assert '\'["/usr/sbin/nginx", "-s", "reload"]\'' in done.err
    assert manager.requests == []


def test_reload_command_can_be_given_as_repeated_flags_or_as_a_json_list(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/services", (201, {"name": "web", "spec_number": 1, "rollout": "r"}))
    for words in (["/bin/a b", "x y"], ["/bin/nginx", "-s"]):
        run("service", "create", "web", "--on-change-command", json.dumps(words), "--detach")
        assert manager.requests.pop().json["on_change"] == {"command": words}
    flags = ["--on-change-command", "/bin/a", "--on-change-command", "x y"]
    run("service", "create", "web", *flags, "--detach")
    assert manager.requests.pop().json["on_change"] == {"command": ["/bin/a", "x y"]}


def test_since_flag_of_audit_command_parses_eight_digits_as_a_date(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/audit", (200, {"entries": [], "up_to": 0}))
    assert run("audit", "query", "--since", "20261218").code == 0
    assert "since=2026-12-18T00" in manager.get_only_request().path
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
def test_command_runs_with_closed_stdin_or_stderr(home: Path, context: Context, closed: str):
    done = run_in_shell(f'exec "$0" -c "$1" context ls -q {closed}')
    assert done.returncode == 0
    assert done.stdout == b"lab\n"


def test_command_with_closed_stdout_fails_before_it_changes_anything(
    home: Path, context: Context, manager: Canned
) -> None:
    done = run_in_shell('exec "$0" -c "$1" secret rm db >&-')
    assert done.returncode == 1
    assert b"standard output is closed" in done.stderr
    assert manager.requests == []


def test_characters_outside_the_output_encoding_are_escaped(
    home: Path, context: Context, manager: Canned
) -> None:
    manager.on(
        "GET /v1/secrets", (200, {"secrets": [{"name": "gr\u00fc\u00df\u6f22", "versions": []}]})
    )
    done = run_in_shell('exec "$0" -c "$1" secret ls -q', PYTHONIOENCODING="iso-8859-1")
    assert done.returncode == 0
    assert done.stdout == b"gr\xfc\xdf\\u6f22\n"


@pytest.mark.parametrize("mode", [0o755, 0o1777])
def test_manager_refuses_to_run_in_a_shared_directory_and_leaves_its_permissions_unchanged(
    tmp_path: Path, mode: int
) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    (shared / "of-others").touch()
    shared.chmod(mode)
    for flags in (f"--data-dir {shared}", f"--data-dir {tmp_path}/data --run-dir {shared}"):
        done = run_in_shell(f'exec "$0" -c "$1" manager run --name m --advertise h {flags}')
        assert done.returncode == 1
        assert f"{shared} must belong".encode() in done.stderr
        assert stat.S_IMODE(shared.stat().st_mode) == mode


def run_in_shell(line: str, **environment: str) -> subprocess.CompletedProcess[bytes]:
    """Run the shell command `line` with /bin/sh, and return the finished process.

    To start `strongroom`, write `"$0" -c "$1"` in the command: `$0` is the Python interpreter, and
    `$1` is Python code that runs the program.
    """
    return subprocess.run(
        ["/bin/sh", "-c", line, sys.executable, COMMAND],
        env={**os.environ, **environment}, capture_output=True, check=False,
    )  # fmt: skip
