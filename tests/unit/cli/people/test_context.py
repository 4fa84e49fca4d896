"""Tests the files that store an operator's cluster address and credentials (contexts): permissions,
selection and damage.
"""

import json
import os
import stat
from pathlib import Path

import pytest

from strongroom.cluster.client.context_files import Context, ContextFiles
from tests.harness.components.authority import ClusterAuthority
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run, build_client_context


def test_context_files_are_accessible_only_to_their_owner(
    run: Run, home: Path, files: ContextFiles, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    manager.revision = f"1.{'a' * 26}.1"
    run("secret", "ls")
    run("context", "use", "lab")
    files.pending_key("other")
    modes = {
        str(path.relative_to(home)): stat.S_IMODE(path.stat().st_mode) for path in home.rglob("*")
    }
    assert modes == {
        "contexts": 0o700,
        "contexts/lab.json": 0o600,
        "current": 0o600,
        "pending": 0o700,
        "pending/other.pem": 0o600,
        "seen": 0o700,
        "seen/lab.json": 0o600,
    }
    assert stat.S_IMODE(home.stat().st_mode) == 0o700


def test_saved_context_loads_unchanged(files: ContextFiles, context: Context) -> None:
    assert files.load("lab") == context


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o660])
def test_context_file_readable_by_other_users_is_refused(
    run: Run, home: Path, manager: Canned, context: Context, mode: int
) -> None:
    (home / "contexts" / "lab.json").chmod(mode)
    done = run("secret", "ls")
    assert done.code == 3
    assert manager.requests == []
    assert "chmod 600" in done.err


def test_command_without_a_context_links_to_the_manual(run: Run, home: Path) -> None:
    done = run("secret", "ls")
    assert done.code == 1
    assert "see docs/how-to/troubleshoot.md#no-context" in done.err


