"""A test cluster of real manager and agent processes on loopback.

The cluster is initialised, joined and unlocked through the admin socket and the join listener, as
an operator would do it. After a test, all processes are killed and all mounts are detached.
Directory names are short, because the path of a unix socket is limited to 107 bytes.
"""

import base64
import contextlib
import functools
import json
import os
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Self

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.agent.host import linux
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.https_client import request, stream_lines
from strongroom.cluster.protocol.ids import format_id
from tests.harness.clusters.engines import DEFAULT_ENGINE
from tests.harness.clusters.preloaded import PreloadedProcess, can_start, run_preloaded
from tests.harness.documentation.api_schema import validate_in_tests
from tests.harness.host.frozen import freeze_process
from tests.harness.host.mounts import can_mount, require_mounting
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.etcd_cluster import require_etcd

_DECODING: Final = threading.Lock()
"""msgspec can crash if two threads decode a nested type for the first time."""
TRUST_DOMAIN: Final = "test.strongroom"
TIMEOUT_S: Final = 90.0
"""The default timeout for waits. It is generous, because tests do not measure speed."""
SCRIPTS: Final = Path(sys.executable).parent

Body = bytes | Mapping[str, Any] | None


@dataclass(frozen=True, slots=True)
class ApiResponse:
    """The status, parsed body and headers of an API response."""

    status: int
    body: dict[str, Any]
    headers: Mapping[str, str]


def encode_body(body: Body) -> bytes:
    """Encode a request body: bytes stay unchanged, and a mapping becomes JSON."""
    if body is None:
        return b""
    return body if isinstance(body, bytes) else json.dumps(body).encode()


def parse_response(status: int, content: bytes, headers: Mapping[str, str]) -> ApiResponse:
    """Parse an API response. A binary or plain-text body is stored under the key `value`."""
    if headers.get("content-type", "").startswith(("application/octet-stream", "text/plain")):
        return ApiResponse(status, {"value": content}, headers)
    return ApiResponse(status, json.loads(content or b"{}"), headers)


@dataclass(frozen=True, slots=True)
class Credential:
    """A client's certificate chain and private key, with the CA certificates that it trusts."""

    chain_pem: bytes
    key_pem: bytes
    control: tuple[bytes, ...]

    def context(self) -> ssl.SSLContext:
        """Return a TLS client context that presents this certificate."""
        return client_context(self.control, self.chain_pem, self.key_pem)

    @classmethod
    def load_from_node(cls, data_dir: Path) -> Self:
        """Load a node's certificate and key from its agent's data directory."""
        from strongroom.agent.membership.identity import DataDirectory

        with _DECODING:
            identity = DataDirectory(data_dir).load_identity()
        assert identity is not None
        return cls(identity.chain_pem, identity.key_pem, identity.bundle.control)


@functools.lru_cache(64)
def _get_tls_context(credential: Credential) -> ssl.SSLContext:
    """Return a credential's TLS context, which is cached because creating one is slow."""
    return credential.context()


def parse_node_id(credential: Credential) -> str:
    """Return the node id in a credential's certificate, or "" if it has no certificate."""
    if not credential.chain_pem:
        return ""
    leaf = x509.load_pem_x509_certificate(credential.chain_pem)
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    (uri,) = names.get_values_for_type(x509.UniformResourceIdentifier)
    return uri.rpartition("/")[2]


def wait_until[T](
    holds: Callable[[], T], what: str, timeout_s: float = TIMEOUT_S, *, max_pause_s: float = 0.25
) -> T:
    """Poll `holds` and return its first truthy result; on timeout, fail with the text `what`.

    The interval grows, because most polls are requests that slow down the cluster.
    """
    deadline = time.monotonic() + timeout_s
    pause_s = min(0.02, max_pause_s)
    while True:
        with contextlib.suppress(ClusterError, OSError):
            if found := holds():
                return found
        if time.monotonic() > deadline:
            raise AssertionError(f"not true after {timeout_s:.0f} s: {what}")
        time.sleep(pause_s)
        pause_s = min(1.5 * pause_s, max_pause_s)


