"""The etcd member that this manager supervises: finds the program, starts, restarts and stops it.

Manages the child process and its directories. The member dies with the manager (PDEATHSIG, which is
bound to the thread that started it: start members from the main thread). Clients connect over a
unix socket in a directory of mode 0700, so there are no client certificates; peers need a
certificate of the engine CA with the name `PEER_NAME`.

Exit status 0 without our signal means that the member was removed from its cluster: it is not
restarted. Neither is a member whose write-ahead log is missing, alone or with its disk, until the
log is back: etcd would start empty under the same name, without the entries it acknowledged and the
votes it cast. Sources: etcd 3.4 configuration flags, ADR 0002.
"""

import asyncio
import contextlib
import os
import re
import shutil
import sys
import threading
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import structlog

from strongroom.cluster.engine import etcd_launch
from strongroom.cluster.protocol.errors import InvariantViolation, Unavailable
from strongroom.cluster.protocol.memory import usable_memory

log = structlog.get_logger()

PEER_NAME = "strongroom-manager"
"""Common name of every engine certificate."""
OLDEST_PATCH = {(3, 4): 22, (3, 5): 6}
"""The supported minor versions, with the first patch of each that keeps all data after a crash.
Source: etcd's CHANGELOG-3.5 and the article on etcd 3.6 of 2025."""
FRESH_PATCH = {(3, 4): 42, (3, 5): 28}
"""The first patches whose reads are linearizable after a pause (etcd issue 20418)."""
UPGRADE_PAGE = "docs/how-to/managers.md#upgrade-etcd"
QUOTA_BYTES = 1 << 30
PLENTY_BYTES = 7 << 30
"""What a machine of 8 GB has for programs; from there on etcd may use twice the memory."""
STOP_TIMEOUT_S = 5.0
VERSION_TIMEOUT_S = 10.0
FIRST_BACKOFF_S = 0.1
LAST_BACKOFF_S = 10.0
LOG_POLL_S = 1.0
FAILED_STARTS = 3
"""Consecutive starts that end within `LAST_BACKOFF_S` before `keeps_failing` reports them."""
LOG_BYTES = 1 << 20
"""Size at which the member's output is moved to a second file, which replaces the last one. Both
are in memory; a container may have 4 MiB for its run directory."""
LOG_TRIM_S = 5.0

ClusterState = Literal["new", "existing"]


@dataclass(frozen=True, slots=True)
class MemberSettings:
    """Where a member lives and how its peers reach it. Addresses are host:port."""

    name: str
    program: Path
    data_dir: Path
    run_dir: Path
    """Working directory of mode 0700; holds the socket and the log."""
    peer_listen: str
    peer_advertise: str
    cluster_token: str
    peer_pem: Path
    """Certificate and key in one file, so that a renewal replaces both atomically."""
    peer_ca_pem: Path
    quota_bytes: int = QUOTA_BYTES
    inherit: tuple[int, ...] = ()
    """File descriptors that it inherits: a PEM in a memfd (/proc/self/fd/N) is never on a disk."""
    private: bool = False
    """It has no peers: its peer listener is a unix socket, and it has no certificate."""
    alone: bool = False
    """At each start it drops every other member of its cluster. Only for a copy that is thrown
    away: the data of a killed member may differ from what a new member would receive. Source: etcd,
    disaster recovery."""

    @property
    def socket_path(self) -> Path:
        """The client socket; etcd 3.4 accepts only names that look like host:port."""
        return self.run_dir / f"{self.name}.sock:0"

    @property
    def log_path(self) -> Path:
        """The member's output."""
        return self.run_dir / f"{self.name}.log"


def environment(machine: str, memory_bytes: int) -> dict[str, str]:
    """Return the whole environment of etcd on a machine type of uname(2) with so much memory."""
    # Go collects garbage once the heap has grown by so many percent: 50 keeps it small, 200 saves a
    # third of a start's processor time. Do not set a limit in bytes (GOMEMLIMIT): once a store
    # needs more, Go collects all the time and takes half of every processor, on all members.
    variables = {"GOGC": "200" if memory_bytes >= PLENTY_BYTES else "50"}
    if machine == "aarch64":
        # etcd 3.4 starts there only with this.
        variables["ETCD_UNSUPPORTED_ARCH"] = "arm64"
    return variables


def _environment() -> dict[str, str]:
    return environment(os.uname().machine, usable_memory())


def find_etcd(configured: Path | None = None) -> Path:
    """Return the etcd program: the configured one, else the one on PATH. Raises Unavailable."""
    found = configured or shutil.which("etcd")
    if found is None or not os.access(found, os.X_OK):
        where = f"at {configured}" if configured else "on PATH"
        raise Unavailable(
            f"no etcd program {where}; install the Debian package etcd-server, or name "
            "it with `strongroom manager run --etcd PATH`"
        )
    return Path(found)


