"""`make tools` on each supported system, simulated by its os-release and its package manager.

apt is real, and reads a repository in a directory. dnf, zypper, pacman and uname are scripts that
take only the arguments that the real ones document.
"""

import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from strongroom.cluster.engine.etcd_version import accept_version, is_untested
from strongroom.cluster.protocol.errors import Unavailable

ROOT = Path(__file__).parents[3]
BASIC_PROGRAMS = (
    "bash cat chmod chown cp dirname find grep gzip head id ln mkdir mktemp mv rm sed tail tar "
    "uname"
)
OS_RELEASES = {
    "debian": "ID=debian\nVERSION_CODENAME=trixie",
    "ubuntu": "ID=ubuntu\nID_LIKE=debian\nVERSION_CODENAME=noble",
    "mint": 'ID=linuxmint\nID_LIKE="ubuntu debian"\nVERSION_CODENAME=wilma',
    "fedora": 'ID=fedora\nVERSION_CODENAME=""',
    "opensuse": 'ID="opensuse-tumbleweed"\nID_LIKE="opensuse suse"',
    "arch": "ID=arch",
    "unknown": "ID=other",
}
_RPM_PROGRAMS = {
    "rpmkeys": '[ "$1" = --checksig ] && echo "$2: digests ${SIGNED:+signatures }OK"',
    "rpm2archive": '[ "$*" = - ] && cat',
}
PACKAGE_MANAGERS = {
    "fedora": {
        "dnf": '[ "$2 $3 $5 $7" = "download --arch --destdir etcd" ] && cp "$PACKAGE" "$6/e.rpm"',
        **_RPM_PROGRAMS,
    },
    "opensuse": {
        "zypper": '[ "$3 $5 $6" = "--pkg-cache-dir download etcd" ] && mkdir "$4/oss" && '
        'cp "$PACKAGE" "$4/oss/e.rpm"',
        **_RPM_PROGRAMS,
    },
    "arch": {
        "pacman": '[ "$1 $2 $5" = "--sync --print etcd" ] && echo "file://$PACKAGE"',
        "curl": '[ "$5" = --output ] && cp "$PACKAGE" "$6"',
        "pacman-key": '[ "$1" = --verify ] && [ -f "$2" ] && [ -f "$3" ] && [ -n "$SIGNED" ]',
    },
}

pytestmark = pytest.mark.skipif(
    Path("/usr/sbin/etcd").exists(), reason="every simulated system would find /usr/sbin/etcd"
)


def write_program(path, body):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)
    return path


def write_etcd(path, version):
    return write_program(path, f"echo 'etcd Version: {version}'")


