"""A private instance of Debian's 389 Directory Server on loopback, made with its own tools.

It has the entries and access rules of `dscreate`.
"""

import configparser
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.clusters.running import Process
from tests.harness.network.netns import own_loopback
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.directory import (
    GROUPS,
    PEOPLE,
    READER_PASSWORD,
    ROOT_PASSWORD,
    SUFFIX,
    LdapServer,
    find_program,
    make_password,
)

_INSTANCE = f"test{os.getpid()}"  # it names a semaphore of the whole machine
_DEFAULTS = "share/dirsrv/inf/defaults.inf"
_RIGHTS_PAGE = Path(__file__).parents[3] / "docs/design/directory-accounts.md"
_SETUP_FILE = """\
[general]
full_machine_name = localhost
start = False
selinux = False
[slapd]
instance_name = {instance}
root_password = {password}
port = {ports[0]}
secure_port = {ports[1]}
self_sign_cert = False
[backend-userroot]
suffix = {suffix}
sample_entries = yes
"""


class Ds389(LdapServer):
    """A 389 Directory Server whose files are all in one directory. Needs root."""

    preset, root, reader = "openldap", "cn=Directory Manager", f"cn=strongroom,ou=services,{SUFFIX}"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, tuple(find_free_ports(2)))
        self._settings = directory / f"etc/dirsrv/slapd-{_INSTANCE}"
        self._env = {"PATH": "/usr/sbin:/usr/bin", "PREFIX": str(directory), "HOME": str(directory)}
        self._next_number = 2000
        words = [find_program("ns-slapd"), "-D", str(self._settings), "-d", "0"]
        words += ["-i", f"{directory}/run/dirsrv/slapd-{_INSTANCE}.pid"]
        self.process = Process("ns-slapd", words, directory / "log", self._env)

    def create(self) -> None:
        self._write_prefix()
        setup_file = self.directory / "answers.inf"
        setup_file.write_text(
            _SETUP_FILE.format(
                instance=_INSTANCE, password=ROOT_PASSWORD, ports=self.ports, suffix=SUFFIX
            )
        )
        with own_loopback():  # dscreate runs the server on every interface
            self._run("dscreate", "from-file", str(setup_file))
        files = (str(self.certificate), str(self.key))
        self._run("dsctl", _INSTANCE, "tls", "import-server-key-cert", *files)
        settings = self._settings / "dse.ldif"
        listeners = (
            "dn: cn=config\nnsslapd-security: on\nnsslapd-listenhost: 127.0.0.1\n"
            "nsslapd-securelistenhost: 127.0.0.1\n"
        )
        settings.write_text(settings.read_text().replace("dn: cn=config\n", listeners))

    def _write_prefix(self) -> None:
        """Write a `defaults.inf` that points the server's tools at the test's directory."""
        defaults = configparser.ConfigParser()
        defaults.read(f"/usr/{_DEFAULTS}")
        paths = defaults["slapd"]
        for name, value in paths.items():
            if Path(value).parts[1:2] in {("etc",), ("var",), ("run",), ("dev",), ("tmp",)}:
                paths[name] = f"{self.directory}{value}"
        paths.update(with_systemd="0", user="root", group="root", ldapi=f"{self.directory}/s")
        for name in ("config", "schema"):
            shutil.copytree(f"/etc/dirsrv/{name}", self.directory / "etc/dirsrv" / name)
        for name in (Path(_DEFAULTS).parent, "tmp"):
            (self.directory / name).mkdir(parents=True)
        with (self.directory / _DEFAULTS).open("w") as file:
            defaults.write(file)

    def _run(self, name: str, *words: str) -> str:
        done = subprocess.run(
            [find_program(name), *words], env=self._env, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, check=False, timeout=300,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def dsidm(self, *words: str) -> str:
        return self._run("dsidm", "-b", SUFFIX, _INSTANCE, *words)

    def dsconf(self, *words: str) -> str:
        return self._run("dsconf", _INSTANCE, *words)

    def add_person(self, name: str, gid: int | None = None) -> str:
        """Add a user, whose object class is `nsPerson` instead of `person`; return the DN."""
        self._next_number += 1
        self.dsidm(
            "user", "create", f"--uid={name}", f"--cn={name}", f"--displayName={name}",
            f"--uidNumber={self._next_number}", f"--gidNumber={gid or self._next_number}",
            f"--homeDirectory=/home/{name}",
        )  # fmt: skip
        self.set_password(f"uid={name},{PEOPLE}", make_password(name))
        return f"uid={name},{PEOPLE}"

    def add_group(self, name: str, *members: str) -> str:
        self.dsidm("group", "create", f"--cn={name}")
        for member in members:
            self.dsidm("group", "add_member", name, member)
        return f"cn={name},{GROUPS}"


@contextmanager
def running_389(directory: Path) -> Iterator[Ds389]:
    """Run a 389 Directory Server whose service account has the rights that the docs require."""
    server = Ds389(directory)
    server.create()
    try:
        server.start()
        server.dsidm("service", "create", "--cn=strongroom", "--description=reader")
        server.set_password(server.reader, READER_PASSWORD)
        server.apply(_RIGHTS_PAGE.read_text().partition("```ldif\n")[2].partition("```")[0])
        yield server
    finally:
        server.stop()
