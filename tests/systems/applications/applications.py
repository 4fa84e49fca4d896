"""Configures and runs WordPress, Gitea, Prosody and Redmine from their unmodified packages.

Each has a service and a database account. `tools/setup_applications.sh` gets the packages.
"""

import base64
import os
import secrets
import socket
import ssl
import subprocess
from pathlib import Path

from tests.harness.clients.visitors import OK, check_page, fetch
from tests.harness.clusters.running import SCRIPTS, Process
from tests.harness.documentation.pages import read_section
from tests.harness.network.ports import find_free_ports

ROOT = Path(__file__).parents[3]
PACKAGES, GITEA = ROOT / ".tools/applications.tar", ROOT / ".tools/gitea"
FILE = "/run/secrets/DB_PASSWORD"
NEEDS = {
    # What the manual's table says: the flags of `exec`, and the secret's overlap.
    "nothing": ((), "10s"),
    "a restart": (("--restart-on-change",), None),
}
_AS_IF_INSTALLED = """
for top in usr etc; do mount -t overlay -o "lowerdir=$1/$top:/$top" overlay "/$top"; done
for top in lib log cache; do mount --bind "$1/var/$top" "/var/$top"; done
mount --bind "$2" /mnt
shift 2
exec env -C "$@"
"""


def unpack_packages(root):
    """Unpack the Debian packages of the tested applications into the directory `root`.

    /etc/passwd, /etc/group and /etc/ld.so.cache are left out, so that the applications still see
    the host's user accounts and libraries.
    """
    hidden = [f"--exclude=./etc/{name}" for name in ("passwd", "group", "ld.so.cache")]
    subprocess.run(
        ["tar", "-xf", PACKAGES, "-C", root, *hidden, "./usr", "./etc", "./var"], check=True
    )


def read_needs(title):
    rows = read_section(ROOT / "docs/how-to", "rotate#what-your-program-needs").splitlines()
    (row,) = [row for row in rows if row.startswith(f"| {title} |")]
    return NEEDS[row.split("|")[-2].strip()]


class Application:
    """An application that runs under `strongroom-agent exec`, in its own mount namespace."""

    command = ()
    flags = ()
    """Extra flags for `strongroom-agent exec`."""
    directory = "/"
    health_path = ""
    """The health check's URL path, which makes a rotation wait for a program that starts slowly."""

    def __init__(self, account, uid, root, agent, shell):
        self.account, self.uid, self.root, self.agent, self.shell = account, uid, root, agent, shell
        self.name = account.program
        self.restart_flags, self.overlap = read_needs(type(self).__name__)
        (self.port,) = find_free_ports(1)
        self.program = None

    def create_service(self):
        flags = [f"--secret=source={self.account.name},target=DB_PASSWORD", *self.configure()]
        if self.health_path:
            flags += [f"--health-url=http://127.0.0.1:{self.port}{self.health_path}"]
            flags += ["--health-interval=3s", "--health-retries=100", "--update-patience=5m"]
        ids = (f"--uid={self.uid}", f"--gid={self.uid}")
        self.shell.ok("service", "create", self.name, *ids, *flags, "--detach")
        if self.overlap:
            self.shell.ok("secret", "update", self.account.name, "--overlap", self.overlap)

    def configure(self):
        """Write the application's configuration, and return the extra flags it needs for `service
        create`.
        """
        raise NotImplementedError

    def prepare(self):
        """Run the setup steps that the application needs before its first start."""

    def install(self):
        """Run the setup steps that need the application to be running."""

    def request(self):
        """Send the application a request that makes it query its database."""
        raise NotImplementedError

    def start(self):
        argv = self._build_exec_command(*self.restart_flags, "--", *self.command)
        self.program = Process(
            self.name, argv, self.agent.base / f"{self.name}.log", self.shell.env
        )
        self.program.start()

    def is_listening(self):
        assert self.program.running, self.program.text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def run_job(self, *words):
        argv = self._build_exec_command("--job", "--", *words)
        done = subprocess.run(
            argv, stdin=subprocess.DEVNULL, capture_output=True, timeout=900, check=False
        )
        assert done.returncode == 0, (done.stdout[-3000:], done.stderr[-3000:])

    def write(self, path, text):
        file = self.root / path.lstrip("/")
        file.unlink(missing_ok=True)
        file.write_text(text)
        file.chmod(0o644)

    def chown_directories(self, *directories):
        places = [self.root / directory.lstrip("/") for directory in directories]
        for place in places:
            place.mkdir(exist_ok=True)
        subprocess.run(["chown", "-hR", f"{self.uid}:{self.uid}", *places], check=True)

    def _build_exec_command(self, *words):
        namespace = ("unshare", "--mount", "--propagation=slave", "--kill-child")
        namespace += ("sh", "-ec", _AS_IF_INSTALLED, "sh")
        agent = (SCRIPTS / "strongroom-agent", "exec", "--run-dir", self.agent.run_dir)
        argv = (*namespace, self.root, GITEA, self.directory, *agent, "--service", self.name)
        return list(map(os.fspath, (*argv, *self.flags, *words)))


