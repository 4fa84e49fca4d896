"""Real directory servers on loopback: Debian's slapd, and Samba as a domain controller.

Both run with their default security settings. Tests change them with OpenLDAP's own tools.
"""

import os
import shutil
import socket
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from strongroom.cluster.protocol.api.directory import DirectoryDraft
from tests.harness.clusters.running import Process, wait_until
from tests.harness.network.netns import own_loopback
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.hook_endpoint import Authority

SUFFIX = "dc=example,dc=org"
PEOPLE, GROUPS = f"ou=people,{SUFFIX}", f"ou=groups,{SUFFIX}"
READER, READER_PASSWORD = f"cn=strongroom,{SUFFIX}", "Reader-canary-5e1c"
ROOT_PASSWORD = "Root-of-the-test-7"
_PATH = f"{os.environ['PATH']}:/usr/sbin"
_SLAPD_CONF = """\
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
include /etc/ldap/schema/nis.schema
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload ppolicy
{tls}
{settings}
database mdb
suffix "{suffix}"
rootdn "cn=admin,{suffix}"
rootpw {password}
directory {data}
dbnosync
overlay ppolicy
{access}
access to attrs=userPassword by anonymous auth
access to * by users read
"""


def make_password(name: str) -> str:
    """Return a test user's password, which has surrounding spaces and a non-ASCII letter."""
    return f" Canary-{name[::-1]}-pässword-9 "


def find_program(name: str) -> str:
    """Return the path of a program; skip the test where it is not installed."""
    path = shutil.which(name, path=_PATH)
    if path is None:
        pytest.skip(f"no {name}: run tools/install_test_packages.sh")
    return path


class LdapServer:
    """An LDAP server with a TLS certificate for 127.0.0.1 from a private CA."""

    preset: str
    root: str
    reader: str
    process: Process

    def __init__(self, directory: Path, ports: tuple[int, int]) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        authority = Authority("directory")
        self.directory, self.ports = directory, ports
        self.certificate, self.key = authority.issue(directory, "server", server=True)
        self.ca_file = authority.write(directory)
        self.start_tls_url = f"ldap://127.0.0.1:{ports[0]}"
        self.url = f"ldaps://127.0.0.1:{ports[1]}"

    def draft(self, **settings: Any) -> DirectoryDraft:
        """Return the API request body that configures this server for sign-on."""
        usual = {
            "urls": [self.url], "preset": self.preset, "base": SUFFIX, "reader": self.reader,
            "reader_password": READER_PASSWORD, "authorities": self.ca_file.read_text(),
        }  # fmt: skip
        return DirectoryDraft(**usual | settings)

    def tool(self, name: str, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run an OpenLDAP client tool, as this server's admin unless `-D` or `-H` is given."""
        account = () if "-D" in words else ("-D", self.root, "-w", ROOT_PASSWORD)
        server = () if "-H" in words else ("-H", self.url)
        return subprocess.run(
            [find_program(name), "-x", *server, *account, *words],
            env={**os.environ, "LDAPTLS_CACERT": str(self.ca_file)},
            input=stdin, capture_output=True, text=True, check=False, timeout=60,
        )  # fmt: skip

    def apply(self, ldif: str) -> None:
        """Add or change entries as the directory's admin."""
        done = self.tool("ldapmodify", "-a", stdin=ldif)
        assert done.returncode == 0, done.stderr

    def change(self, dn: str, how: str, attribute: str, *values: str) -> None:
        """Add, replace or delete values of an attribute."""
        lines = "".join(f"{attribute}: {value}\n" for value in values)
        self.apply(f"dn: {dn}\nchangetype: modify\n{how}: {attribute}\n{lines}")

    def set_password(self, dn: str, password: str) -> None:
        done = self.tool("ldappasswd", "-s", password, dn)
        assert done.returncode == 0, done.stdout + done.stderr

    def accepts(self, dn: str, password: str) -> bool:
        """Return whether `dn` can log in with `password`, using OpenLDAP's own client."""
        return self.tool("ldapmodify", "-D", dn, "-w", password).returncode == 0

    def delete(self, dn: str) -> None:
        self.apply(f"dn: {dn}\nchangetype: delete\n")

    def add_unit(self, name: str) -> str:
        self.apply(f"dn: ou={name},{SUFFIX}\nobjectClass: organizationalUnit\nou: {name}\n")
        return f"ou={name},{SUFFIX}"

    def start(self) -> None:
        self.process.start()
        wait_until(self._listens, "the directory listens")

    def stop(self) -> None:
        if self.process.running:
            self.process.stop()

    def _listens(self) -> bool:
        assert self.process.running, self.process.text()
        for port in self.ports:
            socket.create_connection(("127.0.0.1", port), timeout=5).close()
        return True


class Slapd(LdapServer):
    """OpenLDAP, in which each account may read everything but passwords."""

    preset, root, reader = "openldap", f"cn=admin,{SUFFIX}", READER

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, tuple(find_free_ports(2)))
        (directory / "data").mkdir()
        urls = f"{self.start_tls_url} {self.url}"
        words = [find_program("slapd"), "-f", str(directory / "slapd.conf"), "-h", urls]
        self.process = Process("slapd", [*words, "-d", "stats"], directory / "log", os.environ)

    def restart(self, *, settings: str = "", access: str = "", tls: bool = True) -> None:
        """Restart slapd with extra global settings, and with access rules that take precedence."""
        self.stop()
        files = f"TLSCertificateFile {self.certificate}\nTLSCertificateKeyFile {self.key}"
        text = _SLAPD_CONF.format(
            tls=files if tls else "", settings=settings, access=access, suffix=SUFFIX,
            password=ROOT_PASSWORD, data=self.directory / "data",
        )  # fmt: skip
        (self.directory / "slapd.conf").write_text(text)
        self.start()

    def count_binds(self, dn: str) -> int:
        """Return the number of bind attempts for `dn` in the server's log."""
        return self.process.text().count(f'BIND dn="{dn}" method=')

    def add_person(self, name: str, unit: str = PEOPLE) -> str:
        self.apply(self.describe_person(name, unit))
        return f"uid={name},{unit}"

    @staticmethod
    def describe_person(name: str, unit: str = PEOPLE) -> str:
        return (
            f"dn: uid={name},{unit}\nobjectClass: inetOrgPerson\nuid: {name}\ncn: {name}\n"
            f"sn: {name}\nuserPassword:: {b64encode(make_password(name).encode()).decode()}\n\n"
        )

    def add_group(self, name: str, *members: str, unit: str = GROUPS) -> str:
        """Add a group. The admin is always a member, because `groupOfNames` cannot be empty."""
        lines = "".join(f"member: {member}\n" for member in (self.root, *members))
        self.apply(f"dn: cn={name},{unit}\nobjectClass: groupOfNames\n{lines}")
        return f"cn={name},{unit}"


