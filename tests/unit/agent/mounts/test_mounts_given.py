"""The agent writes to a volume that the operator provides only if it is a private tmpfs."""

import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.agent.mounts.proof import prove
from strongroom.cluster.host.checks import Strength
from strongroom.cluster.protocol.errors import InvalidReference, MountRefused
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.host.mounts import (
    MEMORY_ONLY,
    mount_filesystem,
    reachable_directory,
    run_in_private_mounts,
    unmount_afterwards,
)

GID = 61_002
OWNED = f"{MEMORY_ONLY},mode=2750,gid={GID}"


@pytest.fixture
def root() -> Iterator[Path]:
    with reachable_directory() as parent, unmount_afterwards(parent / "volumes") as directory:
        yield directory


def build_file(target: str, value: bytes, uid: int | None = None, gid: int | None = None) -> File:
    return File(target, SecretBytes(value), uid, gid)


def test_files_in_operator_provided_volume_have_the_agents_uid_and_the_volumes_gid(root: Path):
    mount = ServiceMount.given(mount_filesystem(root / "red", "tmpfs", OWNED), "red")
    mount.publish([build_file("db", b"v1")])
    found = (root / "red" / "db").stat()
    assert found.st_uid == os.geteuid()
    assert found.st_gid == GID
    assert stat.S_IMODE(found.st_mode) == 0o440
    assert mount.proof.strength is Strength.SECURE


def test_operator_provided_volume_stays_mounted_when_its_secrets_are_removed(root: Path) -> None:
    """The agent did not mount the volume, so it removes only the files."""
    path = mount_filesystem(root / "red", "tmpfs", OWNED)
    mount = ServiceMount.given(path, "red")
    mount.publish([build_file("db", b"v1")])
    mount.revoke()
    assert path.is_mount()
    assert list(path.iterdir()) == []


def test_operator_provided_volume_keeps_files_and_manifest_across_agent_restart(root: Path) -> None:
    path = mount_filesystem(root / "red", "tmpfs", OWNED)
    first = ServiceMount.given(path, "red")
    first.publish([build_file("db", b"v1")], b"db=1")
    first.close()
    second = ServiceMount.given(path, "red")
    assert second.held() == ("db",)
    assert second.manifest() == b"db=1"


@pytest.mark.parametrize(("uid", "gid"), [(70, None), (None, 71), (0, GID)])
def test_operator_provided_volume_refuses_files_with_a_custom_uid_or_a_different_gid(
    root: Path, uid: int | None, gid: int | None
):
    mount = ServiceMount.given(mount_filesystem(root / "red", "tmpfs", OWNED), "red")
    with pytest.raises(InvalidReference, match="given volume"):
        mount.publish([build_file("db", b"v1", uid, gid)])
    mount.publish([build_file("db", b"v1", None, GID)])


@pytest.mark.threat("T-20")
@pytest.mark.parametrize(
    ("fs_type", "options", "reason"),
    [
        ("ramfs", "mode=2750", "not a tmpfs"),
        ("tmpfs", "size=1m,noswap,nosuid,nodev,mode=2750", "without noexec"),
        ("tmpfs", "size=1m,noswap,mode=2750", "without nosuid,nodev,noexec"),
        ("tmpfs", f"{MEMORY_ONLY},mode=2770", "mode 2770"),
        ("tmpfs", f"{MEMORY_ONLY},mode=1777", "mode 1777"),
        ("tmpfs", f"{MEMORY_ONLY},mode=2750,uid=70", "owner 70"),
    ],
)
def test_volume_with_unsafe_mount_options_is_refused_with_reason(
    root: Path, fs_type: str, options: str, reason: str
) -> None:
    path = mount_filesystem(root / "red", fs_type, options)
    with pytest.raises(MountRefused, match=reason):
        ServiceMount.given(path, "red")


@pytest.mark.threat("T-20")
def test_directory_on_disk_is_refused_as_a_secrets_volume(root: Path) -> None:
    """If an operator forgot to mount a tmpfs, accepting the plain directory would write every
    secret to disk.
    """
    (root / "red").mkdir()
    with pytest.raises(MountRefused, match="not the root of a mount"):
        ServiceMount.given(root / "red", "red")
    with pytest.raises(MountRefused, match="no such file"):
        ServiceMount.given(root / "missing", "red")


@pytest.mark.threat("T-20")
def test_subdirectory_of_a_tmpfs_is_refused_as_a_secrets_volume(root: Path) -> None:
    """Other programs could share the tmpfs, so the volume must be the root of its own mount."""
    (mount_filesystem(root / "shared", "tmpfs", OWNED) / "red").mkdir()
    with pytest.raises(MountRefused, match="not the root of a mount"):
        ServiceMount.given(root / "shared" / "red", "red")


