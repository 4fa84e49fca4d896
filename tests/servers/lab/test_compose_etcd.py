"""Tests how fetch_etcd.sh chooses the etcd for the Docker images, from a signed local Debian mirror
or an offline copy.
"""

import hashlib
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.engine.etcd_version import accept_version, may_read_stale, parse_version

SCRIPT = Path(__file__).resolve().parents[3] / "lab" / "compose" / "fetch_etcd.sh"
CONTROL = "Package: etcd-server\nVersion: {}\nArchitecture: all\nMaintainer: x\nDescription: x\n"


def run(*words: object) -> str:
    return subprocess.run(list(map(str, words)), capture_output=True, text=True, check=True).stdout


def write_program(root: Path, version: str) -> None:
    program = root / "usr" / "bin" / "etcd"
    program.parent.mkdir(parents=True)
    program.write_text(f"#!/bin/sh\necho 'etcd Version: {version}'\n")
    program.chmod(0o755)


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Yield a GnuPG home directory with two signing keys, named `archive` and `stranger`. The file
    `keyring.gpg` in it contains only `archive`, so `stranger` is untrusted.
    """
    home = tmp_path_factory.mktemp("gpg")
    gpg = ("gpg", "--homedir", home, "--batch")
    for name in ("archive", "stranger"):
        run(*gpg, "--passphrase", "", "--quick-generate-key", name, "ed25519")
    run(*gpg, "--output", home / "keyring.gpg", "--export", "archive")
    yield home
    run("gpgconf", "--homedir", home, "--kill", "gpg-agent")


class Mirror:
    """A local Debian package mirror for testing fetch_etcd.sh, the script that downloads etcd. The
    script runs with apt configured for Debian 12 (bookworm).
    """

    def __init__(self, place: Path, keys: Path) -> None:
        self.place, self.keys, self.root = place, keys, place / "debian"

    def publish(self, suite: str, version: str, signer: str = "archive") -> Path:
        """Publish an etcd package in a Debian suite, and return the package's path."""
        tree, index = self.place / suite, self.root / "dists" / suite
        write_program(tree, version)
        (tree / "DEBIAN").mkdir(mode=0o755)
        (tree / "DEBIAN" / "control").write_text(CONTROL.format(version))
        architecture = run("dpkg", "--print-architecture").strip()
        packages = index / "main" / f"binary-{architecture}" / "Packages"
        packages.parent.mkdir(parents=True)
        package = self.root / f"etcd-server_{version}_all.deb"
        run("dpkg-deb", "-Znone", "--build", tree, package)
        digest, size = compute_digest_and_size(package)
        place = f"Filename: {package.name}\nSize: {size}\nSHA256: {digest}\n"
        packages.write_text(CONTROL.format(version) + place)
        digest, size = compute_digest_and_size(packages)
        (index / "unsigned").write_text(
            f"Codename: {suite}\nDate: Sat, 01 Jan 2022 00:00:00 UTC\nComponents: main\n"
            f"Architectures: {architecture}\n"
            f"SHA256:\n {digest} {size} {packages.relative_to(index)}\n"
        )
        sign = ("gpg", "--homedir", self.keys, "--batch", "--local-user", signer, "--clearsign")
        run(*sign, "--output", index / "InRelease", index / "unsigned")
        return package

    def add_offline_copy(self, suite: str, version: str) -> None:
        write_program(self.place / "tools" / f"etcd-{suite}", version)

    def fetch(self) -> tuple[str, str]:
        """Run fetch_etcd.sh; return the chosen etcd version (empty on failure) and stderr."""
        keyring, output = self.keys / "keyring.gpg", self.place / "out" / "etcd"
        sources = self.place / "sources.list"
        sources.write_text(f"deb [signed-by={keyring}] copy:{self.root} bookworm main\n")
        (self.place / "apt.conf").write_text(
            f'Dir::Etc::sourcelist "{sources}"; Dir::Etc::sourceparts "/dev/null";\n'
            'APT::Sandbox::User "root";\n'  # apt's own account cannot enter the test's directory
        )
        done = subprocess.run(
            [SCRIPT, output, self.place / "tools", keyring],
            env=os.environ | {"APT_CONFIG": str(self.place / "apt.conf")},
            capture_output=True,
            text=True,
            check=False,
        )
        assert output.exists() == (done.returncode == 0), done.stderr
        return run(output).split()[-1] if output.exists() else "", done.stderr


def compute_digest_and_size(file: Path) -> tuple[str, int]:
    return hashlib.sha256(file.read_bytes()).hexdigest(), file.stat().st_size


@pytest.fixture
def mirror(tmp_path: Path, keys: Path) -> Mirror:
    return Mirror(tmp_path, keys)


@pytest.mark.parametrize(
    ("offered", "carried", "taken"),
    [
        ({"forky": "3.5.30", "trixie": "3.5.16"}, {"bookworm": "3.4.23"}, "3.5.30"),
        ({"forky": "3.6.14", "trixie": "3.5.16"}, {"bookworm": "3.4.23"}, "3.5.16"),
        ({"forky": "3.6.14", "bookworm": "3.4.23"}, {}, "3.4.23"),
        ({"bookworm": "3.6.14"}, {"forky": "3.6.14"}, ""),
        ({}, {"bookworm": "3.4.23"}, "3.4.23"),
        ({}, {"bookworm": "3.4.23", "trixie": "3.5.16"}, "3.5.16"),
    ],
)
def test_newest_etcd_compatible_with_3_4_data_is_chosen(
    mirror: Mirror, offered: dict[str, str], carried: dict[str, str], taken: str
) -> None:
    for suite, version in offered.items():
        mirror.publish(suite, version)
    for suite, version in carried.items():
        mirror.add_offline_copy(suite, version)
    version, messages = mirror.fetch()
    assert version == taken, messages
    if taken:
        assert accept_version(parse_version(taken)) == taken
        assert ("will call this one weak" in messages) == may_read_stale(taken)
    else:
        assert "there is no etcd 3.4 or 3.5 for the images" in messages


def test_etcd_package_not_signed_by_the_debian_archive_key_is_refused(mirror: Mirror) -> None:
    mirror.publish("forky", "3.5.30", signer="stranger")
    changed = mirror.publish("trixie", "3.5.16")
    changed.write_bytes(changed.read_bytes().replace(b"3.5.16", b"3.5.17"))
    mirror.publish("bookworm", "3.4.23")
    version, messages = mirror.fetch()
    assert version == "3.4.23"
    assert messages.count("cannot be downloaded and verified") == 2


def test_fetch_etcd_sh_and_status_command_agree_on_which_etcd_versions_read_stale_data() -> None:
    (patch,) = map(int, re.findall(r"^fresh_patch=(\d+)$", SCRIPT.read_text(), re.MULTILINE))
    assert may_read_stale(f"3.5.{patch - 1}") is True
    assert may_read_stale(f"3.5.{patch}") is False