@contextmanager
def running_slapd(directory: Path) -> Iterator[Slapd]:
    """Run slapd with a read-only service account, and empty units for people and groups."""
    server = Slapd(directory)
    try:
        server.restart()
        server.apply(
            f"dn: {SUFFIX}\nobjectClass: domain\n\n"
            f"dn: {READER}\nobjectClass: applicationProcess\nobjectClass: simpleSecurityObject\n"
            f"userPassword: {READER_PASSWORD}\n\n"
            f"dn: {PEOPLE}\nobjectClass: organizationalUnit\n\n"
            f"dn: {GROUPS}\nobjectClass: organizationalUnit\n"
        )
        yield server
    finally:
        server.stop()


class Samba(LdapServer):
    """A domain controller that serves only LDAP. Its ports are fixed, so it needs a network
    namespace."""

    preset, root, reader = "ad", "Administrator@example.org", "strongroom@example.org"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, (389, 636))
        self.key.chmod(0o600)
        settings = directory / "etc/smb.conf"
        words = [find_program("samba"), "--interactive", "--model=single", "-s", str(settings)]
        self.process = Process("samba", words, directory / "log", os.environ)

    def provision(self) -> None:
        options = {
            "server services": "ldap", "interfaces": "127.0.0.1", "bind interfaces only": "yes",
            "tls keyfile": self.key, "tls certfile": self.certificate, "tls cafile": self.ca_file,
            "pid directory": self.directory, "ncalrpc dir": self.directory / "ncalrpc",
            "log file": self.directory / "samba.log",
        }  # fmt: skip
        (self.directory / "etc").mkdir()
        (self.directory / "etc/smb.conf").touch()  # or the system's file would be read
        words = [
            find_program("samba-tool"), "domain", "provision", f"--targetdir={self.directory}",
            f"--configfile={self.directory}/etc/smb.conf", "--realm=EXAMPLE.ORG",
            "--domain=EXAMPLE", "--server-role=dc", "--dns-backend=NONE", "--host-name=dc1",
            "--host-ip=127.0.0.1", f"--adminpass={ROOT_PASSWORD}",
            *(f"--option={name}={value}" for name, value in options.items()),
        ]  # fmt: skip
        done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=600)
        assert done.returncode == 0, done.stderr

    def add_person(self, name: str, unit: str = PEOPLE, password: str = "") -> str:
        quoted = f'"{password or make_password(name)}"'.encode("utf-16-le")
        dn = f"CN={name.title()}\\, Test,{unit}"
        self.apply(
            f"dn: {dn}\nobjectClass: user\nsAMAccountName: {name}\n"
            f"userPrincipalName: {name}@example.org\nuserAccountControl: 512\n"
            f"unicodePwd:: {b64encode(quoted).decode()}\n"
        )
        return dn

    def hide_contents(self, unit: str) -> None:
        """Forbid ordinary accounts, including Strongroom's, to list an organisational unit."""
        self.samba_tool("dsacl", "set", f"--objectdn={unit}", "--sddl=(D;CI;LC;;;DU)")

    def samba_tool(self, *arguments: str) -> None:
        words = [
            find_program("samba-tool"), *arguments, f"--configfile={self.directory}/etc/smb.conf",
            f"--URL={self.directory}/private/sam.ldb",
        ]  # fmt: skip
        done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=60)
        assert done.returncode == 0, done.stderr

    def add_group(self, name: str, *members: str) -> str:
        lines = "".join(f"member: {member}\n" for member in members)
        self.apply(f"dn: CN={name},{GROUPS}\nobjectClass: group\n{lines}")
        return f"CN={name},{GROUPS}"


@contextmanager
def running_samba(directory: Path) -> Iterator[Samba]:
    """Run a Samba domain controller in a private network, which the calling thread also enters."""
    server = Samba(directory)
    with own_loopback():
        server.provision()
        try:
            server.start()
            for unit in ("people", "groups"):
                server.add_unit(unit)
            server.add_person("strongroom", f"CN=Users,{SUFFIX}", READER_PASSWORD)
            yield server
        finally:
            server.stop()
