"""Runs each example program of docs/how-to/services.md: starts it, rotates its secret, and stops
it.
"""

import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import tempfile
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import pytest

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import Process, running_cluster, wait_until
from tests.harness.documentation.pages import read_section
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.postgresql import find_programs

pytestmark = pytest.mark.needs_root

HOW_TO = Path(__file__).parents[3] / "docs" / "how-to"
APPLICATIONS = Path(__file__).with_name("recipes")
SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"


class Recipe:
    """Runs a third-party program as a Strongroom service, with exactly the flags and command that
    the manual's "Recipes" table recommends for that program.
    """

    def __init__(self, cluster, title, stack):
        row = rf"^\| {title} \| `(.*?)` \| `(.*?)` \|"
        found = re.search(row, read_section(HOW_TO, "services#recipes"), re.MULTILINE)
        self.flags, self.command = map(shlex.split, found.groups())
        self.secret = self.flags[1].removeprefix("source=").partition(",")[0]
        self.service = title.split()[-1].lower()
        self.shell, self.agent, self.stack = open_admin_shell(cluster), cluster.agents[0], stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        if (APPLICATIONS / self.service).exists():
            shutil.copytree(APPLICATIONS / self.service, self.directory, dirs_exist_ok=True)
        (self.port,) = find_free_ports(1)
        self.path = SYSTEM_PATH
        self.program = None

    def create(self, *words, stdin=b""):
        self.shell.ok("secret", "create", self.secret, *words, stdin=stdin)
        self.shell.ok("service", "create", self.service, *self.flags)
        uid = int(self.run("--", "id", "-u").stdout)
        for path in (self.directory, *self.directory.rglob("*")):
            os.chown(path, uid, -1)

    def rotate(self, *words, stdin=b""):
        self.shell.ok("secret", "rotate", self.secret, *words, stdin=stdin)

    def build_exec_command(self, *words):
        place = ("env", "-C", self.directory, f"PATH={self.path}")
        flags = ("--run-dir", self.agent.run_dir, "--service", self.service)
        return list(map(str, (*place, self.agent.argv[0], "exec", *flags, *words)))

    def run(self, *words):
        return self.shell.run_program(*self.build_exec_command(*words))

    def spawn(self, argv):
        self.program = Process(self.service, argv, self.directory / "output", self.shell.env)
        self.program.start()
        self.stack.callback(self.program.kill)
        self.wait_until(self.is_listening, "it listens")

    def start(self):
        self.spawn(self.build_exec_command(*self.command))

    def wait_until(self, holds, what):
        wait_until(lambda: holds() or not self.program.running, what)
        assert self.program.running, self.program.text()

    def stop(self):
        code = self.program.stop()
        assert not self.is_listening()
        return code

    def is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(1, 1) as running:
        yield running


@pytest.fixture
def recipe_for(cluster):
    def prepare(title, *programs):
        for program in programs:
            if not shutil.which(program, path=SYSTEM_PATH):
                pytest.skip(f"no {program}; install Debian's package")
        return Recipe(cluster, title, stack)

    with ExitStack() as stack:
        yield prepare


def run_in(directory, script):
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True, stdin=subprocess.DEVNULL)


def fetch_status(connection, token=""):
    """Send a GET request; return its HTTP status, or None if the connection or TLS fails."""
    with closing(connection):
        try:
            connection.request("GET", "/", headers={"Authorization": token})
            return connection.getresponse().status
        except OSError:
            return None


def rotate_tls_key(recipe, directory, connects, prepare=lambda: None):
    """Start the server program of `recipe` with its TLS key and certificate stored as a secret.
    Rotate that secret twice, and check each time that the server presents the new certificate.
    """
    first, *later = pems = [directory / f"{number}.pem" for number in range(3)]
    for pem in pems:
        run_in(
            directory,
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout -"
            f" -subj /CN=127.0.0.1 -addext subjectAltName=IP:127.0.0.1 >{pem.name}",
        )
    recipe.create(str(first))
    prepare()
    recipe.start()
    recipe.wait_until(lambda: connects(first), "it has the first key")
    for pem in later:
        assert not connects(pem)
        recipe.rotate(str(pem))
        recipe.wait_until(lambda pem=pem: connects(pem), "it has the new key")
    assert recipe.stop() == 0


