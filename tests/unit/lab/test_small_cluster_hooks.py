"""The Python steps of `small-cluster hook`. `tests/systems` runs them against a real database."""

import io
import json
import os
import runpy
import tomllib
from pathlib import Path

import pytest

SCRIPT = Path(__file__).resolve().parents[3] / "packaging/small-cluster/hook_steps.py"
FIELDS = {
    "type": "postgresql-one-role",
    "address": "shop-db-1",
    "ca_file": "",
    "user": "strongroom",
    "password_file": "db.password",
    "account": "shop",
    "secret": "shop-password",
}
# Lists the hook `newer` as stored, and refuses the hook `bad`.
COMMAND = """#!/bin/sh
case $2:$3 in
ls:*) echo '[{"name": "newer", "stored": {}}]' ;;
*/bad.toml) echo refused >&2 && exit 1 ;;
*) basename "$3" >>"$0.added" ;;
esac
"""


def write_description(directory, name="db", **changes):
    path = directory / f"{name}.toml"
    path.write_text("".join(f'{k} = "{v}"\n' for k, v in (FIELDS | changes).items()))
    return path


@pytest.fixture
def run(capsys, monkeypatch):
    main = runpy.run_path(str(SCRIPT))["main"]

    def run_step(*words, stored=()):
        monkeypatch.setattr("sys.stdin", io.StringIO(json.dumps(stored)))
        main(*map(str, words))
        return capsys.readouterr().out

    return run_step


def test_password_is_generated_only_for_postgresql_and_a_file_that_is_missing(run, tmp_path):
    def generates(**changes):
        return run("check", write_description(tmp_path, **changes)).split()[-1]

    assert generates() == "true"
    assert generates(type="mariadb") == "false"
    assert generates(password_file="-") == "false"
    (tmp_path / "db.password").write_text("mine")
    assert generates() == "false"


def test_sql_for_the_role_has_only_the_hash_of_its_password(run, tmp_path):
    first, statements = run("role", write_description(tmp_path)).split("\n", 1)
    assert "SCRAM-SHA-256" in statements
    assert first.split()[1] not in statements


@pytest.mark.parametrize(
    ("name", "changes", "problem", "has_login", "is_alone"),
    [
        ("db", {}, "", "true", True),
        ("reports", {}, "", "true", False),
        ("reports", {"address": "shop-db-1:5432"}, "", "true", False),
        ("reports", {}, "it waits after a theft", "false", True),
        ("blog", {"address": "blog-db-1"}, "", "false", True),
        ("reports", {"user": "other"}, "", "false", True),
    ],
)
def test_role_keeps_its_password_only_for_another_hook_that_works_with_it(
    run, tmp_path, name, changes, problem, has_login, is_alone
):
    stored = [{"name": name, "problem": problem, "stored": FIELDS | changes}]
    plan = run("role", write_description(tmp_path), stored=stored)
    assert plan.split()[0] == has_login
    assert f"ELSIF {is_alone} THEN" in plan


def test_copied_description_names_the_other_files_where_the_user_has_them(run, tmp_path):
    piped = run("copy", write_description(tmp_path, ca_file="ca.crt"), '/home/zoë/"shop"', "-")
    changes = {"ca_file": '/home/zoë/"shop"/ca.crt', "password_file": "-"}
    assert tomllib.loads(piped) == FIELDS | changes


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"user": "shop"}, "would lock itself out"),
        ({"account": "a'b"}, "takes letters"),
        ({"password_file": "../db.password"}, "a file beside the description"),
        ({"ca_file": "ca.crt"}, "ca.crt: No such file"),
    ],
)
def test_invalid_description_is_refused_before_the_manager_restarts(run, tmp_path, changes, reason):
    with pytest.raises(SystemExit, match=reason):
        run("check", write_description(tmp_path, **changes))


def test_upgrade_erases_a_file_only_when_all_its_hooks_are_stored(run, tmp_path, monkeypatch):
    hooks, command = tmp_path / "hooks", tmp_path / "strongroom"
    hooks.mkdir()
    command.write_text(COMMAND)
    command.chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    files = {"good": "own", "bad": "shared", "sibling": "shared", "newer": "old"}
    for name, file in files.items():
        write_description(hooks, name, password_file=f"{file}.password")
        (hooks / f"{file}.password").write_text("a password")
    with pytest.raises(SystemExit, match=r"bad\.toml: refused"):
        run("move", hooks)
    assert sorted(path.name for path in hooks.iterdir()) == ["bad.toml", "shared.password"]
    assert (tmp_path / "strongroom.added").read_text().split() == ["good.toml", "sibling.toml"]