class Process:
    """A child process whose output goes to a log file."""

    def __init__(self, name: str, argv: Sequence[str], log: Path, env: Mapping[str, str]) -> None:
        self.name = name
        self.argv = list(argv)
        self.log = log
        self.env = dict(env)
        self.child: subprocess.Popen[bytes] | PreloadedProcess | None = None

    @property
    def pid(self) -> int:
        assert self.child is not None
        return self.child.pid

    @property
    def running(self) -> bool:
        return self.child is not None and self.child.poll() is None

    def start(self) -> None:
        if can_start(self.argv, self.env):
            self.child = PreloadedProcess(self.argv, self.env, os.devnull, self.log, self.log)
            return
        # A service may be unable to enter the checkout, and `exec` would say so in the log.
        cwd = "/" if self.argv[1:2] == ["exec"] else None
        with self.log.open("ab") as log:
            self.child = subprocess.Popen(
                self.argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.env, cwd=cwd
            )

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self._signal_and_wait(signal.SIGKILL)

    def stop(self) -> int:
        """Send SIGTERM, wait for the process to exit, and return its exit code."""
        return self._signal_and_wait(signal.SIGTERM)

    def pause(self) -> None:
        """Suspend the process with SIGSTOP."""
        freeze_process(self.pid)

    def resume(self) -> None:
        """Resume the suspended process with SIGCONT."""
        os.kill(self.pid, signal.SIGCONT)

    def wait(self, timeout_s: float = TIMEOUT_S) -> int:
        """Wait for the process to exit, and return its exit code."""
        assert self.child is not None
        return self.child.wait(timeout_s)

    def text(self) -> str:
        """Return the content of the process's log file."""
        return self.log.read_text(errors="replace")

    def _signal_and_wait(self, number: signal.Signals) -> int:
        if self.child is None:
            return 0
        if self.child.poll() is None:
            self.child.send_signal(signal.SIGCONT)
            self.child.send_signal(number)
            try:
                self.child.wait(30)
            except subprocess.TimeoutExpired:
                self.child.kill()
        return self.child.wait(30)


