"""Validating and listing the TOML files that configure database hooks."""

from pathlib import Path

import pytest

from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.errors import HookFailed
from tests.harness.servers.database import write_hook_config

FIELDS = {"type": "redis", "address": "localhost", "user": "strongroom", "account": "web"}


def find_problem(directory: Path, **fields: str) -> str:
    hooks = write_hook_config(directory / "hooks", **{**FIELDS, **fields})
    try:
        hooks.check("db")
    except HookFailed as error:
        return error.message
    return ""


@pytest.mark.parametrize(
    "address",
    ["localhost", "127.0.0.1:6380", "::1", "[::1]:6380", "/run/redis/redis.sock"],
)
def test_rotation_hook_needs_no_ca_file_for_a_database_on_the_same_machine(
    tmp_path: Path, address: str
):
    assert find_problem(tmp_path, address=address) == ""


@pytest.mark.threat("T-38")
@pytest.mark.parametrize("address", ["db.example", "192.0.2.1:6379", "localhost.example"])
def test_rotation_hook_requires_tls_for_a_remote_database_unless_explicitly_turned_off(
    tmp_path: Path, address: str
) -> None:
    assert "db.toml lacks ca_file" in find_problem(tmp_path, address=address)
    assert find_problem(tmp_path, address=address, ca_file="") == ""


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"type": "oracle"}, "takes postgresql, postgresql-one-role, mariadb, redis"),
        ({"type": "mysql"}, "MySQL has no built-in hook"),
        ({"account": "x' OR"}, "account of db.toml takes letters"),
        ({"user": "a b"}, "user of db.toml takes letters"),
        ({"address": "db:port"}, "HOST:PORT"),
        ({"address": "db:70000"}, "port above 65535"),
        ({"address": "db host=other"}, "HOST:PORT"),
        ({"ca_file": "a\\u0000"}, "takes a string of one line"),
        ({"pasword_file": "-"}, "did you mean password_file"),
        ({"port": "1"}, "has a field that hooks do not know"),
        ({"ca_file": "db.password"}, "ca_file holds no certificate"),
        ({"ca_file": "missing.crt"}, "ca_file cannot be read"),
        ({"cleartext_check": "yes"}, 'takes "allow" or "refuse"'),
        ({"database": "app"}, "has a field that hooks do not know"),
        ({"key_file": "db.password"}, "needs certificate_file, key_file and ca_file"),
        ({"type": "postgresql-one-role", "user": "web"}, "would lock itself out"),
        ({"password_file": "missing"}, "password_file cannot be read"),
    ],
)
def test_invalid_hook_setting_is_refused_with_reason(
    tmp_path: Path, fields: dict[str, str], message: str
) -> None:
    assert message in find_problem(tmp_path, **fields)


def test_password_file_readable_by_group_is_refused(tmp_path: Path) -> None:
    hooks = write_hook_config(tmp_path / "hooks", **FIELDS)
    (tmp_path / "hooks" / "db.password").chmod(0o640)
    with pytest.raises(HookFailed, match=r"password_file is readable by others.*chmod 0600"):
        hooks.check("db")


def test_rotation_hook_configured_for_one_secret_is_refused_for_any_other_secret(tmp_path: Path):
    hooks = write_hook_config(tmp_path / "hooks", **FIELDS)
    hooks.check("db", "db-password")
    with pytest.raises(HookFailed, match="is for secret 'db-password' only"):
        hooks.check("db", "other")


@pytest.mark.parametrize("content", [b"", b"\n", b"one\ntwo\n"])
def test_empty_or_multiline_password_file_is_refused(tmp_path: Path, content: bytes) -> None:
    hooks = write_hook_config(tmp_path / "hooks", **FIELDS)
    (tmp_path / "hooks" / "db.password").write_bytes(content)
    with pytest.raises(HookFailed, match="the password alone, on one line"):
        hooks.check("db")


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_password_file_in_utf_16_is_refused(tmp_path: Path, encoding: str) -> None:
    hooks = write_hook_config(tmp_path / "hooks", **FIELDS)
    (tmp_path / "hooks" / "db.password").write_bytes("hunter2".encode(encoding))
    with pytest.raises(HookFailed, match="password_file is not UTF-8"):
        hooks.check("db")


def test_password_files_are_not_listed_as_hooks(tmp_path: Path) -> None:
    """A password file listed as a rotation hook would come with the advice to run `chmod 0755`,
    which would let everyone read the password.
    """
    directory = tmp_path / "hooks"
    hooks = write_hook_config(directory, **FIELDS, password_file="login")
    (directory / "login").write_text("x")
    (directory / "login").chmod(0o600)
    (directory / "old.password").write_text("x")
    (directory / "broken.toml").write_text("no TOML")
    (directory / "forgotten").write_text("#!/bin/sh")
    listed = {name: (kind, problem) for name, kind, problem in hooks.listed()}
    assert listed["db"] == ("redis", "")
    assert listed["broken"] == ("", "broken.toml is not TOML; see its line 1")
    assert "chmod 0755" in listed["forgotten"][1]
    assert listed.keys() == {"db", "broken", "forgotten"}


def test_database_rotation_hook_is_refused_if_the_hook_programs_feature_is_absent(tmp_path):
    assert find_problem(tmp_path) == ""
    with pytest.raises(HookFailed):
        Hooks(tmp_path / "hooks").check("db")