class System:
    """A simulated Linux system with only basic programs and an empty project checkout."""

    def __init__(self, place, name):
        self.place, self.name, self.bin = place, name, place / "bin"
        self.bin.mkdir()
        self.link_programs(*BASIC_PROGRAMS.split())
        (place / "os-release").write_text(OS_RELEASES[name])
        self.env = {"PATH": str(self.bin), "OS_RELEASE": str(place / "os-release")}

    def link_programs(self, *names):
        for name in names:
            if (found := shutil.which(name)) is None:
                pytest.skip(f"no {name}")
            (self.bin / name).symlink_to(found)

    def offer_etcd(self, version="3.5.16"):
        """Give the simulated system a package manager whose repository has this version of etcd."""
        content = self.place / "content"
        write_etcd(
            content / ("usr/sbin" if self.name == "opensuse" else "usr/bin") / "etcd", version
        )
        if self.name not in PACKAGE_MANAGERS:
            self._offer_by_apt(content)
            return
        with tarfile.open(self.place / "package", "w:gz") as package:
            package.add(content / "usr", "usr")
        self.env |= {"PACKAGE": str(self.place / "package"), "SIGNED": "yes"}
        for name, body in PACKAGE_MANAGERS[self.name].items():
            write_program(self.bin / name, body)

    def _offer_by_apt(self, content):
        """Create a local apt repository and its sources entry, without running `apt-get update`."""
        self.link_programs("apt-get", "dpkg", "dpkg-deb")
        control = (
            "Package: etcd-server\nVersion: 1\nArchitecture: all\nMaintainer: x\nDescription: x\n"
        )
        (content / "DEBIAN").mkdir(mode=0o755)
        (content / "DEBIAN/control").write_text(control)
        package = self.place / "repository/etcd-server_1_all.deb"
        package.parent.mkdir()
        subprocess.run(["dpkg-deb", "-Zgzip", "-b", content, package], check=True)
        digest = subprocess.check_output(["sha256sum", package], text=True).split()[0]
        (package.parent / "Packages").write_text(
            f"{control}Filename: {package.name}\nSize: {package.stat().st_size}\nSHA256: {digest}\n"
        )
        self.write_sources(f"deb [trusted=yes] copy:{package.parent} ./")

    def write_sources(self, *lines):
        (self.place / "apt").mkdir(exist_ok=True)
        (self.place / "apt/sources.list").write_text("".join(f"{line}\n" for line in lines))
        (self.place / "apt.conf").write_text(
            f'Dir::Etc "{self.place}/apt"; Dir::State "{self.place}/no-lists";'
            'APT::Sandbox::User "root";'
        )
        self.env["APT_CONFIG"] = str(self.place / "apt.conf")

    def run(self, script, *arguments):
        command = [ROOT / "tools" / script, *arguments]
        return subprocess.run(
            command, cwd=self.place, env=self.env, capture_output=True, text=True, check=False
        )

    def make_tools(self):
        """Run `unpack_tools.sh`; return its exit code, its stderr and the selected etcd version."""
        done = self.run("unpack_tools.sh", "--etcd-only")
        chosen = self.run("find_etcd.sh").stdout.strip()
        version = subprocess.check_output([chosen], text=True).split()[-1] if chosen else None
        return done.returncode, done.stderr, version


@pytest.mark.parametrize("name", ["debian", "ubuntu", "mint", "fedora", "opensuse", "arch"])
def test_etcd_package_of_the_linux_distribution_is_unpacked_only_once(tmp_path, name):
    system = System(tmp_path, name)
    system.offer_etcd()
    code, messages, version = system.make_tools()
    assert code == 0, messages
    assert version == "3.5.16", messages
    assert system.make_tools() == (0, "", "3.5.16")


@pytest.mark.parametrize("name", ["debian", "ubuntu", "fedora"])
def test_etcd_on_path_is_preferred_to_any_package(tmp_path, name):
    system = System(tmp_path, name)
    system.offer_etcd()
    write_etcd(system.bin / "etcd", "3.6.5")
    assert system.make_tools() == (0, "", "3.6.5")
    assert not (tmp_path / ".tools").exists()
    write_etcd(tmp_path / ".tools/etcd-earlier/usr/bin/etcd", "3.4.23")
    assert system.make_tools() == (0, "", "3.6.5")


def test_unsupported_etcd_on_path_is_reported_and_skipped(tmp_path):
    system = System(tmp_path, "fedora")
    system.offer_etcd()
    write_etcd(system.bin / "etcd", "3.4.16")
    code, messages, version = system.make_tools()
    assert code == 0
    assert version == "3.5.16"
    assert "managers refuse etcd 3.4.16" in messages


def test_untested_newer_etcd_is_used_until_tested_version_is_available(tmp_path):
    system = System(tmp_path, "arch")
    system.offer_etcd("3.99.2")
    assert "SQLite" not in system.make_tools()[1]
    assert system.make_tools() == (0, "", "3.99.2")
    assert "no tested etcd" in system.run("unpack_tools.sh").stderr
    write_etcd(tmp_path / ".tools/etcd-other/usr/bin/etcd", "3.6.5")
    assert system.make_tools() == (0, "", "3.6.5")


