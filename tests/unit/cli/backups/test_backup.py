"""`strongroom backup`: the files that it writes, and damaged or incomplete backups."""

import json
import shutil
import subprocess
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.backup.reading import digest_of, read_cover
from strongroom.cluster.client.context_files import ContextFiles
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.components.authority import ClusterAuthority
from tests.harness.host.mounts import mount_filesystem, unmount_afterwards
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run, build_client_context

VECTORS = Path(__file__).parents[3] / "vectors"
CONTENT = (VECTORS / "backup_v1.bin").read_bytes()
WHOLE, INCREMENT = VECTORS / "backup_v2_whole.bin", VECTORS / "backup_v2.bin"
KNOWN = json.loads((VECTORS / "backup_v1.json").read_text())


@pytest.fixture(autouse=True)
def current_context(files: ContextFiles, authority: ClusterAuthority, manager: Canned) -> None:
    files.save(build_client_context(authority, (manager.endpoint,)))
    files.use("lab")


def test_backup_create_writes_a_private_file_and_never_overwrites_it(
    run: Run, manager: Canned, tmp_path: Path
) -> None:
    manager.on("GET /v1/backup", (200, CONTENT))
    path = tmp_path / "today"
    done = run("backup", "create", str(path))
    assert done.code == 0
    assert done.err == ""
    assert done.out == f"{path}: backup of 2025-01-01T00:00:01Z, 44 records, 15 audit records\n"
    assert path.read_bytes() == CONTENT
    assert path.stat().st_mode & 0o777 == 0o600
    again = run("backup", "create", str(path))
    assert again.code == 1
    assert "exists already" in again.err
    assert len(manager.requests) == 1


def test_backup_create_in_a_directory_names_the_file_after_the_time(
    run: Run, manager: Canned, tmp_path: Path
) -> None:
    manager.on("GET /v1/backup", (200, CONTENT))
    directory = tmp_path / "backups"
    missing = run("backup", "create", f"{directory}/")
    assert missing.code == 1
    assert "there is no directory" in missing.err
    directory.mkdir()
    assert run("backup", "create", "-q", str(directory)).code == 0
    (path,) = directory.iterdir()
    assert path.name.startswith("strongroom-2")
    assert path.name.endswith("Z.backup")


def test_incremental_backup_request_identifies_its_base_backup_by_revision_and_digest(
    run: Run, manager: Canned, tmp_path: Path
) -> None:
    manager.on("GET /v1/backup", (200, INCREMENT.read_bytes()))
    done = run("backup", "create", "--since", str(WHOLE), str(tmp_path / "b"))
    assert done.code == 0
    assert done.err == ""
    assert "increment of 2025-01-01T00:00:03Z, 5 of 46 records, 3 new audit records" in done.out
    query = parse_qs(urlsplit(manager.get_only_request().path).query)
    base = {"since": [read_cover(WHOLE).head.revision], "base": [digest_of(WHOLE)]}
    assert query == {**base, "exported": ["0"]}
    (tmp_path / "damaged").write_bytes(WHOLE.read_bytes()[:-9])
    refused = run("backup", "create", "--since", str(tmp_path / "damaged"), str(tmp_path / "c"))
    assert "cut off" in refused.err
    assert not (tmp_path / "c").exists()


def test_backup_ls_and_verify_detect_whether_an_incremental_backup_has_its_base_backup(
    run: Run, tmp_path: Path
):
    for path in (WHOLE, INCREMENT):
        shutil.copy(path, tmp_path)
    rows = json.loads(run("backup", "ls", str(tmp_path), "--format", "json").out)
    listed = {row["file"]: row for row in rows}
    assert listed[INCREMENT.name]["continues"] == WHOLE.name
    assert listed[WHOLE.name]["continues"] is None
    (tmp_path / WHOLE.name).unlink()
    assert "continues is not here" in run("backup", "ls", str(tmp_path)).out
    assert run("backup", "verify", str(WHOLE), str(INCREMENT)).code == 0
    assert "missing before it" in run("backup", "verify", str(INCREMENT)).err


@pytest.mark.parametrize("content", [CONTENT[:-1], CONTENT[:9000], b"{}"])
def test_incomplete_backup_leaves_no_file(
    run: Run, manager: Canned, tmp_path: Path, content: bytes
) -> None:
    manager.on("GET /v1/backup", (200, content))
    directory = tmp_path / "backups"
    directory.mkdir()
    done = run("backup", "create", str(directory))
    assert done.code == 5
    assert "was not received completely" in done.err
    assert list(directory.iterdir()) == []