def test_context_is_chosen_by_flag_then_environment_then_saved_default(
    run: Run,
    files: ContextFiles,
    authority: ClusterAuthority,
    manager: Canned,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("one", "two", "three"):
        files.save(build_client_context(authority, (manager.endpoint,), name=name))
    assert "choose one" in run("context", "show").err
    assert run("context", "use", "one").code == 0
    assert "name: one" in run("context", "show").out
    monkeypatch.setenv("STRONGROOM_CONTEXT", "two")
    assert "name: two" in run("context", "show").out
    assert "name: three" in run("--context", "three", "context", "show").out
    listed = run("context", "ls").out
    assert [line.split()[:2] for line in listed.splitlines()[1:]] == [
        ["one", "alice"],
        ["three", "alice"],
        ["*", "two"],
    ]


def test_context_show_and_ls_never_print_the_private_key(
    run: Run, context: Context, home: Path
) -> None:
    secret = context.key_pem.reveal().decode().splitlines()[1]
    assert secret in (home / "contexts" / "lab.json").read_text().replace("\\n", "\n")
    for words in (["show"], ["show", "lab", "--format", "json"], ["ls", "--format", "json"]):
        done = run("context", *words)
        assert done.code == 0
        assert secret not in done.out
    assert secret not in repr(context)


def test_context_rm_leaves_no_file_behind(
    run: Run, files: ContextFiles, home: Path, context: Context
) -> None:
    run("context", "use", "lab")
    assert run("context", "rm", "lab").code == 0
    assert [path for path in home.rglob("*") if path.is_file()] == []
    assert run("context", "rm", "lab").code == 1


@pytest.mark.parametrize("name", ["../x", "a/b", "", ".", "x\n"])
def test_context_use_refuses_names_that_are_unsafe_as_file_names(
    run: Run, home: Path, name: str
) -> None:
    done = run("context", "use", name)
    assert done.code == 1
    assert not home.exists()


@pytest.mark.parametrize("content", ["", "{", "[]", '{"format": 1}', '{"format": 9}'])
def test_damaged_context_file_gives_a_one_line_error(
    run: Run, home: Path, context: Context, content: str
) -> None:
    path = home / "contexts" / "lab.json"
    path.write_text(content)
    done = run("secret", "ls")
    assert done.code == 1
    assert done.err.count("\n") == 1


def test_context_ls_warns_of_damaged_files_and_context_rm_removes_them(
    run: Run, home: Path, context: Context
) -> None:
    directory = home / "contexts"
    whole = json.loads((directory / "lab.json").read_text())
    contents = {
        "empty": b"", "bytes": b"\0\xff", "deep": b"[" * 100_000, "number": b"9" * 5_000,
        "never": json.dumps({**whole, "not_after": float("nan")}).encode(),
        "late": json.dumps({**whole, "not_after": 10**30}).encode(),
        "newer": b'{"format": 9}',
    }  # fmt: skip
    for name, content in contents.items():
        (directory / f"{name}.json").write_bytes(content)
        (directory / f"{name}.json").chmod(0o600)
    (directory / "link.json").symlink_to("nowhere")
    os.mkfifo(directory / "pipe.json", 0o600)
    (directory / "lab (1).json").write_bytes((directory / "lab.json").read_bytes())
    (directory / "folder.json").mkdir()
    (home / "current").write_bytes(b"\xff")
    listed = run("context", "ls", "-q")
    assert listed.code == 0
    assert listed.out == "lab\n"
    assert "lab (1).json is not a valid file name for a context" in listed.err
    for name in (*contents, "link", "pipe"):
        assert f"/{name}.json " in listed.err
        assert name == "newer" or f"`strongroom context rm {name}`" in listed.err
        assert run("context", "rm", name).code == 0
    assert run("context", "ls").err.count("\n") == 1


def test_damaged_revision_cache_does_not_fail_a_command(
    run: Run, home: Path, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    (home / "seen").mkdir()
    (home / "seen" / "lab.json").write_text(json.dumps({"revision": 5}))
    assert run("secret", "ls").code == 0


def test_relative_xdg_config_home_is_ignored(tmp_path: Path) -> None:
    from strongroom.cluster.client.context_files import read_settings

    settings = read_settings({"XDG_CONFIG_HOME": "here", "HOME": str(tmp_path)})
    assert settings.directory == tmp_path / ".config" / "strongroom"


def test_context_keeps_a_user_supplied_address_that_managers_do_not_advertise(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned
) -> None:
    """An operator behind NAT cannot reach the addresses that the managers advertise. If those
    replaced the address that the operator supplied, the next command could not connect.
    """
    files.save(build_client_context(authority, ("127.0.0.1:1",)))
    manager.on("GET /v1/managers", (200, {"managers": [{"api_address": "127.0.0.1:1"}]}))
    assert run("context", "use", "lab", "--manager", manager.endpoint).code == 0
    for _ in range(2):
        assert run("manager", "ls").code == 0
    assert f"endpoints: {manager.endpoint},127.0.0.1:1" in run("context", "show").out


def test_context_use_can_point_the_client_at_a_new_manager_address(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned
) -> None:
    """If a cluster's only manager has moved, the client cannot learn the new address from another
    manager, so the operator must supply it.
    """
    files.save(build_client_context(authority, ("127.0.0.1:1",)))
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    assert run("context", "use", "lab", "--manager", "lost.invalid:port").code != 0
    assert run("context", "use", "lab", "--manager", manager.endpoint).code == 0
    assert f"endpoints: {manager.endpoint}" in run("context", "show").out
    assert run("secret", "ls").code == 0


def test_context_file_is_read_with_a_byte_order_mark_but_not_in_utf_16(
    run: Run, home: Path, context: Context
) -> None:
    file = home / "contexts" / "lab.json"
    text = file.read_text()
    file.write_bytes(text.encode("utf-8-sig"))
    assert run("context", "ls", "-q").out == "lab\n"
    file.write_bytes(text.encode("utf-16"))
    assert "lab.json is not UTF-8" in run("context", "ls", "-q").err
