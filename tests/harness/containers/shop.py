"""A compose project, "the shop", whose client logs in to PostgreSQL every second.

Its log shows whether maintenance of the small cluster disturbs an application.
"""

import os
import re
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.harness.containers.example import (
    HERE,
    LAB,
    ROOT,
    SMALL_CLUSTER,
    read_section_commands,
    run_on_host,
    run_successfully,
    wait_until,
)
from tests.harness.documentation.how_to_pages import PAGES
from tests.harness.documentation.pages import read_section

DIRECTORY = HERE / "shop"
FIRST_PASSWORD = "first-password"
PASSWORD = "shop-postgres-password"
"""The name of the secret with the database's password."""
ROTATE = f"strongroom secret rotate {PASSWORD} --generate"
WEB, DB = "shop-web-1", "shop-db-1"
WAYS = {"variable", "file"}
# The variable has the password of the client's start, and the file the one that is mounted now.
CLIENT = """\
run=$EPOCHREALTIME psql=$(echo /usr/lib/postgresql/*/bin/psql)
export PGCONNECT_TIMEOUT=20
log_in() {
    result=$("$psql" -XAtw -c 'SELECT current_database()' "${@:2}" 2>&1)
    echo "$1 $run $? ${result//$'\\n'/ }" >>/logins/log
}
while sleep 1; do
    log_in variable "$DATABASE_URL"
    PGPASSWORD=$(cat /run/secrets/shop-postgres-password) log_in file -h db "$DB_NAME" shop
done
"""
COMPOSE = """\
services:
  db:
    image: postgres:year
    restart: always
    stop_signal: SIGINT
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: "${POSTGRES_PASSWORD}"}
    volumes: ["data:/var/lib/postgresql/data"]
  web:
    image: DATABASE_IMAGE
    restart: always
    stop_signal: SIGKILL
    command: [bash, /client.sh]
    environment:
      DATABASE_URL: postgres://shop:${POSTGRES_PASSWORD}@db/${DB_NAME}
      DB_NAME: ${DB_NAME}
      API_TOKEN: first-token
    volumes: ["./client.sh:/client.sh:ro", "../logins:/logins"]
volumes:
  data: {}
"""


class Login(NamedTuple):
    way: str
    run: str
    status: str
    result: str
    """The database's name, or the error."""


def read_hook_description() -> str:
    """Return the manual's TOML file for the hook of the shop's database."""
    (text,) = re.findall(r"(?s)```toml\n(.*?)```", read_section(PAGES, "small-cluster#hooks"))
    return text


def build_database_image() -> None:
    base = os.environ["DATABASE_IMAGE"]
    context = "../../../tests/harness/containers/database"
    build = f"docker build -q --build-arg DATABASE_IMAGE={base} -t postgres:year {context}"
    run_successfully(build, as_root=True)


class Shop:
    """A sample compose project that starts with plain passwords in `.env` and its compose file."""

    def __init__(self, checkout: Path) -> None:
        self.checkout = checkout
        """The checkout that provides the small cluster's scripts."""
        self.database = "shop"
        """The name of the database to which the client is expected to log in."""
        self.log = HERE / "logins/log"
        build_database_image()
        run_successfully("mkdir ~/shop")
        self._write_project(COMPOSE)

    def _write_project(self, compose: str) -> None:
        self.type("mkdir ~/logins; : >~/logins/log")
        self.write("compose.yaml", compose.replace("DATABASE_IMAGE", os.environ["DATABASE_IMAGE"]))
        self.write("client.sh", CLIENT)
        self.write(".env", f"POSTGRES_PASSWORD={FIRST_PASSWORD}\nDB_NAME=shop\n")

    def write(self, name: str, text: str) -> None:
        self.type(f"printf %s {shlex.quote(text)} >{name}")

    def type(self, *commands: str, directory: Path = DIRECTORY) -> str:
        """Run shell commands, assert that they succeed, and return stdout and stderr together."""
        return run_successfully(self._build_script(commands), directory=directory)

    def run_in_cluster_dir(self, *commands: str) -> str:
        """Run commands in the small cluster's directory, and return their output."""
        return self.type(*commands, directory=self.checkout / SMALL_CLUSTER)

    def refused(self, command: str, directory: Path = LAB / SMALL_CLUSTER) -> str:
        done = run_on_host(self._build_script((command,)), directory=directory)
        assert done.returncode != 0, f"{command}\n{done.stdout}"
        return done.stdout

    def read(self, secret: str) -> str:
        """Return a secret's value as the client's container reads it."""
        return self.type(f"docker exec {WEB} cat /run/secrets/{secret}")

    def wait_for_logins(self) -> None:
        """Wait for new database logins, both with the password from a variable and from a file."""
        begun = len(self._read_logins()) + 1

        def has_logged_in() -> bool:
            logins = self._read_logins()[begun:]
            return {login.way for login in logins if login.result == self.database} == WAYS

        try:
            wait_until(has_logged_in, f"the shop logs in to {self.database}")
        except AssertionError as error:
            error.add_note(f"{self._read_logins()[-4:]}\n{self.type('docker ps -a')}")
            raise

    def assert_refused_by_database(self, password: str, user: str = "shop") -> None:
        self.write("old", password)
        log_in = f"docker exec -i {WEB} sh -c 'PGPASSWORD=$(cat) psql -wl -h db -U {user}'"
        assert "password authentication failed" in self.refused(f"{log_in} <~/shop/old")

    def install_hook(self) -> None:
        """Set up the database's hook as the manual says, which also replaces the first password."""
        self.write("shop.toml", read_hook_description())
        commands = read_section_commands("small-cluster#hooks")
        assert "a login with it succeeded" in self.type(*commands)
        self.wait_for_logins()
        self.assert_refused_by_database(FIRST_PASSWORD)

    def rotate_by_hook(self, command: str = ROTATE) -> None:
        """Rotate the database's password with `command`. Check that the client can still log in,
        and that the database refuses the old password.
        """
        old = self.read(PASSWORD)
        assert "only once" not in self.type(command)
        self.wait_for_logins()
        self.assert_refused_by_database(old)

    def measure_recovery(self, event: Callable[[], object]) -> float:
        """Call `event`, and return the seconds until a restarted client logs in to PostgreSQL."""
        earlier, begun = {login.run for login in self._read_logins()}, time.monotonic()
        event()
        wait_until(
            lambda: {login.run for login in self._read_logins() if login.status == "0"} - earlier,
            "the shop comes back by itself",
        )
        return time.monotonic() - begun

    @contextmanager
    def expect_no_disruption(self) -> Iterator[None]:
        """Check that no login fails in the block, and that the client is not restarted."""
        self.wait_for_logins()
        first = len(self._read_logins()) - 1
        yield
        self.wait_for_logins()
        logins = self._read_logins()[first:]
        failures = [login for login in logins if login.status != "0"]
        assert not failures, (len(failures), failures[:3])
        assert len({login.run for login in logins}) == 1, "the client was restarted"

    def _read_logins(self) -> list[Login]:
        return [Login(*line.split(" ", 3)) for line in self.log.read_text().split("\n")[:-1]]

    def _build_script(self, commands: tuple[str, ...]) -> str:
        scripts = (self.checkout / SMALL_CLUSTER).relative_to(ROOT)
        return "\n".join([f"PATH=/{scripts}:$PATH; exec 2>&1", *commands])