@pytest.mark.threat("T-20")
def test_symlink_is_refused_as_a_secrets_volume_even_if_its_target_is_valid(root: Path) -> None:
    """Anyone who can change the symlink could redirect the secrets."""
    path = mount_filesystem(root / "blue", "tmpfs", OWNED)
    (root / "red").symlink_to(path)
    with pytest.raises(MountRefused):
        ServiceMount.given(root / "red", "red")


@pytest.mark.threat("T-25")
@pytest.mark.parametrize("entry", ["index.html", "db", "..data", "..1"])
def test_volume_with_files_that_the_agent_did_not_write_is_refused(root: Path, entry: str) -> None:
    """Docker may copy files from a container's image into an empty volume. If the agent accepted
    that volume, a program could mistake those files for its secrets.
    """
    path = mount_filesystem(root / "red", "tmpfs", OWNED)
    (path / entry).write_text("planted")
    with pytest.raises(MountRefused, match="unknown entries"):
        ServiceMount.given(path, "red")


@pytest.mark.threat("T-25")
def test_volume_with_a_symlink_that_the_agent_did_not_create_is_refused(root: Path) -> None:
    """The agent only creates file symlinks of the form `NAME -> ..data/NAME`, so any other comes
    from someone else.
    """
    path = mount_filesystem(root / "red", "tmpfs", OWNED)
    (path / "db").symlink_to("/etc/passwd")
    with pytest.raises(MountRefused, match="unknown entries"):
        ServiceMount.given(path, "red")


SWAP = """
import subprocess, sys
from pathlib import Path
from strongroom.agent.mounts.mounts import ServiceMount
from strongroom.cluster.protocol.errors import MountRefused
subprocess.run(["mount", "--bind", sys.argv[2], "/proc/swaps"], check=True)
try:
    print(ServiceMount.given(Path(sys.argv[1]), "red").proof.strength)
except MountRefused as error:
    print(error)
"""
SWAP_HEADER = "Filename Type Size Used Priority\n"


@pytest.mark.threat("T-21")
@pytest.mark.parametrize(
    ("options", "swaps", "expected"),
    [
        ("noswap,", "/swapfile file 1 0 -2\n", "secure"),
        ("", "", "weak"),
        ("", "/swapfile file 1 0 -2\n", "swapped out to /swapfile"),
    ],
)
def test_swappable_tmpfs_is_refused_if_swap_is_on_and_otherwise_reported_as_weak_protection(
    root: Path, tmp_path: Path, options: str, swaps: str, expected: str
) -> None:
    given = f"{options}size=256k,nosuid,nodev,noexec,mode=2750"
    path = mount_filesystem(root / "red", "tmpfs", given)
    listing = tmp_path / "swaps"
    listing.write_text(SWAP_HEADER + swaps)
    done = run_in_private_mounts(SWAP, str(path), str(listing))
    assert expected in done.stdout.splitlines()[-1], done.stderr


UNPRIVILEGED_AGENT = """
import os, sys
from pathlib import Path
from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.cluster.protocol.secret_bytes import SecretBytes
os.setgroups([])
os.setresgid(10_000, 10_000, 10_000)
os.setresuid(10_000, 10_000, 10_000)
os.umask(0o077)
mount = ServiceMount.given(Path(sys.argv[1]), "red")
mount.publish([File("db", SecretBytes(b"v1"))])
mount.publish([File("db", SecretBytes(b"v2"))])
mount.drop_superseded()
"""


def test_agent_without_linux_capabilities_can_write_secrets_to_a_volume(root: Path) -> None:
    """Secret files must belong to the service's group, but an unprivileged agent outside that group
    cannot chown them. It relies on the setgid bit of the volume's directory, which gives new files
    that group.
    """
    options = f"{MEMORY_ONLY},mode=2750,uid=10000,gid={GID}"
    path = mount_filesystem(root / "red", "tmpfs", options)
    subprocess.run([sys.executable, "-c", UNPRIVILEGED_AGENT, str(path)], check=True)
    found = (path / "db").stat()
    assert found.st_uid == 10_000
    assert found.st_gid == GID
    assert (path / "db").read_bytes() == b"v2"
    assert len(list(path.iterdir())) == 3


def test_tmpfs_without_size_limit_is_reported_as_weak_protection(root: Path) -> None:
    """Without a size limit, one service could use up the node's memory."""
    options = "size=0,noswap,nosuid,nodev,noexec,mode=2750"
    path = mount_filesystem(root / "red", "tmpfs", options)
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        proof = prove(directory, str(path))
    finally:
        os.close(directory)
    assert [check.name for check in proof.checks if check.strength is Strength.WEAK] == ["size"]
    assert subprocess.run(["mountpoint", "-q", path], check=False).returncode == 0