async def check_version(program: Path) -> str:
    """Return the program's version. Raises Unavailable for one that members must not run."""
    child = await asyncio.create_subprocess_exec(
        program, "--version", stdout=asyncio.subprocess.PIPE, env=_environment()
    )
    try:
        async with asyncio.timeout(VERSION_TIMEOUT_S):
            printed, _ = await child.communicate()
    except TimeoutError:
        child.kill()
        await child.wait()
        raise Unavailable(f"{program} --version does not answer; check the program") from None
    match = re.search(rb"etcd Version: (\d+)\.(\d+)\.(\d+)", printed)
    if match is None:
        raise Unavailable(f"{program} --version prints no etcd version; check the program")
    return accept_version((int(match[1]), int(match[2]), int(match[3])))


def accept_version(version: tuple[int, int, int]) -> str:
    """Return a version as text if members may run it. Raises Unavailable."""
    text = ".".join(map(str, version))
    minor = version[:2]
    if minor > max(OLDEST_PATCH):
        raise Unavailable(f"etcd {text} is not supported yet; install etcd 3.5, see {UPGRADE_PAGE}")
    if minor not in OLDEST_PATCH:
        raise Unavailable(f"etcd {text} is too old; install 3.5.6 or later (or 3.4.22)")
    if version[2] < OLDEST_PATCH[minor]:
        least = ".".join(map(str, (*minor, OLDEST_PATCH[minor])))
        raise Unavailable(f"etcd {text} can lose data after a crash; install {least} or later")
    return text


def may_read_stale(version: str) -> bool:
    """Return whether a member of this version may answer a linearizable read with old data after a
    pause."""
    major, minor, patch = parse_version(version)
    return patch < FRESH_PATCH.get((major, minor), 0)


def parse_version(text: str) -> tuple[int, int, int]:
    """Return major, minor and patch; zeros for a text that is no version."""
    match = re.match(r"(\d{1,4})\.(\d{1,4})\.(\d{1,4})", text, re.ASCII)
    return (int(match[1]), int(match[2]), int(match[3])) if match else (0, 0, 0)


def command_line(
    settings: MemberSettings, initial_cluster: Mapping[str, str], state: ClusterState
) -> list[str]:
    """Return the member's argv. `initial_cluster`: name -> host:port of all, itself included."""
    client_url = f"unix://{settings.socket_path.name}"
    members = ",".join(f"{name}=https://{peer}" for name, peer in initial_cluster.items())
    options: dict[str, object] = {
        "name": settings.name,
        "data-dir": settings.data_dir,
        "listen-peer-urls": _peer_url(settings),
        "initial-advertise-peer-urls": f"https://{settings.peer_advertise}",
        "listen-client-urls": client_url,
        "advertise-client-urls": client_url,
        "initial-cluster": members,
        "initial-cluster-state": state,
        "initial-cluster-token": settings.cluster_token,
        **({} if settings.private else _peer_trust(settings)),
        # docs/adr/0014-election-timing.md
        "heartbeat-interval": 50,
        "election-timeout": 500,
        "pre-vote": "true",
        "snapshot-count": 1000,
        "max-wals": 2,
        "max-snapshots": 2,
        "auto-compaction-mode": "revision",
        "auto-compaction-retention": 1000,
        "quota-backend-bytes": settings.quota_bytes,
        "logger": "zap",
    }
    if settings.alone:
        options["force-new-cluster"] = "true"
    return [str(settings.program), *(f"--{name}={value}" for name, value in options.items())]


def _peer_url(settings: MemberSettings) -> str:
    if settings.private:
        return f"unix://{settings.name}.peers:0"
    return f"https://{settings.peer_listen}"


def _peer_trust(settings: MemberSettings) -> dict[str, object]:
    return {
        "peer-client-cert-auth": "true",
        "peer-trusted-ca-file": settings.peer_ca_pem,
        "peer-cert-file": settings.peer_pem,
        "peer-key-file": settings.peer_pem,
        "peer-cert-allowed-cn": PEER_NAME,
        # A manager's connections may leave from another address than the advertised one, which its
        # certificate names: several interfaces, NAT. From etcd 3.6 on the flag has no prefix.
        "experimental-peer-skip-client-san-verification": "true",
    }


