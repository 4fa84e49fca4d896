"""A cluster of real processes on which `make stories` runs its random operator actions.

The cluster has three agents, and either three managers with etcd or one manager with SQLite.
"""

import contextlib
import shlex
import shutil
import ssl
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from strongroom.agent.membership.identity import DataDirectory
from strongroom.cluster.protocol import wire
from tests.harness.clusters.command_line import CommandLine, CommandResult
from tests.harness.clusters.running import (
    SCRIPTS,
    AgentProcess,
    Credential,
    ManagerProcess,
    RunningCluster,
    empty_cluster,
    parse_node_id,
    wait_until,
)
from tests.harness.security.attacker import RawSession, build_hello
from tests.search.faults.certificates import trust_each_other
from tests.search.stories.clock import set_offset
from tests.search.stories.model import (
    NODES,
    Model,
    Observation,
)
from tests.search.stories.redis_server import RedisServer
from tests.search.stories.stage import ACCOUNTS, Stage


class ProcessStage(Stage):
    def __init__(self, cluster: RunningCluster) -> None:
        shell = CommandLine(cluster.base / "home", cluster.env)
        super().__init__(cluster.base, shell, RedisServer(cluster.base / "redis", ACCOUNTS))
        self.cluster = cluster
        cluster.manager_flags = ("--hook-directory", str(self.write_hooks()))
        for _ in range(3 if cluster.engine == "etcd" else 1):
            added = cluster.add_manager()
            self.addresses[added.name] = added.api, added.join
        self.manager, *self.others = cluster.managers
        """`manager` is the first manager, which sets up the cluster. The `others` join it."""
        self.agents: dict[str, AgentProcess] = {}
        self.former_operators: dict[str, Credential] = {}
        """The certificate that each operator had before the last call of `lose_managers`."""
        self._is_alone = True

    def start(self) -> None:
        # The shortest lifetime, because each step of an authority's rotation takes a fifth of it.
        init = f"init --engine {self.cluster.engine} --context admin --service-ttl 20s"
        self._as_root(self.manager, init, "unlock.key")
        self.join_managers("unlock.key")
        for node in NODES:
            self.join(node)
        self.set_up()

    def join_managers(self, key_file: str) -> None:
        for other in self.others:
            token = self.call("POST", "/v1/tokens", {"role": "manager"})["token"]
            self._as_root(other, f"join --manager {self.manager.join}", key_file, token)
        self._is_alone = False

    def restart_manager(self, how: str, key_file: str, name: str) -> None:
        manager = next(process for process in self.cluster.managers if process.name == name)
        self.note(f"{how} {manager.name}, start and unlock it")
        getattr(manager, how)()
        self.disconnect()
        manager.start()
        self._as_root(manager, "unlock", key_file)

    def lose_managers(self) -> None:
        """Restart all managers without their data, and delete the operators' saved CLI logins."""
        self.former_operators = {name: self.credential(name) for name in self.contexts.names()}
        for name in self.contexts.names():
            self.contexts.remove(name)
        self._credentials.clear()
        self.wipe(self.cluster.managers)

    def wipe(self, managers: list[ManagerProcess]) -> None:
        self.note(
            f"kill {', '.join(manager.name for manager in managers)}, and start each without data"
        )
        self.disconnect()
        self._is_alone, self._revision = True, ""
        for manager in managers:
            manager.kill()
        for manager in managers:
            shutil.rmtree(manager.base / "data")
            manager.start()

    def run_as_root(self, line: str) -> CommandResult:
        """Run the `strongroom` command `line` through the first manager's admin socket."""
        self.record(f"sudo strongroom {line}")
        return self._shell.run(*shlex.split(line), "--admin-socket", str(self.manager.admin_socket))

    def run_on_node(self, node: str, line: str) -> CommandResult:
        """Run the `strongroom-agent` command `line` for `node`.

        The placeholders `{data}` and `{run}` are replaced by the agent's data and run directories.
        """
        agent = self.agents[node]
        self.record(f"ssh {node} strongroom-agent {line.format(data='DIR', run='DIR')}")
        words = shlex.split(line.format(data=agent.data_dir, run=agent.run_dir))
        # Not preloaded, because `export` writes only to a pipe.
        return self._shell.run_program(str(SCRIPTS / "strongroom-agent"), *words)

    def join(self, node: str) -> None:
        """Start a node with an empty data directory."""
        if old := self.agents.get(node):
            old.lose_power()
            shutil.rmtree(old.data_dir)
            self.cluster.agents.remove(old)
        agent = AgentProcess(node, self.cluster.base / node, self.cluster.env)
        self.agents[node] = agent
        self.cluster.agents.append(agent)
        token = self.call("POST", "/v1/tokens", {"role": "worker", "name": node})["token"]
        agent.join(token, [self.manager.join])
        agent.start()

    def restart_agent(self, node: str, how: str) -> None:
        has_session = self.call("GET", f"/v1/nodes/{node}")["state"] == "ready"
        # A count misses a session that moves to a manager which has been asked already.
        sessions = max(self.count_sessions() for _ in range(3))
        getattr(self.agents[node], how)()
        if has_session:
            wait_until(lambda: self.count_sessions() < sessions, f"the session of {node} ends")
        self.agents[node].start()

    def count_sessions(self) -> int:
        statuses = (self.call("GET", "/v1/status", at=name) for name in self.list_healthy())
        return sum(status["sessions_here"] for status in statuses)

    def observe(self, model: Model) -> Observation:
        """Return a snapshot of the cluster, in which only connected nodes count as ready.

        The managers' own status is not enough: it shows a restarted agent as ready before that
        agent has reconnected.
        """
        seen = super().observe(model)
        return replace(seen, ready_nodes=min(seen.ready_nodes, self.count_sessions()))

    def secrets_directory(self, node: str) -> Path:
        return self.agents[node].run_dir / "secrets"

    def list_ended(self) -> list[str]:
        processes = (*self.cluster.managers, *self.agents.values())
        return [process.name for process in processes if not process.running]

    def list_healthy(self) -> list[str]:
        return [self.manager.name] if self._is_alone else [*self.addresses]

    def move_calendar(self, seconds: float) -> None:
        set_offset(self.offset_s + seconds)

    def node_ids(self) -> dict[str, str]:
        return {name: parse_node_id(self._node_credential(name)) for name in self.agents}

    def is_trusted(self, node: str) -> bool:
        """Return whether `node` and the manager each trust the CA of the other's certificate."""
        return trust_each_other(self._node_credential(node), self.credential("admin"))

    def is_operator(self, credential: Credential) -> bool:
        with contextlib.suppress(OSError):
            response = self.connect(self.observed).call(
                self._trusting(credential), "GET", "/v1/secrets"
            )
            return response.status == 200
        return False

    def find_authorities(self, role: str) -> list[str]:
        rows = self.call("GET", "/v1/authorities")["authorities"]
        return [row["id"] for row in rows if row["role"] == role]

    def find_rotation(self, role: str) -> dict[str, Any] | None:
        """Return the API's description of a CA rotation in progress, or None if there is none.

        `role` selects the CA, for example "root".
        """
        rows = self.call("GET", "/v1/authorities")["authorities"]
        return next((row for row in rows if row["role"] == role and row["step"]), None)

    def is_admitted(self, credential: Credential) -> bool:
        with (
            contextlib.suppress(ConnectionError, ssl.SSLError),
            contextlib.closing(RawSession(self.manager, self._trusting(credential))) as session,
        ):
            session.send(build_hello())
            return isinstance(session.receive(), wire.Welcome)
        return False

    def save_logs(self, directory: Path) -> None:
        super().save_logs(directory)
        for process in (*self.cluster.managers, self.redis, *self.agents.values()):
            shutil.copy(process.log, directory / f"{process.name}.log")

    def _as_root(self, manager: ManagerProcess, line: str, key_file: str, stdin: str = "") -> None:
        flags = "--unlock-key-file", key_file, "--admin-socket", str(manager.admin_socket)
        self._shell.ok(*line.split(), *flags, stdin=stdin.encode())

    def _node_credential(self, node: str) -> Credential:
        identity = DataDirectory(self.agents[node].data_dir).load_identity()
        if identity is None:
            return Credential(b"", b"", ())
        return Credential(identity.chain_pem, identity.key_pem, identity.bundle.control)

    def _trusting(self, credential: Credential) -> Credential:
        """Return a copy of a client's `credential` that trusts the cluster's current CAs.

        Such a client always accepts the manager. So if a TLS handshake fails, the test knows that
        the manager rejected the client.
        """
        return replace(credential, control=self.credential("admin").control)


@contextlib.contextmanager
def new_stage(seed: int) -> Iterator[ProcessStage]:
    """Yield a ready cluster, with three managers for an odd seed and one otherwise.

    All its processes and mounts are removed afterwards.
    """
    set_offset(0)
    with (
        empty_cluster("etcd" if seed % 2 else "sqlite") as cluster,
        contextlib.closing(ProcessStage(cluster)) as stage,
    ):
        stage.start()
        yield stage