def rotate_token(recipe):
    """Start the HTTP server of `recipe` with its access token stored as a secret. Rotate that
    secret twice, and check each time that the server restarts and accepts only the new token.
    """

    def status(token):
        return fetch_status(HTTPConnection("127.0.0.1", recipe.port, timeout=30), token)

    def count_stops():
        return len((recipe.directory / "stops").read_text().split())

    (recipe.directory / "port").write_text(str(recipe.port))
    old = "first token"
    recipe.create("-", stdin=old.encode())
    recipe.start()
    assert status(old) == 200
    for stops, new in enumerate(("$second 'token'", 'third="token" \\n'), 1):
        recipe.rotate("-", stdin=new.encode())
        recipe.wait_until(lambda new=new: status(new) == 200, "it admits the new token")
        assert status(old) == 401
        assert count_stops() == stops
        old = new
    recipe.stop()
    assert count_stops() == 3


def test_git_pulls_over_ssh_with_a_generated_deploy_key(recipe_for, tmp_path):
    recipe = recipe_for("OpenSSH, git", "sshd", "ssh", "git")

    def commit(text):
        author = "-c user.name=test -c user.email=test@example.org"
        run_in(tmp_path / "origin", f"echo {text} >file; git add .; git {author} commit -qm {text}")

    def authorize():
        key = recipe.shell.ok("secret", "inspect", recipe.secret, "--public-key")
        (tmp_path / "keys").write_text(f'restrict,command="git upload-pack /run/origin" {key}')

    def pull():
        done = recipe.run(*recipe.command)
        return done.stderr if done.code else (recipe.directory / "file").read_text().strip()

    run_in(tmp_path, "mkdir sshd; ssh-keygen -q -t ed25519 -N '' -f host; git init -q origin")
    commit("first")
    run_in(
        recipe.directory,
        f"git clone -q --no-hardlinks {tmp_path}/origin .;"
        f"git remote set-url origin ssh://root@127.0.0.1:{recipe.port}/origin;"
        f'echo "[127.0.0.1]:{recipe.port} $(cat {tmp_path}/host.pub)" >known_hosts',
    )
    recipe.create("--generate", "ssh-ed25519")
    server = (
        f"mount --bind {tmp_path} /run && exec /usr/sbin/sshd -De -f /dev/null -h /run/host"
        f" -o ListenAddress=127.0.0.1:{recipe.port} -o AuthorizedKeysFile=/run/keys"
        " -o AuthenticationMethods=publickey"
    )
    recipe.spawn(["unshare", "--mount", "sh", "-c", server])
    authorize()
    commit("second")
    assert pull() == "second"

    recipe.rotate("--generate", "ssh-ed25519")
    commit("third")
    assert "Permission denied (publickey)" in pull()
    authorize()
    assert pull() == "third"


def test_postgresql_reloads_its_tls_key(recipe_for, tmp_path):
    programs = find_programs()
    recipe = recipe_for("PostgreSQL")
    recipe.path += f":{programs}"

    def create_database():
        (recipe.directory / "password").write_text("of-the-admin")
        flags = ("-U", "admin", "-A", "scram-sha-256", "--pwfile", "password", "--no-locale", "-N")
        done = recipe.run("--", programs / "initdb", "-D", "data", *flags)
        assert done.code == 0, done
        (recipe.directory / "data" / "postgresql.auto.conf").write_text(f"port = {recipe.port}\n")

    def logs_in(trusted):
        server = f"host=127.0.0.1 port={recipe.port} sslmode=verify-full sslrootcert={trusted}"
        login = f"{server} dbname=postgres user=admin password=of-the-admin"
        psql = str(programs / "psql")
        return recipe.shell.run_program(psql, "-XAtwc", "SELECT 1", login).stdout == "1\n"

    rotate_tls_key(recipe, tmp_path, logs_in, create_database)
    assert not (recipe.directory / "data" / "postmaster.pid").exists()


def test_nginx_reloads_its_tls_key(recipe_for, tmp_path):
    recipe = recipe_for("nginx", "nginx")
    (recipe.directory / "listen.conf").write_text(f"listen 127.0.0.1:{recipe.port} ssl;")

    def connects(trusted):
        context = ssl.create_default_context(cafile=trusted)
        connection = HTTPSConnection("127.0.0.1", recipe.port, context=context, timeout=30)
        return fetch_status(connection) == 200

    rotate_tls_key(recipe, tmp_path, connects)


def test_gunicorn_with_preload_restarts_with_the_rotated_secret_file(recipe_for):
    rotate_token(recipe_for("Gunicorn", "gunicorn"))


def test_npm_start_restarts_with_the_rotated_secret_in_its_environment(recipe_for):
    rotate_token(recipe_for("npm", "npm"))


def test_jvm_restarts_with_the_rotated_secret_file(recipe_for):
    recipe = recipe_for("Java", "javac")
    run_in(recipe.directory, "javac App.java; jar -cfe app.jar App App.class")
    rotate_token(recipe)
