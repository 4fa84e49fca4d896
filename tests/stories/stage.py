"""The real cluster of a story: one manager, three agents, two teams and Redis, and a shell."""

import base64
import contextlib
import json
import math
import shlex
import shutil
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from strongroom.cluster.client.context_files import ContextFiles, read_settings
from strongroom.cluster.protocol import wire
from tests.stories.clock import set_offset
from tests.stories.model import (
    HOUR,
    MEMBERS,
    NODES,
    Model,
    Observation,
    Secret,
    SecretReport,
    Service,
    Version,
)
from tests.stories.redis_server import HOOK_PASSWORD, HOOK_USER, RedisServer
from tests.support.attacker import RawSession, hello
from tests.support.command_line import CommandLine, Done
from tests.support.kept_open import KeptOpen
from tests.support.running import AgentProcess, Credential, RunningCluster, empty_cluster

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
        "--secret source=api-key,previous --detach"
    ),
    (
        "service create shop -l team=red --global --constraint node.name!=n1 --secret cache "
        "--secret source=cookie,previous --detach"
    ),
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
        self._credentials: dict[str, Credential] = {}
        self._wakes = 0

    def set_up(self) -> None:
        self.redis.start()
        self._as_root("init", "--engine", "sqlite", "--context", "admin")
        for node in NODES:
            self.join(node)
        for member in MEMBERS.values():
            token = self.call("POST", "/v1/operators", {"name": member, "role": "member"})["token"]
            enrol = ("operator", "enrol", "--manager", self.manager.join, "--context", member)
            self._shell.ok(*enrol, stdin=token.encode())
        self.call("POST", "/v1/secrets?name=timer", b"unused")
        for line in _SET_UP:
            words = line.split()
            self._shell.ok("--context", "admin", *words, stdin=f"first-{words[2]}".encode())

    def run(self, line: str, *, by: str = "admin", stdin: str = "") -> Done:
        """Type a `strongroom` command as an operator."""
        words = shlex.split(line)
        done = self._shell.run("--context", by, *words, stdin=stdin.encode())
        pipe = f"printf {stdin} | " if stdin else ""
        context = "" if by == "admin" else f"--context {by} "
        code = f"  # exit {done.code}" if done.code else ""
        self.transcript.append(f"{pipe}strongroom {context}{line}{code}")
        return done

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

    def start_manager(self) -> None:
        self.connections.close()
        self.manager.start()
        self._as_root("unlock")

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
        return Observation(
            now=time.time(),
            files=files,
            logins=logins,
            visible={member: self._list_secrets(member) for member in MEMBERS.values()},
            admitted=frozenset(name for name, one in self.stolen.items() if self._is_admitted(one)),
            secrets={row["name"]: _secret_report(row, rotations.get(row["name"])) for row in rows},
            findings=tuple(finding["why"] for finding in status["findings"]),
            ready_nodes=min(status["nodes"]["ready"], status["sessions_here"]),
        )

    def read_files(self) -> dict[tuple[str, str, str], str]:
        """Return every file of every service, also on nodes that should have none."""
        files = {}
        for node, agent in self.agents.items():
            for service in _visible_entries(agent.run_dir / "secrets"):
                for file in _visible_entries(service):
                    if (content := agent.read(service.name, file.name)) is not None:
                        files[node, service.name, file.name] = content.decode(errors="replace")
        return files

    def save_logs(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        for process in (self.manager, self.redis, *self.agents.values()):
            shutil.copy(process.log, directory / f"{process.name}.log")
        with contextlib.suppress(OSError):
            said = {path: self.call("GET", f"/v1/{path}") for path in ("status", "secrets")}
            (directory / "reports.json").write_text(json.dumps(said, indent=1))

    def _as_root(self, *words: str) -> None:
        socket = str(self.manager.admin_socket)
        self._shell.ok(*words, "--unlock-key-file", "unlock.key", "--admin-socket", socket)

    def _credential(self, operator: str) -> Credential:
        if operator not in self._credentials:
            context = ContextFiles(read_settings(self._shell.env)).load(operator)
            control = tuple(map(base64.b64decode, context.control))
            chain, key = context.chain_pem.encode(), context.key_pem.reveal()
            self._credentials[operator] = Credential(chain, key, control)
        return self._credentials[operator]

    def _list_secrets(self, member: str) -> frozenset[str]:
        response = self.connections.call(self._credential(member), "GET", "/v1/secrets")
        if response.status == 403:
            return frozenset()
        return frozenset(row["name"] for row in response.body["secrets"])

    def _is_admitted(self, credential: Credential) -> bool:
        with (
            contextlib.suppress(ConnectionError),
            contextlib.closing(RawSession(self.manager, credential)) as session,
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
