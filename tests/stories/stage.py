"""The real cluster of a story: one manager, three agents, two teams and Redis, and a shell."""

import base64
import contextlib
import json
import math
import shlex
import shutil
import ssl
import time
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from strongroom.agent.identity import DataDirectory
from strongroom.cluster.client.context_files import ContextFiles, read_settings
from strongroom.cluster.protocol import wire
from tests.faults.certificates import FILES as CERTIFICATE_FILES
from tests.faults.certificates import CertificateSet, find_distrust, trust_each_other
from tests.faults.certificates import look as look_at_certificate
from tests.stories.clock import set_offset
from tests.stories.model import (
    HOUR,
    MEMBERS,
    NODES,
    PLACED,
    Model,
    Observation,
    Secret,
    SecretReport,
    Service,
    Version,
)
from tests.stories.recovery import Place
from tests.stories.redis_server import HOOK_PASSWORD, HOOK_USER, RedisServer
from tests.support.attacker import RawSession, hello
from tests.support.command_line import CommandLine, Done
from tests.support.kept_open import KeptOpen
from tests.support.running import (
    SCRIPTS,
    AgentProcess,
    Credential,
    RunningCluster,
    empty_cluster,
    node_id_of,
)

PROGRAM_HOOK: Final = "accept-all"
_ACCOUNTS: Final = {"db": "first-db", "cache": "first-cache"}
_SET_UP: Final = (
    "team create blue --member alice --grant team=blue:control",
    "team create red --member bob --grant team=red:control",
    "secret create db - -l team=blue --generate password --hook db --overlap 1h --rotate-every 3h",
    "secret create cache - -l team=red --generate password --hook cache",
    "secret create api-key - -l team=blue",
    "secret create cookie - -l team=red --generate hex --overlap 1h --rotate-every 3h",
    (
        "service create web -l team=blue --global --constraint node.name!=n3 --secret db "
        "--secret source=api-key,previous --certificate --detach"
    ),
    (
        "service create shop -l team=red --global --constraint node.name!=n1 --secret cache "
        "--secret source=cookie,previous --detach"
    ),
    f"service create {PLACED} -l team=blue --secret api-key --detach",
)


def initial_model(now: float) -> Model:
    """Return the model of a cluster that was just set up."""
    scheduled = {"period_s": 3 * HOUR, "overlap_s": HOUR}
    settings: dict[str, dict[str, Any]] = {
        "db": {"team": "blue", "hook": True, **scheduled},
        "cache": {"team": "red", "hook": True},
        "api-key": {"team": "blue", "has_previous_file": True},
        "cookie": {"team": "red", "has_previous_file": True, **scheduled},
    }
    secrets = {
        name: Secret(name, versions={1: Version(f"first-{name}")}, **fields)
        for name, fields in settings.items()
    }
    services = {
        "web": Service("blue", ("n1", "n2"), {"db": None, "api-key": None}, {}, ("api-key",)),
        "shop": Service("red", ("n2", "n3"), {"cache": None, "cookie": None}, {}, ("cookie",)),
        PLACED: Service("blue", (), {"api-key": None}),
    }
    return Model(now, secrets, services)