def test_refused_backup_leaves_no_file(run: Run, manager: Canned, tmp_path: Path) -> None:
    refusal = {"code": "permission_denied", "message": "no", "retryable": False}
    manager.on("GET /v1/backup", (403, {"error": refusal}))
    assert run("backup", "create", str(tmp_path / "b")).code == 3
    assert not (tmp_path / "b").exists()
    assert not (tmp_path / "b.part").exists()


def test_backup_verify_shows_what_a_backup_contains_and_which_keys_can_decrypt_it(
    run: Run, tmp_path: Path
) -> None:
    key = tmp_path / "key"
    key.write_text(KNOWN["unlock_key"])
    file = str(VECTORS / "backup_v1.bin")
    shown = json.loads(
        run("backup", "verify", file, "--unlock-key-file", str(key), "--format", "json").out
    )
    assert shown["as_of"] == "2025-01-01T00:00:01Z"
    assert shown["contains"]["secret"] == 2
    assert [node["name"] for node in shown["nodes"]] == ["n1"]
    assert {operator["name"] for operator in shown["operators"]} == {"ada", "eve"}
    assert shown["opened_by"][1].startswith("recovery key ")
    without = run("backup", "verify", file)
    assert without.code == 0
    assert "records were not decrypted" in without.err
    refused = run("backup", "verify", file, "--recovery-key-file", str(key))
    assert "not a recovery key" in refused.err


