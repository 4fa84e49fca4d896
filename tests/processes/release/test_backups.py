"""Backups that the previous release created are verified and restored by today's release."""

import tempfile
from pathlib import Path

import pytest

from tests.harness.clusters.running import empty_cluster
from tests.harness.documentation.printed_commands import run_commands
from tests.harness.release.comparison import find_regressions
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster, ReleaseShell
from tests.processes.release.fixtures import ClusterFactory

pytestmark = pytest.mark.needs_root

CASES = {
    "full, by an unlock key": (
        ["full.backup"], "--unlock-key-file=bob.key", b"in the\nfull backup\n",
    ),
    "incremental, by the recovery key": (
        ["full.backup", "increment.backup"], "--recovery-key-file=recovery.key",
        b"\xff\x00 in the increment",
    ),
}  # fmt: skip


@pytest.mark.parametrize(("files", "key", "value"), CASES.values(), ids=CASES)
def test_backup_of_previous_release_restores_identical_values(
    filled_cluster: ClusterFactory, files: list[str], key: str, value: bytes
) -> None:
    source, _ = filled_cluster(PREVIOUS, PREVIOUS)
    (source_agent,) = source.cluster.agents
    home = source.admin.home
    expected, actual = (
        ReleaseShell(home, release).json("backup", "verify", *files, key)
        for release in (PREVIOUS, NEW)
    )
    assert list(find_regressions(expected, actual)) == []

    with empty_cluster() as cluster:
        admin = ReleaseShell(cluster.base / "admin", NEW)
        for name in (*files, key.partition("=")[2]):
            _copy_private(home / name, admin.home / name)
        by_recovery_key = "recovery" in key
        site = ReleaseCluster(
            cluster, admin, admin.home / ("new.key" if by_recovery_key else "bob.key")
        )
        manager = site.add_manager(NEW)
        printed = admin.ok(
            "backup", "restore", *files, key, "--engine", "sqlite",
            "--admin-socket", str(manager.admin_socket),
            *(["--new-unlock-key-file", "new.key"] if by_recovery_key else []),
        )  # fmt: skip
        agent = site.add_agent(NEW, "after")
        admin.ok(
            "service", "create", "restored", "--constraint", "node.name==after",
            "--secret", "backed-up", "--secret", "hooked", "--secret", "blue-db",
            "--config", "blue-conf",
        )  # fmt: skip
        assert agent.read("restored", "backed-up") == value
        for service, name in (("hooked", "hooked"), ("blue-web", "blue-conf")):
            assert agent.read("restored", name) == source_agent.read(service, name) is not None
        assert admin.json("team", "inspect", "blue")["members"] == {}
        assert admin.json("backup", "key", "ls") == []
        assert len(admin.json("key", "unlock", "ls")["unlock_keys"]) == 1
        run_commands(admin, printed, without=("node admit",))
        members = admin.json("team", "inspect", "blue")["members"]
        assert members.keys() <= {operator["name"] for operator in admin.json("operator", "ls")}
        assert members
        assert admin.json("backup", "key", "ls") == source.admin.json("backup", "key", "ls") != []
        assert admin.json("audit", "verify")["whole"]

        assert admin.json("status")["format"] == NEW.store_format
        manager.stop()
        site.start(manager, NEW)
        admin.ok("secret", "rotate", "backed-up", "-", "--timeout", "60s", stdin=b"and on")
        assert agent.read("restored", "backed-up") == b"and on"


def test_old_backup_can_be_exported_and_restored_with_new_certificate_authorities(
    filled_cluster: ClusterFactory,
) -> None:
    source, _ = filled_cluster(PREVIOUS, PREVIOUS)
    files, key, value = CASES["incremental, by the recovery key"]
    with empty_cluster() as cluster, tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
        admin = ReleaseShell(cluster.base / "admin", NEW)
        for name in (*files, key.partition("=")[2]):
            _copy_private(source.admin.home / name, admin.home / name)
        admin.ok("backup", "export", *files, key, "--output", memory)
        assert Path(memory, "backed-up").read_bytes() == value

        manager = ReleaseCluster(cluster, admin, admin.home / "new.key").add_manager(NEW)
        admin.ok(
            "backup", "restore", *files, key, "--engine", "sqlite", "--new-authorities",
            "--new-unlock-key-file", "new.key", "--admin-socket", str(manager.admin_socket),
        )  # fmt: skip
        marks = {
            secret["name"]: bool(secret["must_rotate"]) for secret in admin.json("secret", "ls")
        }
        assert marks == {path.name: True for path in Path(memory).glob("[!.]*")}
        assert admin.json("audit", "verify")["whole"]
        assert admin.json("status")["format"] == NEW.store_format


def test_secret_restrictions_and_image_signatures_survive_a_restore_across_releases(
    filled_cluster: ClusterFactory,
) -> None:
    source, _ = filled_cluster(PREVIOUS, PREVIOUS)
    # Other tests have changed this cluster since its story's backup.
    source.admin.ok("backup", "create", "present.backup")
    with empty_cluster() as cluster:
        admin = ReleaseShell(cluster.base / "admin", NEW)
        manager = ReleaseCluster(cluster, admin, source.key_file).add_manager(NEW)
        printed = admin.ok(
            "backup", "restore", str(source.admin.home / "present.backup"), "--engine", "sqlite",
            "--unlock-key-file", str(source.key_file), "--admin-socket", str(manager.admin_socket),
        )  # fmt: skip
        kinds = {right["kind"] for right in admin.json("backup", "rights", "ls")}
        assert kinds >= {"team", "recovery-key", "unlock-key", "signing-key", "signatures"}
        run_commands(admin, printed, without=("node admit",))
        for question in (
            "team ls",
            "project ls",
            "image ls",
            "image policies",
            "operator signing-key ls",
        ):
            before, now = (shell.json(*question.split()) for shell in (source.admin, admin))
            assert before
            assert list(find_regressions(before, now)) == []
            assert len(now) == len(before)
        confinement = source.admin.json("secret", "inspect", "confined")["confined_to"]
        assert "node.name==n1" in confinement
        assert admin.json("secret", "inspect", "confined")["confined_to"] == confinement
        reserved = admin.json("node", "inspect", "reserved")["reserved_for"]
        assert reserved == ["team=blue", "team=green"]


def _copy_private(source: Path, target: Path) -> None:
    target.touch(0o600)
    target.write_bytes(source.read_bytes())