class Stage:
    """Types commands, keeps their transcript, and observes from outside."""

    def __init__(self, cluster: RunningCluster, redis: RedisServer) -> None:
        self.cluster, self.redis = cluster, redis
        cluster.manager_flags = ("--hook-directory", str(self._write_hooks()))
        self.manager = cluster.add_manager()
        self.connections = KeptOpen(self.manager.api)
        self.agents: dict[str, AgentProcess] = {}
        self.stolen: dict[str, Credential] = {}
        """The certificate that each node had when it was last evicted."""
        self.transcript: list[str] = []
        self.offset_s = 0.0
        self._shell = CommandLine(cluster.base / "home", cluster.env)
        self.former_operators: dict[str, Credential] = {}
        """The certificates that operators had when the manager was last lost."""
        self._credentials: dict[str, Credential] = {}
        self._wakes = 0

    def set_up(self) -> None:
        self.redis.start()
        # The shortest lifetime, because each step of an authority's rotation takes a fifth of it.
        init = ("init", "--engine", "sqlite", "--context", "admin", "--service-ttl", "20s")
        self._as_root(*init, key_file="unlock.key")
        for node in NODES:
            self.join(node)
        for member in MEMBERS.values():
            self.enrol(member)
        self.call("POST", "/v1/secrets?name=timer", b"unused")
        for line in _SET_UP:
            words = line.split()
            self._shell.ok("--context", "admin", *words, stdin=f"first-{words[2]}".encode())

    def run(self, line: str, *, by: str = "admin", stdin: str = "") -> Done:
        """Type a `strongroom` command as an operator."""
        words = shlex.split(line)
        done = self._shell.run("--context", by, *words, stdin=stdin.encode())
        self._credentials.pop(by, None)  # any command may renew it
        pipe = f"printf {stdin} | " if stdin else ""
        context = "" if by == "admin" else f"--context {by} "
        code = f"  # exit {done.code}" if done.code else ""
        self.transcript.append(f"{pipe}strongroom {context}{line}{code}")
        return done

    def run_as_root(self, line: str) -> Done:
        """Type a `strongroom` command on the manager's machine."""
        self.transcript.append(f"sudo strongroom {line}")
        return self._shell.run(*shlex.split(line), "--admin-socket", str(self.manager.admin_socket))

    def run_on_node(self, node: str, line: str) -> Done:
        """Type a `strongroom-agent` command; `{data}` and `{run}` are the agent's directories."""
        agent = self.agents[node]
        self.transcript.append(f"ssh {node} strongroom-agent {line.format(data='DIR', run='DIR')}")
        words = shlex.split(line.format(data=agent.data_dir, run=agent.run_dir))
        # Not preloaded, because `export` writes only to a pipe.
        return self._shell.run_program(str(SCRIPTS / "strongroom-agent"), *words)

    def enrol(self, member: str) -> None:
        token = self.call("POST", "/v1/operators", {"name": member, "role": "member"})["token"]
        enrol = ("operator", "enrol", "--manager", self.manager.join, "--context", member)
        self._shell.ok(*enrol, stdin=token.encode())

    def note(self, what: str) -> None:
        """Add to the transcript what is no command."""
        self.transcript.append(f"# {what}")

    def change_redis_user(self, account: str, rule: str) -> None:
        self.redis.change_user(account, rule)
        self.transcript.append(f"redis-cli ACL SETUSER {account} '{rule}'; redis-cli ACL SAVE")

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

    def start_manager(self, key_file: str) -> None:
        self.connections.close()
        self.manager.start()
        self._as_root("unlock", key_file=key_file)

    def lose_manager(self) -> None:
        """Start an empty manager at the same address; operators lose their contexts."""
        self.note("kill the manager, wipe its data directory, and start it")
        files = ContextFiles(read_settings(self._shell.env))
        self.former_operators = {name: self._credential(name) for name in files.names()}
        for name in files.names():
            files.remove(name)
        self._credentials.clear()
        self.connections.close()
        self.manager.kill()
        shutil.rmtree(self.manager.base / "data")
        self.manager.start()

    def node_ids(self) -> dict[str, str]:
        return {name: node_id_of(self._node_credential(name)) for name in self.agents}

    def is_trusted(self, node: str) -> bool:
        """Return whether a node and the manager accept each other's authority."""
        return trust_each_other(self._node_credential(node), self._credential("admin"))

    def is_operator(self, credential: Credential) -> bool:
        with contextlib.suppress(OSError):
            response = self.connections.call(self._trusting(credential), "GET", "/v1/secrets")
            return response.status == 200
        return False

    def find_authorities(self, role: str) -> list[str]:
        rows = self.call("GET", "/v1/authorities")["authorities"]
        return [row["id"] for row in rows if row["role"] == role]

    def find_rotation(self, role: str) -> dict[str, Any] | None:
        """Return the new authority of a role while it replaces the old one."""
        rows = self.call("GET", "/v1/authorities")["authorities"]
        return next((row for row in rows if row["role"] == role and row["step"]), None)

    def pass_time(self, seconds: float) -> None:
        """Move the calendar. Duties sleep on monotonic timers, so a change wakes them."""
        self.offset_s += math.ceil(seconds)
        set_offset(self.offset_s)
        self._wakes += 1
        self.call("PATCH", "/v1/secrets/timer", {"keep": self._wakes % 2})

    def call(self, method: str, path: str, body: Any = None, by: str = "admin") -> dict[str, Any]:
        """Send a request that is no part of the story. Raises ConnectionError if it fails."""
        response = self.connections.call(self._credential(by), method, path, body)
        if response.status >= 300:
            raise ConnectionError(f"{method} {path}: {response.status} {response.body}")
        return response.body

    def observe(self, model: Model) -> Observation:
        """Look at everything once: first whether the managers are busy, then at the results."""
        rotations = {name: self.call("GET", f"/v1/secrets/{name}/rotation") for name in _ACCOUNTS}
        rows = self.call("GET", "/v1/secrets")["secrets"]
        files = self.read_files()
        logins = {}
        for name in _ACCOUNTS:
            in_files = {content for place, content in files.items() if place[2] == name}
            known = model.secrets[name].known_values() | in_files
            logins[name] = self.redis.accepted_passwords(name, known)
        status = self.call("GET", "/v1/status")
        tasks = {
            name: self.call("GET", f"/v1/services/{name}/tasks")["tasks"]
            for name in (model.services if model.is_restored else [PLACED])
        }
        lost = self.call("GET", "/v1/lost-versions")["lost"] if model.is_restored else []
        served = {*model.nodes_of(model.services["web"])} - model.awaited
        certificates = {
            node: one for node, one in self.read_certificates().items() if node in served
        }
        missing = [f"web has no certificate on {node}" for node in served - certificates.keys()]
        return Observation(
            now=time.time(),
            files=files,
            logins=logins,
            visible={member: self.list_secrets(member) for member in MEMBERS.values()},
            admitted=frozenset(name for name, one in self.stolen.items() if self._is_admitted(one)),
            secrets={row["name"]: _secret_report(row, rotations.get(row["name"])) for row in rows},
            findings=tuple(finding["why"] for finding in status["findings"]),
            ready_nodes=min(status["nodes"]["ready"], status["sessions_here"]),
            placed=tuple(one["node"] for one in tasks[PLACED] if one["desired_state"] == "running"),
            mounted=dict(_mounted_versions(tasks)),
            lost=frozenset(_lost_files(lost)),
            distrust=(*missing, *find_distrust(certificates)),
        )

    def read_certificates(self) -> dict[str, CertificateSet]:
        found = {node: look_at_certificate(one.mount("web")) for node, one in self.agents.items()}
        return {node: one for node, one in found.items() if one is not None}

    def read_files(self) -> dict[tuple[str, str, str], str]:
        """Return every file of every service, also on nodes that should have none."""
        files = {}
        for node, agent in self.agents.items():
            for service in _visible_entries(agent.run_dir / "secrets"):
                for file in _visible_entries(service):
                    content = agent.read(service.name, file.name)
                    if content is not None and file.name not in CERTIFICATE_FILES:
                        files[node, service.name, file.name] = content.decode(errors="replace")
        return files

    def save_logs(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        for process in (self.manager, self.redis, *self.agents.values()):
            shutil.copy(process.log, directory / f"{process.name}.log")
        with contextlib.suppress(OSError):
            said = {path: self.call("GET", f"/v1/{path}") for path in ("status", "secrets")}
            (directory / "reports.json").write_text(json.dumps(said, indent=1))

    def _as_root(self, *words: str, key_file: str) -> None:
        socket = str(self.manager.admin_socket)
        self._shell.ok(*words, "--unlock-key-file", key_file, "--admin-socket", socket)

    def _credential(self, operator: str) -> Credential:
        if operator not in self._credentials:
            context = ContextFiles(read_settings(self._shell.env)).load(operator)
            control = tuple(map(base64.b64decode, context.control))
            chain, key = context.chain_pem.encode(), context.key_pem.reveal()
            self._credentials[operator] = Credential(chain, key, control)
        return self._credentials[operator]

    def _node_credential(self, node: str) -> Credential:
        identity = DataDirectory(self.agents[node].data_dir).load_identity()
        if identity is None:
            return Credential(b"", b"", ())
        return Credential(identity.chain_pem, identity.key_pem, identity.bundle.control)

    def _trusting(self, credential: Credential) -> Credential:
        """Whoever has an old certificate does not insist on the manager's old authority."""
        return replace(credential, control=self._credential("admin").control)

    def list_secrets(self, member: str) -> frozenset[str]:
        response = self.connections.call(self._credential(member), "GET", "/v1/secrets")
        if response.status == 403:
            return frozenset()
        return frozenset(row["name"] for row in response.body["secrets"])

    def _is_admitted(self, credential: Credential) -> bool:
        with (
            contextlib.suppress(ConnectionError, ssl.SSLError),
            contextlib.closing(RawSession(self.manager, self._trusting(credential))) as session,
        ):
            session.send(hello())
            return isinstance(session.receive(), wire.Welcome)
        return False

    def _write_hooks(self) -> Path:
        directory = self.cluster.base / "hooks"
        directory.mkdir(mode=0o755)
        files = {"redis.password": HOOK_PASSWORD, PROGRAM_HOOK: "#!/bin/sh\ncat >/dev/null\n"}
        for name in _ACCOUNTS:
            fields = {
                "type": "redis", "address": self.redis.socket, "user": HOOK_USER,
                "password_file": "redis.password", "account": name, "secret": name,
            }  # fmt: skip
            files[f"{name}.toml"] = "".join(f'{key} = "{one}"\n' for key, one in fields.items())
        for name, content in files.items():
            (directory / name).write_text(content)
            (directory / name).chmod(0o700 if name == PROGRAM_HOOK else 0o600)
        return directory


@contextlib.contextmanager
def new_stage() -> Iterator[Stage]:
    """Give a cluster that is set up; every process ends and every mount goes afterwards."""
    set_offset(0)
    with empty_cluster() as cluster:
        redis = RedisServer(cluster.base / "redis", _ACCOUNTS)
        stage = Stage(cluster, redis)
        with stage.connections, contextlib.ExitStack() as stack:
            stack.callback(redis.kill)
            stage.set_up()
            yield stage


def _visible_entries(directory: Path) -> list[Path]:
    try:
        return [entry for entry in directory.iterdir() if not entry.name.startswith(".")]
    except (FileNotFoundError, NotADirectoryError):
        return []


def _mounted_versions(tasks: dict[str, list[dict[str, Any]]]) -> Iterator[tuple[Place, int]]:
    for service, rows in tasks.items():
        for task in rows:
            for one in task["references"] if task["desired_state"] == "running" else ():
                if one["version_mounted"] is not None:
                    yield (task["node"], service, one["target"]), one["version_mounted"]


def _lost_files(rows: list[dict[str, Any]]) -> Iterator[tuple[str, str, str, int]]:
    for row in rows:
        for held in row.get("held", ()):
            for service in held["services"]:
                yield held["node"], service, row["secret"], held["version"]


def _secret_report(row: dict[str, Any], progress: dict[str, Any] | None) -> SecretReport:
    versions, rotation = row["versions"], row["rotation"] or {}
    next_at = _seconds((row["schedule"] or {}).get("next_at"))
    ends = (_seconds(one["retire_at"]) for one in versions if one["state"] == "active")
    return SecretReport(
        primary=next(one["number"] for one in versions if one["state"] == "primary"),
        versions=tuple(one["number"] for one in versions),
        destroyed=frozenset(one["number"] for one in versions if one["value"] == "destroyed"),
        must_rotate=bool(row["must_rotate"]),
        step=rotation.get("step", ""),
        failing=rotation.get("failing", False),
        is_busy=_is_busy(row) or (progress is not None and _is_busy(progress)),
        next_at=next_at,
        deadlines=(next_at, *ends),
    )


def _is_busy(progress: dict[str, Any]) -> bool:
    rotation = progress["rotation"] or {"step": "done"}
    if "revocations" not in progress:
        return rotation["step"] not in {"retire", "done", "failed"}
    states = {one["version"]: one["state"] for one in progress["revocations"]}
    if {"due", "failing"} & {*states.values()}:
        return True
    if rotation["step"] == "retire":
        return states.get(rotation["previous"]) != "overlap"
    return rotation["step"] not in {"done", "failed"} or progress["queued"] is not None


def _seconds(iso_time: str | None) -> float:
    return datetime.fromisoformat(iso_time).timestamp() if iso_time else math.inf