class WordPress(Application):
    """WordPress, running under Apache with mod_php.

    Each PHP process caches the targets of symbolic links, so it may briefly look for a rotated
    password file at its old location.
    """

    command = ("apache2", "-DFOREGROUND", "-f", "/etc/apache2/wordpress.conf")

    def configure(self):
        self.chown_directories("/var/lib/apache2")
        self.write(
            "/etc/apache2/wordpress.conf",
            f"""
            ServerName localhost
            Listen 127.0.0.1:{self.port}
            DefaultRuntimeDir /var/lib/apache2
            PidFile /var/lib/apache2/pid
            ErrorLog /var/lib/apache2/error.log
            Define APACHE_RUN_DIR /var/lib/apache2
            IncludeOptional mods-enabled/*.load
            IncludeOptional mods-enabled/*.conf
            DocumentRoot /usr/share/wordpress
            """,
        )
        self.write(
            "/etc/wordpress/config-default.php",
            f"""<?php
            define('DB_HOST', '127.0.0.1:{self.account.port}');
            define('DB_NAME', '{self.name}');
            define('DB_USER', '{self.account.name}');
            define('DB_PASSWORD', file_get_contents('{FILE}'));
            define('WP_CONTENT_DIR', '/var/lib/wordpress/wp-content');
            define('WP_HTTP_BLOCK_EXTERNAL', true);
            define('DISABLE_WP_CRON', true);
            """,
        )
        return ()

    def install(self):
        password = secrets.token_hex()
        form = "weblog_title=Blog&user_name=owner&admin_email=owner@example.org"
        form += f"&admin_password={password}&admin_password2={password}"
        status, text = fetch(self.port, "/wp-admin/install.php?step=2", form)
        assert status == 200, text

    def request(self):
        return check_page(self.port, "/", "Hello world!")


class Gitea(Application):
    command = (
        "/mnt/bin/gitea",
        "--config",
        "/run/secrets/app.ini",
        "--work-path",
        "/var/lib/gitea",
        "web",
    )
    flags = ("--env", "HOME=/var/lib/gitea")
    health_path = "/api/healthz"

    def configure(self):
        self.chown_directories("/var/lib/gitea")
        # Gitea would write into this file each key that it lacks.
        jwt_secret = secrets.token_urlsafe(32)
        settings = f"""
            WORK_PATH = /var/lib/gitea
            [server]
            HTTP_ADDR = 127.0.0.1
            HTTP_PORT = {self.port}
            DISABLE_SSH = true
            [database]
            DB_TYPE = mysql
            HOST = 127.0.0.1:{self.account.port}
            NAME = {self.name}
            USER = {self.account.name}
            PASSWD = {{{{ secret "DB_PASSWORD" | ini }}}}
            [security]
            INSTALL_LOCK = true
            INTERNAL_TOKEN = {secrets.token_hex()}
            [oauth2]
            JWT_SECRET = {jwt_secret}
            [cron.update_checker]
            ENABLED = false
            """
        self.shell.ok("config", "create", "app.ini", "-", "--template", stdin=settings.encode())
        return ("--config=app.ini",)

    def install(self):
        user = ("--username=owner", "--email=owner@example.org", "--random-password")
        self.run_job(*self.command[:-1], "admin", "user", "create", *user)

    def request(self):
        return check_page(self.port, "/api/v1/users/owner", '"login":"owner"')


