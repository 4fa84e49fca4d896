"""Starts temporary MariaDB and Redis servers, and runs the built-in rotation hooks on them."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.cluster.features.hook_programs.manager import read_database_hook
from strongroom.cluster.hook.contract import Credential, HookAction, HookCall, HookResult
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.clusters.running import wait_until

SECRET = "db-password"
HOOK_PASSWORD = "4dm1n: of\\the \"hook's # own"
"""The hook's database password, with characters that configuration files treat specially."""
ACCENTED = "S\u00e9same-2026"
NO_PASSWORDS = ("user=web\npassword=first", "S\udce9same")
"""Values that are not one line of UTF-8. The second has an accent in Latin-1."""
SEEMS_REMOTE = "127.1"
"""A spelling of the loopback address that a hook's configuration treats as a remote host."""
_PROCESSES: dict[Path, subprocess.Popen[bytes]] = {}


def write_hook_config(directory: Path, **fields: str) -> Hooks:
    """Write the configuration and password files of rotation hook `db`; return their directory."""
    directory.mkdir(mode=0o755, exist_ok=True)
    content = {"password_file": "db.password", "secret": SECRET, **fields}
    lines = [f'{name} = "{text}"' for name, text in content.items()]
    (directory / "db.toml").write_text("\n".join(lines))
    (directory / "db.password").write_text(f"{HOOK_PASSWORD}\n")
    (directory / "db.password").chmod(0o600)
    return Hooks(directory, timeout_s=60.0, read_database_hook=read_database_hook)


def build_hook_credential(number: int, value: str) -> Credential:
    """Return the `Credential` that a rotation hook receives for this version number and value."""
    return Credential(VersionNumber(number), SecretBytes(value.encode(errors="surrogateescape")))


async def call_db_hook(
    hooks: Hooks,
    action: HookAction,
    new: str,
    old: str,
    secret: str = SECRET,
    *,
    active: Sequence[str] = (),
    old_version: int = 1,
    is_old_revoked: bool = False,
    is_urgent: bool = False,
) -> HookResult:
    """Call the hook `db` with one action of a rotation from the value `old` to `new`."""
    others = tuple(
        build_hook_credential(number, value) for number, value in enumerate(active, start=10)
    )
    previous = replace(build_hook_credential(old_version, old), is_revoked=is_old_revoked)
    pair = build_hook_credential(old_version + 1, new), previous
    return await hooks.call("db", HookCall("op1", action, secret, *pair, others, is_urgent))


async def run_hook_test(hooks: Hooks, current: str | None = None) -> HookResult:
    """Run the hook `db`'s self-test as `hook test` does, optionally with a current value."""
    return await hooks.test(
        "db", "t" * 26, SECRET, build_hook_credential(1, current) if current else None
    )


def restart_database(base: Path) -> None:
    """End the MariaDB or Redis server in a directory, start it as before, and wait for it."""
    _stop(base)
    argv = [str(word) for word in _PROCESSES[base].args]
    _start(argv, base)
    is_redis = "redis-server" in argv
    wait_until(
        lambda: (
            _PROCESSES[base].poll() is not None
            or (
                query_redis(base, "PING") == "PONG"
                if is_redis
                else mariadb_admits(base, "root", "")
            )
        ),
        "the server responds",
    )
    assert _PROCESSES[base].poll() is None, (base / "output").read_text()


@contextmanager
def run_mariadb(*options: str, port: int = 0) -> Iterator[Path]:
    """Run MariaDB with a passwordless root; yield its directory, which has `socket` and `log`."""
    _require_program("mariadbd", "mariadb-server")
    with _create_directory() as base:
        user = f"--user={'nobody' if os.geteuid() == 0 else os.environ.get('USER', '')}"
        data = f"--datadir={base}/data"
        made = ["mariadb-install-db", "--no-defaults", user, data, "--skip-test-db"]
        made.append("--auth-root-authentication-method=normal")
        subprocess.run(made, check=True, capture_output=True)
        argv = ["mariadbd", "--no-defaults", user, data, f"--socket={base}/socket"]
        argv += [f"--port={port}", "--bind-address=127.0.0.1"] if port else ["--skip-networking"]
        argv += ["--general-log", f"--general-log-file={base}/log", *options]
        with _run_server(argv, base):
            wait_until(lambda: mariadb_admits(base, "root", ""), "MariaDB responds")
            yield base


def mariadb_admits(base: Path, user: str, password: str, statement: str = "SELECT 1") -> bool:
    """Return whether a user can log in with a password and run a statement."""
    argv = ["mariadb", "--no-defaults", f"--socket={base}/socket", f"--user={user}"]
    argv += [f"--password={password}", "-e", statement]
    return subprocess.run(argv, check=False, capture_output=True).returncode == 0


@contextmanager
def run_redis(
    *settings: str, arguments: Sequence[str] = (), launcher: Sequence[str] = ()
) -> Iterator[Path]:
    """Run Redis, and yield its directory, which has `socket`. `settings` go into `redis.conf`."""
    _require_program("redis-server", "redis-server")
    with _create_directory() as base:
        argv = ["redis-server", "--port", "0", "--unixsocket", f"{base}/socket", "--save", ""]
        if settings:
            (base / "redis.conf").write_text("\n".join((*settings, "")))
            argv.insert(1, f"{base}/redis.conf")
        with _run_server([*launcher, *argv, *arguments], base):
            wait_until(lambda: query_redis(base, "PING") == "PONG", "Redis responds")
            yield base


def query_redis(base: Path, *command: str, login: Sequence[str] = ()) -> str:
    """Run a command with `redis-cli`, and return its output."""
    argv = ["redis-cli", "-s", f"{base}/socket", "--no-auth-warning", *login, *command]
    return subprocess.run(argv, check=False, capture_output=True, text=True).stdout.strip()


def redis_admits(base: Path, user: str, password: str) -> bool:
    """Return whether a user can log in with a password."""
    return query_redis(base, "AUTH", user, password) == "OK"


def _require_program(program: str, package: str) -> None:
    if shutil.which(program) is None:
        pytest.skip(f"no {program}; install Debian's package {package}")


@contextmanager
def _create_directory() -> Iterator[Path]:
    base = Path(tempfile.mkdtemp(prefix="database-"))  # a socket's path must be short
    base.chmod(0o777 if os.geteuid() == 0 else 0o700)
    try:
        yield base
    finally:
        shutil.rmtree(base)


@contextmanager
def _run_server(argv: Sequence[str], base: Path) -> Iterator[None]:
    _start(argv, base)
    try:
        yield
    finally:
        _stop(base)
        del _PROCESSES[base]


def _start(argv: Sequence[str], base: Path) -> None:
    with (base / "output").open("ab") as output:
        _PROCESSES[base] = subprocess.Popen(argv, stdout=output, stderr=output, cwd=base)


def _stop(base: Path) -> None:
    _PROCESSES[base].terminate()
    _PROCESSES[base].wait()