class ManagerProcess(Process):
    """A process that runs `strongroom manager run` on free loopback ports."""

    def __init__(
        self,
        name: str,
        base: Path,
        env: Mapping[str, str],
        etcd: Path | None,
        scripts: Path = SCRIPTS,
    ) -> None:
        self.base = base
        self.api_port, self.join_port, self.peer_port = find_free_ports(3)
        argv = [
            str(scripts / "strongroom"), "manager", "run",
            "--name", name, "--advertise", "127.0.0.1",
            "--data-dir", str(base / "data"), "--run-dir", str(base / "run"),
            "--api-listen", f"127.0.0.1:{self.api_port}",
            "--join-listen", f"127.0.0.1:{self.join_port}",
            "--peer-listen", f"127.0.0.1:{self.peer_port}",
            *(["--etcd", str(etcd)] if etcd else []),
        ]  # fmt: skip
        base.mkdir(parents=True, exist_ok=True)
        super().__init__(name, argv, base / "manager.log", env)

    @property
    def api(self) -> str:
        """The host:port of the API listener, which requires a client certificate."""
        return f"127.0.0.1:{self.api_port}"

    @property
    def join(self) -> str:
        """The host:port of the listener through which new members join."""
        return f"127.0.0.1:{self.join_port}"

    @property
    def admin_socket(self) -> Path:
        return self.base / "run" / "admin.sock"

    def start(self) -> None:
        """Start the manager, and wait until its admin socket responds."""
        super().start()
        wait_until(self._admin_socket_responds, f"{self.name} responds on its admin socket")

    def _admin_socket_responds(self) -> bool:
        if not self.running:
            pytest.fail(f"{self.name} ended at its start: {self.text()[-2000:]}")
        return self.admin("GET", "/admin/status").status == 200

    def admin(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> ApiResponse:
        """Send a request to the manager's admin socket."""
        content = json.dumps(body).encode() if body is not None else b""
        reply = request([f"unix:{self.admin_socket}"], method, path, body=content, timeout_s=60)
        validate_in_tests(method, path, reply.status, reply.body)
        return ApiResponse(reply.status, json.loads(reply.body), reply.headers)

    def admin_steps(self, path: str, body: Mapping[str, Any]) -> list[dict[str, Any]]:
        """POST to a streaming route of the admin socket, and return its parsed progress lines."""
        content = json.dumps(body).encode()
        with stream_lines(
            [f"unix:{self.admin_socket}"], "POST", path, body=content, timeout_s=90
        ) as reply:
            lines = list(reply.lines())
        validate_in_tests("POST", path, reply.status, b"\n".join(line.strip() for line in lines))
        return [json.loads(line) for line in lines]

    def state(self) -> str:
        """Return the manager's state, such as "locked" or "serving"."""
        return str(self.admin("GET", "/admin/status").body["state"])

    def unlock(self, unlock_key: str) -> None:
        """Unlock the manager, and wait until it serves requests."""
        steps = self.admin_steps("/admin/unlock", {"unlock_key": unlock_key})
        assert steps[-1] == {"done": True}, steps


class AgentProcess(Process):
    """A process that runs `strongroom-agent run` with real tmpfs mounts."""

    def __init__(
        self, name: str, base: Path, env: Mapping[str, str], scripts: Path = SCRIPTS
    ) -> None:
        self.base = base
        self._program = str(scripts / "strongroom-agent")
        self.data_dir = base / "data"
        self.run_dir = base / "run"
        self.secrets = self.run_dir / "secrets"
        argv = [
            self._program, "run",
            "--data-dir", str(self.data_dir), "--run-dir", str(self.run_dir),
        ]  # fmt: skip
        base.mkdir(parents=True, exist_ok=True)
        super().__init__(name, argv, base / "agent.log", env)

    def join(self, token: str, managers: Sequence[str]) -> None:
        """Run `strongroom-agent join` with a join token."""
        argv = [self._program, "join", "--name", self.name, "--data-dir", str(self.data_dir)]
        argv += [word for address in managers for word in ("--manager", address)]
        if can_start(argv, self.env):
            code, _, errors = run_preloaded(argv, self.env, ".", token.encode(), TIMEOUT_S)
            assert code == 0, errors.decode()
            return
        done = subprocess.run(
            argv, input=token.encode(), capture_output=True, env=self.env, check=False
        )
        assert done.returncode == 0, done.stderr.decode()

    def lose_power(self) -> None:
        """Simulate a power cut: kill the agent, and remove its mounts and its lease file."""
        self.kill()
        for entry in reversed(linux.mount_table()):
            if Path(entry.mount_point).is_relative_to(self.run_dir):
                linux.unmount(entry.mount_point, linux.MNT_DETACH)
        (self.run_dir / "lease.json").unlink(missing_ok=True)

    def mount(self, service: str) -> Path:
        """Return the directory that holds a service's files."""
        return self.secrets / service

    def read(self, service: str, target: str) -> bytes | None:
        """Return the content of a service's secret file, or None if the file does not exist."""
        try:
            return (self.mount(service) / target).read_bytes()
        except FileNotFoundError, NotADirectoryError:
            return None


class UnisolatedAgent(AgentProcess):
    """An agent that needs no root: services get plain directories on a shared tmpfs."""

    def __init__(self, name: str, base: Path, env: Mapping[str, str]) -> None:
        super().__init__(name, base, env)
        self.secrets = Path(tempfile.mkdtemp(prefix="sr-", dir="/dev/shm"))
        self.argv[:2] = [sys.executable, "-m", "strongroom.lab.runtime.unisolated_agent"]
        self.argv += ["--mounts", "given", "--given-root", str(self.secrets)]

    def remove_files(self) -> None:
        """Delete the services' files."""
        subprocess.run(["chmod", "-R", "u+rwX", self.secrets], check=True)
        shutil.rmtree(self.secrets)


@dataclass(slots=True)
class RunningCluster:
    """A test cluster: manager and agent processes, and an admin's credential for the API."""

    base: Path
    engine: str
    env: dict[str, str]
    managers: list[ManagerProcess] = field(default_factory=list)
    agents: list[AgentProcess] = field(default_factory=list)
    unlock_key: str = ""
    operator: Credential | None = None
    revision: str = ""
    manager_flags: tuple[str, ...] = ()
    """Extra command-line flags for each new manager."""
    scripts: Path = SCRIPTS
    """The directory with the executables for new managers and agents."""
    needs_isolation: bool = True
    """Without the right to mount, True skips the test and False uses an `UnisolatedAgent`."""

    # --- building ---

    def initialise(self, managers: int = 1, **more: object) -> Self:
        """Initialise a cluster with this many managers; `more` adds fields to the init request."""
        first = self.add_manager()
        self.unlock_key = str(first.admin("POST", "/admin/unlock-key").body["unlock_key"])
        key = new_key()
        init_request = {
            "unlock_key": self.unlock_key,
            "engine": self.engine,
            "trust_domain": TRUST_DOMAIN,
            "operator": "admin",
            "csr": base64.b64encode(make_csr(key)).decode(),
            **more,
        }
        reply = first.admin("POST", "/admin/init", init_request)
        assert reply.status == 200, reply.body
        self.operator = parse_credential(reply.body, key_to_pem(key))
        for _ in range(managers - 1):
            self.join_manager(self.add_manager())
        return self

    def add_manager(self) -> ManagerProcess:
        """Start a new manager process that belongs to no cluster yet."""
        manager = self._new_manager(f"m{len(self.managers) + 1}")
        self.managers.append(manager)
        manager.start()
        return manager

    def join_manager(self, manager: ManagerProcess) -> None:
        """Join a newly started manager to the cluster."""
        token = self.ok("POST", "/v1/tokens", {"role": "manager"})["token"]
        others = [other.join for other in self.managers if other is not manager]
        body = {"unlock_key": self.unlock_key, "token": token, "managers": others}
        steps = manager.admin_steps("/admin/join", body)
        assert steps[-1] == {"done": True}, steps

    def add_agent(
        self, labels: Mapping[str, str] | None = None, name: str = "", flags: Sequence[str] = ()
    ) -> AgentProcess:
        """Join and start an agent, and wait until its node is ready."""
        name = name or f"n{len(self.agents) + 1}"
        agent = self._new_agent(name, flags)
        self.agents.append(agent)
        token = self.ok("POST", "/v1/tokens", {"role": "worker"})["token"]
        agent.join(token, [manager.join for manager in self.managers])
        agent.start()
        wait_until(lambda: self.node(name)["state"] == "ready", f"{name} is ready")
        if labels:
            self.ok("PATCH", f"/v1/nodes/{name}", {"add_labels": dict(labels)})
        return agent

    def _new_manager(self, name: str) -> ManagerProcess:
        etcd = require_etcd() if self.engine == "etcd" else None
        manager = ManagerProcess(name, self.base / name, self.env, etcd, self.scripts)
        manager.argv += self.manager_flags
        return manager

    def _new_agent(self, name: str, flags: Sequence[str]) -> AgentProcess:
        if self.needs_isolation or can_mount():
            require_mounting()
            agent = AgentProcess(name, self.base / name, self.env, self.scripts)
        else:
            agent = UnisolatedAgent(name, self.base / name, self.env)
        agent.argv += flags
        return agent

    # --- using ---

    def call(
        self,
        method: str,
        path: str,
        body: Body = None,
        *,
        credential: Credential | None = None,
        managers: Sequence[ManagerProcess] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> ApiResponse:
        """Send an API request as the admin, or with `credential`.

        The admin's requests see the admin's earlier writes on every manager.
        """
        shown = credential or self.operator
        assert shown is not None
        sent = dict(headers or {})
        if self.revision and credential is None:
            sent.setdefault("strongroom-revision", self.revision)
        endpoints = [
            manager.api for manager in (managers or self.managers) if managers or manager.running
        ]
        reply = request(
            endpoints, method, path, body=encode_body(body), headers=sent,
            context=_get_tls_context(shown), trust_domain=TRUST_DOMAIN, timeout_s=60,
        )  # fmt: skip
        if credential is None:
            self.revision = reply.headers.get("strongroom-revision", self.revision)
        validate_in_tests(method, path, reply.status, reply.body)
        return parse_response(reply.status, reply.body, reply.headers)

    def ok(self, method: str, path: str, body: Body = None) -> dict[str, Any]:
        """Retry an API request until a manager responds; assert success and return the body."""
        headers = {"strongroom-request-id": format_id(os.urandom(16))} if method != "GET" else {}
        response = wait_until(
            lambda: self._try_each_manager(method, path, body, headers),
            f"{method} {path} gets a response",
        )
        assert response is not None
        assert response.status < 300, response.body
        return dict(response.body)

    def _try_each_manager(
        self, method: str, path: str, body: Body, headers: dict[str, str]
    ) -> ApiResponse | None:
        for manager in [manager for manager in self.managers if manager.running]:
            # One manager may fail, for example if its clock makes all certificates invalid,
            # while the others still work.
            with contextlib.suppress(ClusterError, OSError):
                response = self.call(method, path, body, managers=[manager], headers=headers)
                if response.status not in {429, 503}:
                    return response
        return None

    def node(self, name: str) -> dict[str, Any]:
        """Fetch a node's description from the API."""
        return self.ok("GET", f"/v1/nodes/{name}")

    def create_secret(self, name: str, value: bytes) -> None:
        self.ok("POST", f"/v1/secrets?name={name}", value)

    def rotate(self, name: str, value: bytes) -> int:
        """Rotate a secret, wait until every node has it, and return the version."""
        response = self.ok("POST", f"/v1/secrets/{name}/versions", value)
        self.wait_rollout(response["rollout"])
        return int(response["version"])

    def create_service(self, name: str, uid: int, *secrets: str, **more: object) -> None:
        """Create a service that uses `secrets`, and wait for its rollout."""
        draft = {
            "name": name,
            "uid": uid,
            "gid": uid,
            "references": [{"source": s} for s in secrets],
            **more,
        }
        self.wait_rollout(self.ok("POST", "/v1/services", draft)["rollout"])

    def wait_rollout(self, rollout: str) -> dict[str, Any]:
        """Wait until a rollout is done."""
        found: dict[str, Any] = wait_until(
            lambda: (
                (state := self.ok("GET", f"/v1/rollouts/{rollout}?wait=5"))
                and state["done"]
                and state
            ),
            f"rollout {rollout} is done",
        )
        return found

    def leader(self) -> ManagerProcess:
        """Return the manager that is the storage engine's leader."""
        name = wait_until(lambda: self.ok("GET", "/v1/status")["leader"], "there is a leader")
        return next(manager for manager in self.managers if manager.name == name)

    def unlock_all(self) -> None:
        """Unlock all locked managers in parallel, because each unlock waits for a quorum."""
        locked = [
            manager for manager in self.managers if manager.running and manager.state() == "locked"
        ]
        waiting = [
            subprocess.Popen(
                [sys.executable, "-c", _UNLOCK, str(manager.admin_socket)],
                stdin=subprocess.PIPE,
            )
            for manager in locked
        ]
        for child in waiting:
            assert child.stdin is not None
            child.stdin.write(self.unlock_key.encode())
            child.stdin.close()
        assert [child.wait(90) for child in waiting] == [0] * len(waiting)

    def close(self) -> None:
        """Kill all processes, detach their mounts, and delete the cluster's directory."""
        for process in (*self.agents, *self.managers):
            process.kill()
            if isinstance(process, UnisolatedAgent):
                process.remove_files()
        for entry in reversed(linux.mount_table()):
            if Path(entry.mount_point).is_relative_to(self.base):
                with contextlib.suppress(OSError):
                    linux.unmount(entry.mount_point, linux.MNT_DETACH)
        shutil.rmtree(self.base, ignore_errors=True)


_UNLOCK = """
import json, sys
from strongroom.cluster.protocol.https_client import stream_lines
body = json.dumps({"unlock_key": sys.stdin.read()}).encode()
with stream_lines(["unix:" + sys.argv[1]], "POST", "/admin/unlock", body=body, timeout_s=90) as got:
    lines = [json.loads(line) for line in got.lines()]
sys.exit(0 if lines[-1] == {"done": True} else str(lines[-1]))
"""


def parse_credential(reply: Mapping[str, Any], key_pem: bytes) -> Credential:
    """Build a credential from the response to an init, join or enrol request."""
    chain = b"".join(
        x509.load_der_x509_certificate(base64.b64decode(der)).public_bytes(Encoding.PEM)
        for der in reply["certificate_chain"]
    )
    control = tuple(base64.b64decode(der) for der in reply["bundle"]["control"])
    return Credential(chain, key_pem, control)


@contextlib.contextmanager
def running_cluster(
    managers: int = 1,
    agents: int = 0,
    engine: str = DEFAULT_ENGINE,
    env: Mapping[str, str] | None = None,
    scripts: Path = SCRIPTS,
    *,
    needs_isolation: bool = True,
) -> Iterator[RunningCluster]:
    """Start and yield an initialised cluster. Print its logs if the test fails."""
    if agents and needs_isolation:
        require_mounting()
    with empty_cluster(engine, env) as cluster:
        cluster.scripts, cluster.needs_isolation = scripts, needs_isolation
        cluster.initialise(managers)
        for _ in range(agents):
            cluster.add_agent()
        yield cluster


@contextlib.contextmanager
def empty_cluster(
    engine: str = DEFAULT_ENGINE, env: Mapping[str, str] | None = None
) -> Iterator[RunningCluster]:
    """Yield a cluster without processes, and afterwards kill those that the test added."""
    base = Path(tempfile.mkdtemp(prefix="sr-"))
    base.chmod(0o711)
    cluster = RunningCluster(base, engine, {**os.environ, **(env or {})})
    try:
        yield cluster
    except BaseException:
        for process in (*cluster.managers, *cluster.agents):
            sys.stderr.write(f"--- {process.name}\n{process.text()[-4000:]}\n")
        raise
    finally:
        cluster.close()
