"""Defines `Stage`, the test environment in which random operator actions run.

It consists of managers, three agents, two teams, a Redis server and a command line.
"""

import abc
import base64
import contextlib
import json
import math
import shlex
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from strongroom.cluster.client.context_files import ContextFiles, read_settings
from strongroom.cluster.protocol.ids import Revision
from tests.harness.clusters.command_line import CommandLine, CommandResult
from tests.harness.clusters.kept_open import ConnectionPool
from tests.harness.clusters.running import (
    Credential,
)
from tests.search.faults.certificates import FILES as CERTIFICATE_FILES
from tests.search.faults.certificates import CertificateSet, find_distrust, read_certificate_set
from tests.search.stories.model import (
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
from tests.search.stories.recovery import Place
from tests.search.stories.redis_server import HOOK_PASSWORD, HOOK_USER, RedisServer

PROGRAM_HOOK: Final = "accept-all"
ACCOUNTS: Final = {"db": "first-db", "cache": "first-cache"}
_SET_UP: Final = (
    "team create blue --member alice --grant team=blue:control",
    "team create red --member bob --grant team=red:control",
    "secret create db - -l team=blue --generate password --hook db --overlap 1h --rotate-every 3h",
    # With the default, few stories would last until a value is destroyed.
    "secret create cache - --keep 1 -l team=red --generate password --hook cache",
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


def build_initial_model(now: float) -> Model:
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


class Stage(abc.ABC):
    """A test cluster that runs operator commands, records them, and observes their results."""

    pauses_s = (0.0, 0.01, 0.02, 0.03, 0.05, 0.08, 0.12, 0.2, 0.3, 0.5)
    """The polling intervals while waiting for a stable cluster. The last interval is repeated."""

    def __init__(self, base: Path, shell: CommandLine, redis: RedisServer) -> None:
        self.base, self.redis = base, redis
        self.addresses: dict[str, tuple[str, str]] = {}
        """The API address and the join address of each manager, by name."""
        self.contexts = ContextFiles(read_settings(shell.env))
        self.stolen: dict[str, Credential] = {}
        """The certificate that each node had when it was last evicted."""
        self.transcript: list[str] = []
        self.offset_s = 0.0
        self._shell = shell
        self._connections: dict[str, ConnectionPool] = {}
        self._credentials: dict[str, Credential] = {}
        self._revision = ""
        """The newest store revision that any command has seen.

        It is sent with later requests, so that no manager responds with older data.
        """
        self._wakes = self._rests = 0

    @abc.abstractmethod
    def join(self, node: str) -> None:
        """Start a node with an empty data directory."""

    @abc.abstractmethod
    def restart_agent(self, node: str, how: str) -> None: ...

    @abc.abstractmethod
    def secrets_directory(self, node: str) -> Path: ...

    @abc.abstractmethod
    def list_ended(self) -> list[str]:
        """Return the names of the managers and agents that exited without being stopped."""

    @abc.abstractmethod
    def list_healthy(self) -> list[str]:
        """Return the names of the managers that are currently expected to serve requests."""

    @abc.abstractmethod
    def move_calendar(self, seconds: float) -> None: ...

    @abc.abstractmethod
    def is_admitted(self, credential: Credential) -> bool:
        """Return whether a manager accepts a session with the node certificate `credential`."""

    def may_skip_timers(self) -> bool:
        """Return whether the fake clock may be advanced to avoid waiting for a manager's timer."""
        return True

    def note_rest(self, _seen: Observation) -> None:
        """Record that the cluster is stable and matches the model."""
        self._rests += 1

    @property
    def observed(self) -> str:
        """The name of the manager to query for the cluster's state. The managers take turns."""
        healthy = self.list_healthy()
        return healthy[self._rests % len(healthy)]

    def connect(self, manager: str) -> ConnectionPool:
        return self._connections.setdefault(manager, ConnectionPool(self.addresses[manager][0]))

    def disconnect(self) -> None:
        while self._connections:
            self._connections.popitem()[1].close()

    def close(self) -> None:
        self.disconnect()
        self.redis.kill()

    def set_up(self) -> None:
        """Create the teams, secrets and services; the nodes and the admin must exist already."""
        self.redis.start()
        for member in MEMBERS.values():
            self.enrol(member)
        self.call("POST", "/v1/secrets?name=timer", b"unused")
        for line in _SET_UP:
            words = line.split()
            self._shell.ok("--context", "admin", *words, stdin=f"first-{words[2]}".encode())

    def run(self, line: str, *, by: str = "admin", stdin: str = "") -> CommandResult:
        """Run the `strongroom` command `line` as the operator `by`, and log it in `transcript`."""
        words = shlex.split(line)
        done = self._shell.run("--context", by, *words, stdin=stdin.encode())
        self._credentials.pop(by, None)  # any command may renew it
        revisions = filter(None, (self._revision, self.contexts.seen(by).revision))
        self._revision = max(revisions, key=_parse_revision, default="")
        pipe = f"printf {stdin} | " if stdin else ""
        context = "" if by == "admin" else f"--context {by} "
        code = f"  # exit {done.code}" if done.code else ""
        self.record(f"{pipe}strongroom {context}{line}{code}")
        return done

    def pass_on_revision(self, operator: str) -> None:
        """Make the next command of `operator` see all earlier writes, whoever made them.

        Before 0.9.0, an operator's reads are only sure to be as recent as the revision that their
        CLI has saved. This method sets that revision to the newest that any operator has seen.
        """
        seen = self.contexts.seen(operator)
        if self._revision not in {"", seen.revision}:
            self.contexts.remember(operator, seen._replace(revision=self._revision))

    def enrol(self, member: str) -> None:
        token = self.call("POST", "/v1/operators", {"name": member, "role": "member"})["token"]
        _, address = self.addresses[self.observed]
        enrol = ("operator", "enrol", "--manager", address, "--context", member)
        self._shell.ok(*enrol, stdin=token.encode())

    def record(self, line: str) -> None:
        self.transcript.append(line)

    def note(self, what: str) -> None:
        """Add the comment `what` to the transcript of the commands that the test has run."""
        self.record(f"# {what}")

    def change_redis_user(self, account: str, rule: str) -> None:
        self.redis.change_user(account, rule)
        self.record(f"redis-cli ACL SETUSER {account} '{rule}'; redis-cli ACL SAVE")

    def pass_time(self, seconds: float) -> None:
        """Advance the fake wall clock by `seconds`, and wake the managers' background jobs.

        Those jobs sleep on monotonic timers, which ignore the jump. So this method wakes them with
        a small write to the store.
        """
        self.move_calendar(math.ceil(seconds))
        self.offset_s += math.ceil(seconds)
        self._wakes += 1
        self.call("PATCH", "/v1/secrets/timer", {"keep": self._wakes % 2})

    def call(
        self, method: str, path: str, body: Any = None, by: str = "admin", at: str = ""
    ) -> dict[str, Any]:
        """Send an API request as the operator `by`, and return the response body.

        `at` names the manager to ask; the default is `self.observed`. The request does not appear
        in the transcript. Raises ConnectionError if it fails.
        """
        headers = {"strongroom-revision": self._revision} if self._revision else {}
        connection = self.connect(at or self.observed)
        response = connection.call(self.credential(by), method, path, body, headers)
        if response.status >= 300:
            raise ConnectionError(f"{method} {path}: {response.status} {response.body}")
        return response.body

    def observe(self, model: Model) -> Observation:
        """Return a snapshot of the cluster's files, Redis passwords and API responses.

        The snapshot is not atomic, so the rotations are read before the files and passwords. A
        rotation that appears as finished is then sure to be reflected in both.
        """
        began_s = time.monotonic()
        rotations = {name: self.call("GET", f"/v1/secrets/{name}/rotation") for name in ACCOUNTS}
        rows = self.call("GET", "/v1/secrets")["secrets"]
        files = self.read_files()
        logins = {}
        for name in ACCOUNTS:
            in_files = {content for place, content in files.items() if place[2] == name}
            known = model.secrets[name].known_values() | in_files
            logins[name] = self.redis.accepted_passwords(name, known)
        status = self.call("GET", "/v1/status")
        tasks = {
            name: self.call("GET", f"/v1/services/{name}/tasks")["tasks"]
            for name in (model.services if model.is_restored else [PLACED])
        }
        lost = self.call("GET", "/v1/lost-versions")["lost"] if model.is_restored else []
        served = {*model.nodes_of(model.services["web"])} - model.awaited - model.away
        certificates = {
            node: found for node, found in self.read_certificates().items() if node in served
        }
        missing = [f"web has no certificate on {node}" for node in served - certificates.keys()]
        names = {manager["id"]: manager["name"] for manager in status["managers"]}
        nodes = self.call("GET", "/v1/nodes")["nodes"]
        sessions = {
            node["name"]: names.get(node["manager"]) for node in nodes if node["state"] == "ready"
        }
        ready = status["nodes"]["ready"] - len(sessions.keys() & model.away)
        return Observation(
            monotonic_s=began_s,
            sessions=sessions,
            now=time.time(),
            files=files,
            logins=logins,
            visible={member: self.list_secrets(member) for member in MEMBERS.values()},
            admitted=frozenset(
                name for name, credential in self.stolen.items() if self.is_admitted(credential)
            ),
            secrets={row["name"]: _build_report(row, rotations.get(row["name"])) for row in rows},
            findings=tuple(finding["why"] for finding in status["findings"]),
            ready_nodes=ready,
            placed=tuple(
                task["node"] for task in tasks[PLACED] if task["desired_state"] == "running"
            ),
            mounted=dict(_list_mounted_versions(tasks)),
            lost=frozenset(_list_lost_files(lost)),
            distrust=(*missing, *find_distrust(certificates)),
        )

    def read_certificates(self) -> dict[str, CertificateSet]:
        found = {node: read_certificate_set(self.secrets_directory(node) / "web") for node in NODES}
        return {node: files for node, files in found.items() if files is not None}

    def read_files(self) -> dict[tuple[str, str, str], str]:
        """Return the content of every secret file on any node, keyed by (node, service, name)."""
        files = {}
        for node in NODES:
            for service in _list_visible_entries(self.secrets_directory(node)):
                for file in _list_visible_entries(service):
                    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                        if file.name not in CERTIFICATE_FILES:
                            files[node, service.name, file.name] = file.read_text(errors="replace")
        return files

    def save_logs(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        with contextlib.suppress(OSError):
            reports = {path: self.call("GET", f"/v1/{path}") for path in ("status", "secrets")}
            (directory / "reports.json").write_text(json.dumps(reports, indent=1))

    def credential(self, operator: str) -> Credential:
        if operator not in self._credentials:
            context = self.contexts.load(operator)
            control = tuple(map(base64.b64decode, context.control))
            chain, key = context.chain_pem.encode(), context.key_pem.reveal()
            self._credentials[operator] = Credential(chain, key, control)
        return self._credentials[operator]

    def list_secrets(self, member: str) -> frozenset[str]:
        response = self.connect(self.observed).call(self.credential(member), "GET", "/v1/secrets")
        if response.status == 403:
            return frozenset()
        if response.status != 200:
            raise ConnectionError(f"{member} lists secrets: {response.status} {response.body}")
        return frozenset(row["name"] for row in response.body["secrets"])

    def write_hooks(self) -> Path:
        directory = self.base / "hooks"
        directory.mkdir(mode=0o755)
        files = {"redis.password": HOOK_PASSWORD, PROGRAM_HOOK: "#!/bin/sh\ncat >/dev/null\n"}
        for name in ACCOUNTS:
            fields = {
                "type": "redis", "address": self.redis.socket, "user": HOOK_USER,
                "password_file": "redis.password", "account": name, "secret": name,
            }  # fmt: skip
            files[f"{name}.toml"] = "".join(f'{key} = "{value}"\n' for key, value in fields.items())
        for name, content in files.items():
            (directory / name).write_text(content)
            (directory / name).chmod(0o700 if name == PROGRAM_HOOK else 0o600)
        return directory


def _parse_revision(text: str) -> tuple[int, int]:
    revision = Revision.parse(text)
    return revision.incarnation.counter, revision.number


def _list_visible_entries(directory: Path) -> list[Path]:
    try:
        return [entry for entry in directory.iterdir() if not entry.name.startswith(".")]
    except FileNotFoundError, NotADirectoryError:
        return []


def _list_mounted_versions(tasks: dict[str, list[dict[str, Any]]]) -> Iterator[tuple[Place, int]]:
    for service, rows in tasks.items():
        for task in rows:
            for reference in task["references"] if task["desired_state"] == "running" else ():
                if reference["version_mounted"] is not None:
                    yield (task["node"], service, reference["target"]), reference["version_mounted"]


def _list_lost_files(rows: list[dict[str, Any]]) -> Iterator[tuple[str, str, str, int]]:
    for row in rows:
        for held in row.get("held", ()):
            for service in held["services"]:
                yield held["node"], service, row["secret"], held["version"]


def _build_report(row: dict[str, Any], progress: dict[str, Any] | None) -> SecretReport:
    versions, rotation = row["versions"], row["rotation"] or {}
    next_at = _parse_time((row["schedule"] or {}).get("next_at"))
    ends = (
        _parse_time(version["retire_at"]) for version in versions if version["state"] == "active"
    )
    return SecretReport(
        primary=next(version["number"] for version in versions if version["state"] == "primary"),
        versions=tuple(version["number"] for version in versions),
        destroyed=frozenset(
            version["number"] for version in versions if version["value"] == "destroyed"
        ),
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
    states = {revocation["version"]: revocation["state"] for revocation in progress["revocations"]}
    if {"due", "failing"} & {*states.values()}:
        return True
    if rotation["step"] == "retire":
        return states.get(rotation["previous"]) != "overlap"
    return rotation["step"] not in {"done", "failed"} or progress["queued"] is not None


def _parse_time(iso_time: str | None) -> float:
    return datetime.fromisoformat(iso_time).timestamp() if iso_time else math.inf