def test_installing_unsupported_etcd_package_is_not_suggested(tmp_path):
    system = System(tmp_path, "ubuntu")
    system.offer_etcd("3.3.25")
    code, messages, version = system.make_tools()
    assert code == 0
    assert version is None
    assert "etcd 3.3.25" in messages
    assert "apt-get" not in messages


@pytest.mark.parametrize("name", PACKAGE_MANAGERS)
def test_package_without_a_valid_signature_is_not_unpacked(tmp_path, name):
    system = System(tmp_path, name)
    system.offer_etcd()
    system.env["SIGNED"] = ""
    assert system.make_tools()[2] is None


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("debian", "sudo apt-get update && sudo apt-get install etcd-server && sudo systemctl"),
        ("ubuntu", "sudo apt-get update && sudo apt-get install etcd-server && sudo systemctl"),
        ("fedora", "sudo dnf install etcd\n"),
        ("opensuse", "sudo zypper install etcd\n"),
        ("arch", "sudo pacman -Syu etcd\n"),
        ("unknown", "this system's package manager"),
    ],
)
def test_missing_etcd_prints_install_command_and_fails_only_in_ci(tmp_path, name, advice):
    system = System(tmp_path, name)
    code, messages, version = system.make_tools()
    assert code == 0
    assert version is None
    assert advice in messages
    assert "SQLite" in messages
    assert not {"mirror", "keyring", "sources.list"} & set(messages.split())
    system.env["CI"] = "true"
    assert system.make_tools()[0] == 1


def test_debian_mirror_is_read_from_apt_sources_ignoring_vendor_repositories(tmp_path):
    system = System(tmp_path, "debian")
    system.link_programs("apt-get", "dpkg")
    vendor = "deb http://vendor.invalid/linux/debian trixie stable"
    system.write_sources(vendor)
    assert system.run("debian_mirror.sh").stdout == ""
    system.write_sources(vendor, "deb http://mirror.invalid/debian trixie main")
    assert system.run("debian_mirror.sh").stdout == "http://mirror.invalid/debian/\n"


@pytest.mark.parametrize(
    "version",
    ["3.3.27", "3.4.21", "3.4.22", "3.5.5", "3.5.6", "3.6.0", "3.7.0", "3.8.0", "3.10.0", "4.5.6"],
)
def test_build_scripts_and_managers_agree_on_which_etcd_versions_are_supported(tmp_path, version):
    try:
        accept_version(tuple(map(int, version.split("."))))
    except Unavailable:
        accepted = False
    else:
        accepted = True
    system, program = System(tmp_path, "unknown"), write_etcd(tmp_path / "etcd", version)
    assert (system.run("find_etcd.sh", "--tested", program).returncode == 0) == accepted
    suits_lab = accepted or is_untested(version)
    assert (system.run("find_etcd.sh", program).returncode == 0) == suits_lab


@pytest.mark.parametrize("target", ["lab", "test", "tools", "test-install"])
@pytest.mark.parametrize(("kernel", "name"), [("Darwin", "macOS"), ("MINGW64_NT-10.0", "Windows")])
def test_make_on_macos_or_windows_suggests_the_docker_command_from_the_readme(
    tmp_path, target, kernel, name
):
    """Strongroom runs only on Linux, so on other systems `make` advises using Docker. Those systems
    may lack GNU tools, so `make` must not fail on a missing tool before it prints that advice.
    """
    programs = tmp_path / "bin"
    write_program(programs / "uname", f"echo {kernel}")
    for program in ("bash", "cat", "dirname", "id", "make"):
        (programs / program).symlink_to(shutil.which(program))
    for entry in ("Makefile", "tests", "tools"):
        (tmp_path / entry).symlink_to(ROOT / entry)
    done = subprocess.run(
        ["make", target],
        cwd=tmp_path, env={"PATH": str(programs)}, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode != 0
    first, command = (line.strip() for line in done.stderr.split("\n\n")[:2])
    assert first.startswith(f"Strongroom runs only on Linux, and this is {name}.")
    assert command.startswith("docker compose run")
    assert command in (ROOT / "README.md").read_text()