class EtcdMember:
    """A supervised etcd process; `removed` is set when it was removed from its cluster."""

    def __init__(self, settings: MemberSettings) -> None:
        self.settings = settings
        self.removed = asyncio.Event()
        self._child: asyncio.subprocess.Process | None = None
        self._supervisor: asyncio.Task[None] | None = None
        self._stopping = False
        self._had_log = False
        self._ends_in_a_row = 0

    @property
    def keeps_failing(self) -> bool:
        """Whether the last starts all failed soon; the log in the run directory says why."""
        return self._ends_in_a_row >= FAILED_STARTS

    @property
    def pid(self) -> int | None:
        """The child's process id while it runs."""
        child = self._child
        return child.pid if child is not None and child.returncode is None else None

    async def start(self, initial_cluster: Mapping[str, str], state: ClusterState) -> None:
        """Start the member and keep it running; existing data overrides both arguments."""
        if threading.current_thread() is not threading.main_thread():
            raise InvariantViolation("a member started by another thread dies with that thread")
        self._prepare_directories()
        self._had_log = await asyncio.to_thread(self._has_log)
        command = command_line(self.settings, initial_cluster, state)
        self._child = await self._spawn(command)
        self._supervisor = asyncio.create_task(self._supervise(command), name="etcd-supervisor")

    def _prepare_directories(self) -> None:
        for directory in (self.settings.run_dir, self.settings.data_dir):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            directory.chmod(0o700)

    async def _spawn(self, command: list[str]) -> asyncio.subprocess.Process:
        self.settings.socket_path.unlink(missing_ok=True)  # etcd cannot listen on a stale one
        output = self._open_log()
        try:
            child = await asyncio.create_subprocess_exec(
                sys.executable, "-I", "-S", etcd_launch.__file__, str(os.getpid()), *command,
                cwd=self.settings.run_dir,
                env=_environment(),
                pass_fds=self.settings.inherit,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,  # a terminal's ^C is the manager's to handle
            )  # fmt: skip
        finally:
            os.close(output)
        log.info("engine.member_started", name=self.settings.name, pid=child.pid)
        return child

    def _open_log(self) -> int:
        self._trim_log()
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        return os.open(self.settings.log_path, flags, 0o600)

    def _trim_log(self) -> None:
        """Move a long output to the second file. The member appends, so it continues at the start;
        lines that it writes meanwhile are lost."""
        path = self.settings.log_path
        with contextlib.suppress(OSError):  # no output yet, or no space for the second file
            if path.stat().st_size <= LOG_BYTES:
                return
            with path.open("rb") as output:
                output.seek(-LOG_BYTES, os.SEEK_END)
                newest = output.read(LOG_BYTES)
            try:
                path.with_suffix(".log.1").write_bytes(newest)
            finally:
                os.truncate(path, 0)

    async def _supervise(self, command: list[str]) -> None:
        """Restart the member when it ends, with a growing delay while it fails soon."""
        backoff_s = FIRST_BACKOFF_S
        loop = asyncio.get_running_loop()
        while self._child is not None:
            started = loop.time()
            status = await self._ended(self._child)
            if self._stopping:
                return
            if status == 0:
                log.warning("engine.member_removed", name=self.settings.name)
                self.removed.set()
                return
            if loop.time() - started > LAST_BACKOFF_S:
                backoff_s = FIRST_BACKOFF_S
                self._ends_in_a_row = 0
            self._ends_in_a_row += 1
            log.error("engine.member_ended", name=self.settings.name, status=status)
            await asyncio.sleep(backoff_s)
            backoff_s = min(backoff_s * 2, LAST_BACKOFF_S)
            await self._until_log_is_there()
            self._child = await self._spawn(command)

    async def _ended(self, child: asyncio.subprocess.Process) -> int:
        """Return a child's exit status. While it runs and at its end, note whether it has a
        write-ahead log, and keep its output short."""
        status: int | None = None
        while status is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LOG_TRIM_S if self._had_log else LOG_POLL_S):
                    status = await child.wait()
            await asyncio.to_thread(self._trim_log)
            self._had_log = self._had_log or await asyncio.to_thread(self._has_log)
        return status

    async def _until_log_is_there(self) -> None:
        """Wait while a member that had a log has none."""
        reported = False
        while self._had_log and not await asyncio.to_thread(self._has_log):
            if not reported:
                log.error("engine.member_log_gone", data_dir=str(self.settings.data_dir))
            reported = True
            await asyncio.sleep(LOG_POLL_S)

    def _has_log(self) -> bool:
        try:
            names = list((self.settings.data_dir / "member" / "wal").iterdir())
        except OSError:
            return False
        return any(name.suffix == ".wal" for name in names)

    async def stop(self) -> None:
        """Stop the member and its supervision: SIGTERM, then SIGKILL after `STOP_TIMEOUT_S`."""
        self._stopping = True
        if self._supervisor is not None and (
            self._child is None or self._child.returncode is not None
        ):
            self._supervisor.cancel()  # it sleeps before the next start
        if self._child is not None:
            await _end(self._child)
        if self._supervisor is not None:
            await asyncio.wait([self._supervisor], timeout=STOP_TIMEOUT_S)


async def _end(child: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        child.terminate()
    try:
        async with asyncio.timeout(STOP_TIMEOUT_S):
            await child.wait()
    except TimeoutError:
        with contextlib.suppress(ProcessLookupError):
            child.kill()
        await child.wait()
