"""A PostgreSQL server of one test, run by an unprivileged user, on a socket and on loopback."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.network.ports import find_free_ports

_NEWEST: Final = Path(__file__).parents[3] / ".tools/postgresql"
_NOBODY: Final = 65_534
_HBA: Final = ("local all all scram-sha-256", "host all all 127.0.0.1/32 scram-sha-256")


@dataclass
class PostgreSQL:
    """A running server; `admin` needs no password, everybody else does."""

    base: Path
    programs: Path
    port: int
    argv: list[str]
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the server, and wait until it responds."""
        with (self.base / "log").open("ab") as log:
            self.process = subprocess.Popen(
                self.argv, stdout=log, stderr=log, **_build_popen_options(self.base)
            )
        wait_until(lambda: self.admits("admin", ""), "PostgreSQL responds")

    def stop(self) -> None:
        """End the server and its sessions."""
        if self.process is not None:
            self.process.send_signal(signal.SIGINT)
            self.process.wait()

    def set_hba(self, *lines: str) -> None:
        """Write these lines, or the default ones, to pg_hba.conf, and reload the server."""
        content = "\n".join(("local all admin trust", *(lines or _HBA), ""))
        file = self.base / "data" / "pg_hba.conf"
        if file.read_text() == content:
            return
        file.write_text(content)
        if self.process is not None:
            loaded = self.query("SELECT pg_conf_load_time()")
            self.query("SELECT pg_reload_conf()")
            wait_until(lambda: self.query("SELECT pg_conf_load_time()") != loaded, "it is loaded")

    @property
    def database(self) -> str:
        """The libpq connection string, without a user."""
        return f"host={self.base} port={self.port} dbname=postgres"

    @property
    def socket(self) -> str:
        """The path of the server's unix socket."""
        return f"{self.base}/.s.PGSQL.{self.port}"

    @property
    def log(self) -> str:
        """Everything the server has logged."""
        return (self.base / "log").read_text()

    def query(self, statement: str, *, user: str = "admin", password: str = "") -> str:
        """Run a statement and return its rows; raises CalledProcessError."""
        argv = [self.programs / "psql", "-XqAtw", "-v", "ON_ERROR_STOP=1", "-c", statement]
        result = subprocess.run(
            [*argv, f"{self.database} user={user}"],
            env={"PGPASSWORD": password},
            capture_output=True,
            text=True,
            check=True,
        )
        return result.stdout.strip()

    def type_script(self, script: str, password: str) -> None:
        """Type `script` into the superuser's psql, and `password` if its last line asks for one."""
        subprocess.run(
            [self.programs / "psql", "-Xqv", "ON_ERROR_STOP=1", f"{self.database} user=admin"],
            input=script + (f"{password}\n" * 2 if "\\password" in script else ""),
            text=True,
            check=True,
            start_new_session=True,  # without a terminal, psql reads the password from its input
        )

    @contextmanager
    def session(self, user: str, password: str) -> Iterator[Callable[[str], str]]:
        """Open a psql session; yield a function that runs a statement and returns its one row."""
        argv = [self.programs / "psql", "-XqAtw", f"{self.database} user={user}"]
        with subprocess.Popen(
            argv,
            env={"PGPASSWORD": password},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            bufsize=1,
        ) as psql:
            assert psql.stdin is not None
            assert psql.stdout is not None

            def ask(statement: str) -> str:
                psql.stdin.write(f"{statement};\n")
                return psql.stdout.readline().strip()

            assert ask("SELECT 1") == "1"
            yield ask
            psql.stdin.close()

    def admits(self, user: str, password: str) -> bool:
        """Return whether a user can log in with a password."""
        try:
            return self.query("SELECT 1", user=user, password=password) == "1"
        except subprocess.CalledProcessError:
            return False


@contextmanager
def run_postgresql(programs: Path | None = None, **more: object) -> Iterator[PostgreSQL]:
    """Run a PostgreSQL server that logs every statement; skip the test if it is not installed."""
    programs = programs or find_programs()
    base = Path(tempfile.mkdtemp(prefix="postgresql-"))  # a socket's path must be short
    if os.geteuid() == 0:
        os.chown(base, _NOBODY, _NOBODY)
    try:
        made = ["initdb", "-D", base / "data", "-U", "admin", "-E", "UTF8", "--no-locale", "-N"]
        subprocess.run(
            _build_argv(programs, made),
            check=True,
            capture_output=True,
            **_build_popen_options(base),
        )
        (port,) = find_free_ports(1)
        settings = {
            "listen_addresses": "127.0.0.1",
            "port": port,
            "unix_socket_directories": base,
            "log_statement": "all",
            "fsync": "off",
            **more,
        }
        flags = [part for key, value in settings.items() for part in ("-c", f"{key}={value}")]
        argv = _build_argv(programs, ["postgres", "-D", base / "data", *flags])
        running = PostgreSQL(base, programs, port, argv)
        running.set_hba()
        try:
            running.start()
            yield running
        finally:
            running.stop()
    finally:
        shutil.rmtree(base)


def find_programs() -> Path:
    """Return the directory of the server's programs; Debian keeps them off the PATH."""
    found = [Path(found) for found in (shutil.which("initdb"),) if found]
    found += sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if not found:
        pytest.skip("no PostgreSQL server; install Debian's package postgresql")
    return found[-1].resolve().parent


@contextmanager
def copy_newest_programs() -> Iterator[Path]:
    """Yield the programs of the newest PostgreSQL, whose rules for roles differ from those of 15.

    They are copied, because the server's user may not be able to reach the checkout.
    """
    if not _NEWEST.is_dir():
        pytest.skip("no PostgreSQL in .tools; run `make test-tools`")
    with tempfile.TemporaryDirectory(prefix="postgresql-") as directory:
        shutil.copytree(_NEWEST, directory, symlinks=True, dirs_exist_ok=True)
        yield Path(directory, "bin")


def _build_argv(programs: Path, words: Sequence[object]) -> list[str]:
    program, *rest = map(str, words)
    return [str(programs / program), *rest]


def _build_popen_options(base: Path) -> dict[str, Any]:
    """Return Popen options that switch from root to `nobody`, as PostgreSQL refuses root."""
    rights = {"user": _NOBODY, "group": _NOBODY, "extra_groups": ()} if os.geteuid() == 0 else {}
    return {"cwd": base, "env": {"LC_ALL": "C"}, **rights}