def test_backup_verify_refuses_damaged_files_and_unknown_formats(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "f"
    for content, message in (
        (b"anything else", "not a backup"),
        (b"SRBKUP\0\3later", "format 3, which this release cannot read"),
        (CONTENT[:-40], "cut off"),
        (CONTENT[:-40] + bytes(40), "was changed"),
    ):
        file.write_bytes(content)
        refused = run("backup", "verify", str(file))
        assert refused.code == 1
        assert message in refused.err


def test_backup_ls_skips_files_that_are_not_backups(run: Run, tmp_path: Path) -> None:
    (tmp_path / "a.backup").write_bytes(CONTENT)
    (tmp_path / "b.backup").write_bytes(b"SRBKUP\0\3later")
    (tmp_path / "c.txt").write_text("no backup")
    listed = run("backup", "ls", str(tmp_path)).out.splitlines()
    assert len(listed) == 3
    assert "44" in listed[1]
    assert "format 3" in listed[2]


def test_backup_key_create_saves_the_recovery_key_and_does_not_send_it(
    run: Run, manager: Canned, tmp_path: Path
) -> None:
    manager.on("GET /v1/recovery-keys", (200, {"recovery_keys": []}))
    manager.on("POST /v1/recovery-keys", (201, {"id": "abc"}))
    path = tmp_path / "key"
    assert run("backup", "key", "create").code == 1
    assert manager.requests == []
    done = run("backup", "key", "create", "--output", str(path))
    assert done.code == 0
    assert "recovery key abc" in done.out
    text = SecretBytes(path.read_bytes())
    assert "run `strongroom backup create DIRECTORY`" in done.err
    assert manager.requests[1].json == RecoveryKey.parse(text).for_cluster().to_json()
    assert path.read_text().strip() not in done.out + done.err
    assert run("backup", "key", "create", "--output", "-").out.startswith("SRRECV-1-")
    assert run("backup", "key", "create", "--output", f"{path}2", "-q").out == "abc\n"
    shown = run("backup", "key", "create", "--output", f"{path}3", "--format", "json").out
    assert json.loads(shown) == {"id": "abc"}


def test_writing_a_recovery_key_into_a_git_checkout_warns(
    run: Run, manager: Canned, tmp_path: Path
) -> None:
    manager.on("GET /v1/recovery-keys", (200, {"recovery_keys": []}))
    manager.on("POST /v1/recovery-keys", (201, {"id": "abc"}))
    for directory in ("checkout/.git", "checkout/keys"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "link").symlink_to("checkout/keys")
    inside = run("backup", "key", "create", "--output", str(tmp_path / "link/key"))
    assert inside.code == 0
    assert f"in the git checkout {tmp_path}/checkout;" in inside.err
    assert "checkout;" not in run("backup", "key", "create", "--output", str(tmp_path / "key")).err


def test_removing_a_recovery_key_says_which_manager_makes_the_next_scheduled_backup(
    run: Run, manager: Canned
) -> None:
    manager.on("DELETE /v1/recovery-keys/abc", (200, {"id": "abc"}))
    managers = [
        {"name": "m1", "state": "ready", "backup": {"error": ""}},
        {"name": "m2", "state": "ready", "backup": {"error": "the disk is full"}},
        {"name": "m3", "state": "down or locked", "backup": {"error": ""}},
    ]
    manager.on("GET /v1/managers", (200, {"managers": managers}))
    assert "the schedule of m1 creates it" in run("backup", "key", "rm", "abc").err


def test_backup_create_on_a_full_disk_reports_the_space_needed(
    run: Run, manager: Canned, tmp_path: Path
) -> None:
    manager.on("GET /v1/backup", (200, CONTENT))
    with unmount_afterwards(tmp_path / "mounts") as mounts:
        disk = mount_filesystem(mounts / "small", "tmpfs", "size=64k")
        (disk / "other").write_bytes(bytes(60_000))
        refused = run("backup", "create", str(disk / "today"))
        assert refused.code == 1
        assert f"the backup needs 1 MiB of disk space in {disk}, and 0 MiB are free" in refused.err
        (disk / "other").unlink()
        assert list(disk.iterdir()) == []
        assert run("backup", "create", str(disk / "today")).code == 0
        assert (disk / "today").read_bytes() == CONTENT


def test_creating_an_incremental_backup_warns_if_an_earlier_backup_is_missing(
    run: Run, manager: Canned, tmp_path: Path
) -> None:
    manager.on("GET /v1/backup", (200, INCREMENT.read_bytes()))
    orphan = shutil.copy(INCREMENT, tmp_path)
    done = run("backup", "create", "--since", orphan, str(tmp_path / "next"))
    assert "the new increment cannot be restored: create a full backup" in done.err


@pytest.mark.needs_root
def test_incremental_backup_warns_if_the_scheduler_might_delete_its_base_backup(
    run: Run, manager: Canned, tmp_path: Path
) -> None:
    """An incremental backup is useless without its base backup. The scheduler deletes its old
    backups unless it finds an incremental backup in the same directory that needs them, so saving
    one elsewhere is risky.

    An incremental backup that is saved next to its base causes no warning, and gets the same file
    owner.
    """
    manager.on("GET /v1/backup", (200, INCREMENT.read_bytes()))
    base = shutil.copy(WHOLE, tmp_path / "strongroom-m1-2025-01-01T00-00-00Z.backup")
    shutil.chown(base, 20_001)
    assert run("backup", "create", "--since", str(base), str(tmp_path / "beside")).err == ""
    assert (tmp_path / "beside").stat().st_uid == 20_001
    (tmp_path / "elsewhere").mkdir()
    done = run("backup", "create", "--since", str(base), str(tmp_path / "elsewhere"))
    assert f"the schedule deletes {base.name} unless" in done.err


def test_backup_verify_reports_a_damaged_backup_as_damaged(run: Run, tmp_path: Path) -> None:
    key, damaged = tmp_path / "key", tmp_path / "damaged"
    key.write_text(KNOWN["unlock_key"])
    damaged.write_bytes(CONTENT.replace(b'"records":44', b'"records":45'))
    assert "was changed" in run("backup", "verify", str(damaged), "--unlock-key-file", str(key)).err
    damaged.write_bytes(WHOLE.read_bytes()[:-9])
    refused = run("backup", "verify", str(damaged), str(INCREMENT))
    assert "damaged: the backup is cut off" in refused.err


@pytest.mark.parametrize("name", ["-", "/dev/stdin"])
def test_backup_is_verified_from_standard_input(run: Run, tmp_path: Path, name: str) -> None:
    key = tmp_path / "key"
    key.write_text(KNOWN["unlock_key"])
    words = ("backup", "verify", name, "--unlock-key-file", str(key), "--format", "json")
    assert json.loads(run(*words, stdin=CONTENT).out)["contains"]["secret"] == 2
    assert "cut off" in run(*words, stdin=CONTENT[:-9]).err
    for other in (b"", b"A=1\n"):
        assert "standard input is not a backup" in run(*words, stdin=other).err
    both = run("backup", "verify", name, "--unlock-key-file", "-", stdin=CONTENT)
    assert both.code == 1
    assert "only one backup or key" in both.err


def test_incremental_backup_can_be_verified_from_a_named_pipe(run: Run) -> None:
    """An operator may supply a backup through the shell's process substitution, `<(...)`. The path
    is then a pipe, so `backup verify` must not rely on seeking in it or reading it twice.
    """
    with subprocess.Popen(["cat", INCREMENT], stdout=subprocess.PIPE) as source:
        pipe = f"/dev/fd/{source.stdout.fileno()}"
        done = run("backup", "verify", str(WHOLE), pipe, "--format", "json")
    assert json.loads(done.out)["as_of"] == "2025-01-01T00:00:03Z"