class Redmine(Application):
    directory = "/usr/share/redmine"
    flags = ("--env", "RAILS_ENV=production")
    health_path = "/robots.txt"

    @property
    def command(self):
        return ("puma", "--bind", f"tcp://127.0.0.1:{self.port}")

    def configure(self):
        self.chown_directories(
            "/var/lib/redmine", "/var/log/redmine", "/var/cache/redmine", "/etc/redmine"
        )
        self.write(
            "/etc/redmine/default/database.yml",
            f"""
            production:
              adapter: mysql2
              host: 127.0.0.1
              port: {self.account.port}
              database: {self.name}
              username: {self.account.name}
              password: <%= File.read("{FILE}").dump %>
              encoding: utf8mb4
            """,
        )
        return ()

    def prepare(self):
        self.run_job("bundle", "exec", "rake", "db:migrate", "SCHEMA=/dev/null")

    def request(self):
        return check_page(self.port, "/users/1", "Redmine Admin")


class Prosody(Application):
    """The Prosody XMPP server, tested by logging in a user whose account is in the database."""

    command = ("prosody", "-F")
    flags = ("--secrets-as-env",)
    _PASSWORD = "of-the-owner"
    _STREAM = (
        b"<stream:stream to='localhost' version='1.0' xmlns='jabber:client'"
        b" xmlns:stream='http://etherx.jabber.org/streams'>"
    )

    def configure(self):
        certificates = self.root / "etc/prosody/certs"
        for old in certificates.iterdir():
            old.unlink()
        create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        create += " -keyout localhost.key -out localhost.crt"
        create += " -subj /CN=localhost -addext subjectAltName=DNS:localhost"
        subprocess.run(create.split(), cwd=certificates, capture_output=True, check=True)
        self._tls = ssl.create_default_context(cafile=certificates / "localhost.crt")
        self.chown_directories("/etc/prosody", "/var/lib/prosody")
        self.write(
            "/etc/prosody/prosody.cfg.lua",
            f"""
            modules_enabled = {{ "saslauth", "tls" }}
            modules_disabled = {{ "s2s" }}
            interfaces = {{ "127.0.0.1" }}
            c2s_ports = {{ }}
            c2s_direct_tls_ports = {{ {self.port} }}
            log = {{ warn = "*console" }}
            authentication = "internal_hashed"
            storage = "sql"
            sql = {{
                driver = "MySQL", host = "127.0.0.1", port = {self.account.port},
                database = "{self.name}", username = "{self.account.name}",
                password = ENV_DB_PASSWORD,
            }}
            VirtualHost "localhost"
            """,
        )
        return ()

    def prepare(self):
        self.run_job("prosodyctl", "register", "owner", "localhost", self._PASSWORD)

    def request(self):
        login = base64.b64encode(f"\0owner\0{self._PASSWORD}".encode())
        auth = b"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>%s</auth>" % login
        try:
            with (
                socket.create_connection(("127.0.0.1", self.port), timeout=120) as plain,
                self._tls.wrap_socket(plain, server_hostname="localhost") as connection,
            ):
                _exchange(connection, self._STREAM, b"</stream:features>")
                response = _exchange(connection, auth, b"<success", b"</failure>")
        except ssl.SSLEOFError:
            raise ConnectionResetError from None
        return OK if b"<success" in response else response.decode()


def _exchange(connection, message, *ends):
    connection.sendall(message)
    response = b""
    while not any(end in response for end in ends):
        if not (part := connection.recv(4096)):
            raise ConnectionResetError
        response += part
    return response


APPLICATIONS = (WordPress, Gitea, Prosody, Redmine)
