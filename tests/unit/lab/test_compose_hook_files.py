"""Tests the files that `small-cluster hook` installs to rotate a database's passwords.

`tests/systems` runs that command against a real database.
"""

import os
import runpy
from pathlib import Path

import pytest

from strongroom.cluster.features.hook_programs.manager import read_database_hook
from strongroom.cluster.hook.hooks import Hooks

SCRIPT = Path(__file__).resolve().parents[3] / "packaging/small-cluster/install_hook.py"
FIELDS = {
    "type": "postgresql-one-role",
    "address": "shop-db-1",
    "ca_file": "",
    "user": "strongroom",
    "password_file": "db.password",
    "account": "shop",
    "secret": "shop-password",
}


@pytest.fixture
def hooks(tmp_path):
    (tmp_path / "hooks").mkdir(mode=0o700)
    umask = os.umask(0o022)
    yield tmp_path / "hooks"
    os.umask(umask)


@pytest.fixture
def install(hooks, capsys):
    """A function that installs a database rotation hook, and returns the SQL that the installer
    prints.

    Its keyword arguments override fields in the hook's TOML description.
    """
    main = runpy.run_path(str(SCRIPT))["main"]

    def run(name="db", **changes):
        description = hooks.parent / f"{name}.toml"
        description.write_text("".join(f'{k} = "{v}"\n' for k, v in (FIELDS | changes).items()))
        main("install", str(description), str(hooks))
        return capsys.readouterr().out

    return run


def read_files(directory):
    return {path.name: path.read_text() for path in directory.iterdir()}


def test_installing_a_rotation_hook_generates_a_password_once_and_prints_only_its_hash(
    install, hooks
):
    statements, files = install(), read_files(hooks)
    assert "SCRAM-SHA-256" in statements
    assert files["db.password"] not in statements
    assert Hooks(hooks, 1, read_database_hook).listed() == [("db", FIELDS["type"], "")]
    install()
    assert read_files(hooks) == files


def test_rotation_hook_installer_uses_the_password_file_supplied_by_the_user(install, hooks):
    (hooks.parent / "db.password").write_text("mine")
    assert install() == ""
    assert read_files(hooks)["db.password"] == "mine"


BLOG = {"address": "blog-db-1", "secret": "blog-password"}


@pytest.mark.parametrize("first", [{}, {"type": "mariadb"}])
def test_rotation_hook_cannot_reuse_the_password_file_of_another_compose_project(
    install, hooks, first
):
    if first:
        (hooks.parent / "db.password").write_text("of-the-shop")
    install(**first)
    (hooks.parent / "db.password").unlink(missing_ok=True)
    files = read_files(hooks)
    with pytest.raises(SystemExit, match=r"has another db\.password"):
        install("blog", **BLOG)
    assert read_files(hooks) == files
    install("blog", **BLOG, password_file="blog.password")
    assert read_files(hooks)["blog.password"] != files["db.password"]


def test_new_rotation_hook_does_not_reuse_a_leftover_password_file(install, hooks):
    install()
    left = read_files(hooks)["db.password"]
    install(password_file="shop.password")
    install("blog", **BLOG)
    assert read_files(hooks)["db.password"] != left


def test_rotation_hooks_for_the_same_database_server_share_a_password(install, hooks):
    install()
    password = read_files(hooks)["db.password"]
    install("reports", account="reports", secret="reports-password")
    assert read_files(hooks)["db.password"] == password


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"secret": "wiki-password"}, "secret shop-password has another db.toml"),
        ({"user": "shop"}, "would lock itself out"),
        ({"account": "a'b"}, "takes letters"),
        ({"password_file": "../db.password"}, "a file beside the description"),
        ({"type": "mariadb"}, "db.password: No such file"),
    ],
)
def test_invalid_rotation_hook_definition_leaves_the_installed_hook_unchanged(
    install, hooks, changes, reason
):
    install()
    files = read_files(hooks)
    with pytest.raises(SystemExit, match=reason):
        install(**changes)
    assert read_files(hooks) == files
