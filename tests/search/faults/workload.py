"""The seeded random workload that several clients run concurrently during faults.

The clients create, change and remove secrets and services, label and drain nodes, and request
secrets as nodes do. Each secret value begins with a unique line, its *mark*, which identifies the
secret and the write that stored the value.
"""

import math
import random
import ssl
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from tests.harness.clusters.issuing import IssueCaller
from tests.harness.clusters.running import Credential, parse_node_id
from tests.search.faults.client import ApiResponse, Client, NewestRevision, UnresolvedWrite
from tests.search.faults.cluster import FaultCluster
from tests.search.faults.history import History, Operation

CHAIN_SECRETS: Final = ("s0", "s1", "s2", "s3")
CHURN_SECRETS: Final = ("c0", "c1")
FIXED_SERVICES: Final = ("v0", "v1", "v2")
CHURN_SERVICES: Final = ("w0", "w1")
EVERYWHERE: Final = "g0"
"""The name of a service that runs on all nodes except drained nodes."""
BOTH: Final = "s0"
"""The secret of which the service `EVERYWHERE` gets two versions: primary and previous."""
LASTING: Final = "k0"
"""The name of a service whose files must never disappear, because its node is never drained."""
LEASED: Final = "d0"
"""The name of a global service whose secret file is wiped when the file's lease expires."""
LEASE_S: Final = 30.0
SERVICES: Final = (*FIXED_SERVICES, *CHURN_SERVICES, EVERYWHERE, LASTING, LEASED)
UIDS: Final = {name: 31_000 + number for number, name in enumerate(SERVICES)}
LONGEST: Final = 3000
OVERLAPPING: Final = 0.4
"""The fraction of rotations that leave the previous version active for a while."""
RESOLVING_S: Final = 300.0
"""The timeout for resolving all writes with unknown outcomes, while no fault is active."""
PAUSE_S: Final = 0.06
ISSUER_PAUSE_S: Final = 0.2
"""The maximum pause between requests, for the test client that acts as a node."""
FINISHING_S: Final = 300.0
"""How long to wait for a client thread to finish its last operation.

The wait is generous, because an unfinished operation would be missing from the history.
"""


def build_key(kind: str, name: str) -> str:
    """Return the string that identifies an object in the history, such as "secret:s0"."""
    return f"{kind}:{name}"


@dataclass(slots=True)
class Workload:
    """The client threads of a run, and their shared history and state."""

    cluster: FaultCluster
    seed: int
    clients: int = 6
    first_version: int = 1
    """The lowest version number that a secret's rotation can create; higher after a restore."""
    history: History = field(default_factory=History)
    newest: NewestRevision = field(default_factory=NewestRevision)
    began: float = field(default_factory=time.monotonic)
    values: dict[str, tuple[str, int | None]] = field(default_factory=dict)
    """Maps the unique first line of each written value to (secret name, version).

    The version is None until the write is acknowledged.
    """
    service_names: dict[str, str] = field(default_factory=dict)
    """Maps the id of every successfully created service to the service's name."""
    failures: list[str] = field(default_factory=list)
    unresolved: list[UnresolvedWrite] = field(default_factory=list)
    _stop: threading.Event = field(default_factory=threading.Event)
    _threads: list[threading.Thread] = field(default_factory=list)
    _operator: tuple[Credential, ssl.SSLContext] | None = None
    _nodes: dict[str, tuple[int, ssl.SSLContext]] = field(default_factory=dict)
    _issue_callers: dict[str, IssueCaller] = field(default_factory=dict)

    def client(self, name: str, gives_up: float = 0.1) -> Client:
        """Create a test client, whose random choices depend only on the run's seed and `name`.

        `gives_up` is the probability that the client abandons a write after a failed attempt.
        """
        return Client(
            name=name,
            history=self.history,
            newest=self.newest,
            random=random.Random(f"{self.seed}/{name}"),
            context=self._context,
            endpoints=lambda: [manager.api for manager in self.cluster.managers],
            began=self.began,
            gives_up=gives_up,
            unresolved=self.unresolved,
        )

    def _context(self) -> ssl.SSLContext:
        credential = self.cluster.operator
        assert credential is not None
        if self._operator is None or self._operator[0] != credential:
            self._operator = credential, credential.context()
        return self._operator[1]

    def prepare(self) -> None:
        """Create the secrets and services that exist throughout the run."""
        user = Actions(self, self.client("prepare", gives_up=0))
        for secret in CHAIN_SECRETS:
            user.create_secret(secret)
        for service in (*FIXED_SERVICES, EVERYWHERE, LASTING, LEASED):
            user.create_service(service)

    def start(self) -> None:
        """Start the client threads, and one extra thread that only fetches secrets as a node.

        The extra thread looks for stale data from a manager that is cut off. Ordinary clients
        rarely read from such a manager, because their first write to it hangs.
        """
        plans = [(f"client{number}", Actions.act, PAUSE_S) for number in range(self.clients)]
        for plan in (*plans, ("issuer", Actions.issue_any, ISSUER_PAUSE_S)):
            thread = threading.Thread(target=self._run, args=plan, daemon=True)
            self._threads.append(thread)
            thread.start()

    def stop(self) -> None:
        """Stop the clients, and wait for their current operations."""
        self._stop.set()
        for thread in self._threads:
            join_thread(thread, self.failures)

    def resolve(self, quiet_s: float) -> None:
        """Resend each write whose outcome is unknown, to find out whether it took effect.

        Call this only while no fault is active. Writes sent within the last `quiet_s` seconds are
        skipped, because they might still be in progress. So `quiet_s` must exceed the longest time
        that a write can take.
        """
        client = self.client("settler", gives_up=0)
        until = time.monotonic() + RESOLVING_S
        for left in [write for write in self.unresolved if write.sent_at < client.now() - quiet_s]:
            if time.monotonic() > until:
                self.failures.append("writes cannot be settled although all is at rest")
                break
            client.resolve(left)
            self.unresolved.remove(left)

    def record_unresolved(self) -> None:
        """Add the writes in `unresolved` to the history as "unknown", without resending them."""
        for left in self.unresolved:
            self.history.add(left.operation)
        self.unresolved.clear()

    def quiet_s(self) -> float:
        """Return the seconds since the most recent attempt to send a write whose outcome is
        unknown.
        """
        now = time.monotonic() - self.began
        return now - max((left.sent_at for left in self.unresolved), default=-math.inf)

    def read_all(self) -> None:
        """Read every secret, service and node, so that the history reveals any lost write."""
        user = Actions(self, self.client("final", gives_up=0))
        for _ in range(2):
            for secret in (*CHAIN_SECRETS, *CHURN_SECRETS):
                user.read_secret(secret)
            for service in SERVICES:
                user.read_service(service)
            for agent in self.cluster.agents:
                user.read_node(agent.name)

    def learn(self) -> None:
        """Learn from the recorded responses which version numbers and service ids were assigned.

        They are stored in `self.values` and `self.service_names`.
        """
        for operation in self.history.operations:
            if (
                operation.action == "create"
                and operation.key.startswith("service:")
                and operation.outcome == "ok"
            ):
                self.service_names[operation.value] = operation.key.removeprefix("service:")
            mark = operation.value if operation.action == "issue" else operation.argument
            if operation.outcome == "ok" and operation.result is not None and mark in self.values:
                secret, known = self.values[mark]
                if known not in {None, operation.result}:
                    self.failures.append(
                        f"{secret}/{known} was issued as version {operation.result}"
                    )
                self.values[mark] = (secret, operation.result)

    def node_context(self, name: str) -> ssl.SSLContext:
        """Return a TLS context with the current certificate of the node `name`."""
        agent = next(agent for agent in self.cluster.agents if agent.name == name)
        written = (agent.data_dir / "identity.json").stat().st_mtime_ns
        found = self._nodes.get(name)
        if found is None or found[0] != written:
            found = (written, Credential.load_from_node(agent.data_dir).context())
            self._nodes[name] = found
        return found[1]

    def issue_caller(self, name: str) -> IssueCaller:
        """Return the `IssueCaller` that requests and decrypts secrets for the node `name`."""
        if name not in self._issue_callers:
            agent = next(agent for agent in self.cluster.agents if agent.name == name)
            node_id = parse_node_id(Credential.load_from_node(agent.data_dir))
            self._issue_callers[name] = IssueCaller(node_id)
        return self._issue_callers[name]

    def _run(self, name: str, act: Callable[[Actions], None], pause_s: float) -> None:
        client = self.client(name)
        user = Actions(self, client)
        try:
            while not self._stop.is_set():
                act(user)
                time.sleep(client.random.uniform(0, pause_s))
        except Exception as error:  # a broken client would make a run that proves nothing
            self.failures.append(f"{name} broke: {type(error).__name__}: {error}")
            raise


def join_thread(thread: threading.Thread, failures: list[str]) -> None:
    """Wait for a client's `thread` to end; after a timeout, append a message to `failures`."""
    thread.join(FINISHING_S)
    if thread.is_alive():
        failures.append(f"{thread.name} does not finish what it does")


@dataclass(slots=True)
class Actions:
    """The operations that one client can perform."""

    workload: Workload
    client: Client

    def act(self) -> None:
        """Perform one random operation on a secret, service or node."""
        draw = self.client.random
        action, pool = draw.choices(
            [
                (self.rotate, CHAIN_SECRETS),
                (self.read_secret, (*CHAIN_SECRETS, *CHURN_SECRETS)),
                (self.issue, (*FIXED_SERVICES, EVERYWHERE)),
                (self.churn_secret, CHURN_SECRETS),
                (self.update_service, FIXED_SERVICES),
                (self.read_service, (*FIXED_SERVICES, *CHURN_SERVICES)),
                (self.roll_back, FIXED_SERVICES),
                (self.roll_secret_back, CHAIN_SECRETS),
                (self.churn_service, CHURN_SERVICES),
                (self.label_node, tuple(agent.name for agent in self.workload.cluster.agents)),
                (self.read_node, tuple(agent.name for agent in self.workload.cluster.agents)),
                (self.drain_node, tuple(agent.name for agent in self.workload.cluster.agents[1:])),
            ],
            weights=[24, 14, 16, 8, 14, 10, 3, 3, 6, 6, 4, 2],
        )[0]
        if pool:
            action(draw.choice(pool))

    # --- secrets ---

    def _value(self, secret: str) -> tuple[str, bytes]:
        mark = f"{secret}-{self.client.random.randbytes(8).hex()}"
        self.workload.values[mark] = (secret, None)
        padding = self.client.random.randbytes(self.client.random.randrange(LONGEST))
        return mark, mark.encode() + b"\n" + padding + b"\nend"

    def create_secret(self, name: str) -> None:
        """Create a secret."""
        mark, value = self._value(name)
        operation = Operation(0, "", build_key("secret", name), "create", mark)
        response = self.client.run(
            operation, "POST", f"/v1/secrets?name={name}&keep=1", value, extract_version
        )
        self._note_version(mark, name, response)

    def rotate(self, name: str) -> None:
        """Rotate a secret, sometimes with an overlap in which the previous version stays active."""
        mark, value = self._value(name)
        least = self.workload.first_version
        operation = Operation(0, "", build_key("secret", name), "rotate", mark, least=least)
        path = f"/v1/secrets/{name}/versions"
        if self.client.random.random() < OVERLAPPING:
            path += f"?overlap_s={self.client.random.uniform(0, 2):.1f}"
        self._note_version(
            mark, name, self.client.run(operation, "POST", path, value, extract_version)
        )

    def _note_version(self, mark: str, name: str, response: ApiResponse | None) -> None:
        if response is not None and response.status < 300:
            self.workload.values[mark] = (name, int(response.body["version"]))

    def read_secret(self, name: str) -> None:
        """Read a secret's newest version number."""
        operation = Operation(0, "", build_key("secret", name), "read")
        self.client.run(operation, "GET", f"/v1/secrets/{name}", None, _read_newest_version)

    def roll_secret_back(self, name: str) -> None:
        """Roll a secret back to its previous primary version."""
        operation = Operation(0, "", build_key("secret", name), "restore")
        self.client.run(
            operation, "POST", f"/v1/secrets/{name}/rollback", {}, _read_restored_version
        )

    def churn_secret(self, name: str) -> None:
        """Create, rotate or remove the secret `name`, at random. No service uses this secret."""
        draw = self.client.random.random()
        if draw < 0.4:
            self.create_secret(name)
        elif draw < 0.7:
            self.rotate(name)
        else:
            operation = Operation(0, "", build_key("secret", name), "remove")
            self.client.run(operation, "DELETE", f"/v1/secrets/{name}")

    def issue_any(self) -> None:
        """Choose a random service, and request one of its secrets with a node's certificate."""
        self.issue(self.client.random.choice((*FIXED_SERVICES, EVERYWHERE, EVERYWHERE)))

    def issue(self, service: str) -> None:
        """Pose as a random node, and request one of the secrets of `service`.

        The node does not necessarily run `service`.
        """
        agent = self.client.random.choice(self.workload.cluster.agents)
        secret = self.client.random.choice(list_references(service))
        operation = Operation(0, "", build_key("secret", secret), "issue", agent.name)
        node = replace_context(self.client, self.workload, agent.name)
        caller = self.workload.issue_caller(agent.name)
        node.run(
            operation,
            "POST",
            "/v1/issue",
            caller.build_request(service, secret),
            _build_issue_reader(caller),
        )

    # --- services ---

    def create_service(self, name: str) -> None:
        """Create a service."""
        tag = self._tag()
        operation = Operation(0, "", build_key("service", name), "create", tag)
        self.client.run(
            operation, "POST", "/v1/services", build_draft(name, tag), _read_created_service
        )

    def update_service(self, name: str) -> None:
        """Change a service's `tag` label, usually with a compare-and-set on the spec number."""
        response = self.read_service(name)
        expected = None
        if response is not None and response.status == 200 and self.client.random.random() < 0.8:
            expected = int(response.body["spec_number"])
        tag = self._tag()
        operation = Operation(0, "", build_key("service", name), "update", tag, expected)
        body = {"spec": build_draft(name, tag), "expected_spec_number": expected}
        self.client.run(operation, "PUT", f"/v1/services/{name}", body, _read_spec_number)

    def roll_back(self, name: str) -> None:
        """Roll a service back to its previous spec."""
        operation = Operation(0, "", build_key("service", name), "rollback")
        self.client.run(operation, "POST", f"/v1/services/{name}/rollback", {}, _read_spec_number)

    def read_service(self, name: str) -> ApiResponse | None:
        """Read a service."""
        operation = Operation(0, "", build_key("service", name), "read")
        return self.client.run(operation, "GET", f"/v1/services/{name}", None, _read_service_result)

    def churn_service(self, name: str) -> None:
        """Create or remove a service."""
        if self.client.random.random() < 0.5:
            self.create_service(name)
        else:
            operation = Operation(0, "", build_key("service", name), "remove")
            self.client.run(operation, "DELETE", f"/v1/services/{name}")

    # --- nodes ---

    def label_node(self, name: str) -> None:
        """Write a node's label."""
        tag = self._tag()
        operation = Operation(0, "", build_key("node", name), "assign", tag)
        self.client.run(operation, "PATCH", f"/v1/nodes/{name}", {"add_labels": {"tag": tag}})

    def read_node(self, name: str) -> None:
        """Read a node's label."""
        operation = Operation(0, "", build_key("node", name), "read")
        self.client.run(operation, "GET", f"/v1/nodes/{name}", None, _label)

    def drain_node(self, name: str) -> None:
        """Drain or activate a node, at random."""
        state = self.client.random.choice(["drain", "active", "active"])
        operation = Operation(0, "", build_key("availability", name), "assign", state)
        self.client.run(operation, "PATCH", f"/v1/nodes/{name}", {"availability": state})

    def _tag(self) -> str:
        return f"t{self.client.random.randbytes(6).hex()}"


def list_references(service: str) -> tuple[str, ...]:
    """Return the secrets of a service."""
    number = int(service[1:])
    if service == LEASED:
        return (CHAIN_SECRETS[-1],)
    return (CHAIN_SECRETS[number], CHAIN_SECRETS[(number + 1) % len(CHAIN_SECRETS)])


def list_targets(service: str) -> tuple[str, ...]:
    """Return the names of all secret files that `service` can receive."""
    both = (f"{BOTH}.previous",) if service == EVERYWHERE else ()
    return (*list_references(service), *both)


def build_draft(name: str, tag: str) -> dict[str, Any]:
    """Return the spec for creating or updating the service `name`, with `tag` as a label."""
    placed: dict[str, Any] = {"replicas": 2}
    lease = {"on_lease_loss": "wipe", "lease_s": LEASE_S} if name == LEASED else {}
    if name in {EVERYWHERE, LEASED}:
        placed = {"global": True}
    elif name == LASTING:
        placed = {"replicas": 1, "constraints": ["node.name==n1"]}
    return {
        "name": name,
        "uid": UIDS[name],
        "gid": UIDS[name],
        "labels": {"tag": tag},
        "references": [
            {"source": source, "previous": name == EVERYWHERE and source == BOTH, **lease}
            for source in list_references(name)
        ],
        **placed,
    }


def replace_context(client: Client, workload: Workload, node: str) -> Client:
    """Return a copy of `client` whose TLS context authenticates it as the node named `node`.

    The copy shares the original's random generator.
    """
    return replace(client, context=lambda: workload.node_context(node))


def extract_mark(content: bytes) -> str:
    """Return the first line of a value, which identifies it; empty if the value is truncated."""
    head, _, rest = content.partition(b"\n")
    return head.decode(errors="replace") if rest.endswith(b"\nend") else ""


def _build_result(number: int | None, value: str = "") -> Operation:
    return Operation(0, "", "", "read", result=number, value=value)


def extract_version(response: ApiResponse) -> Operation:
    """Extract the new version number from the response to creating or rotating a secret.

    The number is returned in the `result` field of an `Operation`, as `Client.run` expects.
    """
    return _build_result(int(response.body["version"]))


def _read_newest_version(response: ApiResponse) -> Operation:
    return _build_result(max(int(version["number"]) for version in response.body["versions"]))


def _read_restored_version(response: ApiResponse) -> Operation:
    return _build_result(int(response.body["version"]))


def _read_spec_number(response: ApiResponse) -> Operation:
    return _build_result(int(response.body.get("spec_number", 1)))


def _read_created_service(response: ApiResponse) -> Operation:
    return _build_result(1, str(response.body["id"]))


def _read_service_result(response: ApiResponse) -> Operation:
    labels: Mapping[str, str] = response.body["spec"]["labels"]
    return _build_result(int(response.body["spec_number"]), labels["tag"])


def _label(response: ApiResponse) -> Operation:
    return _build_result(0, response.body["labels"].get("tag", ""))


def _build_issue_reader(caller: IssueCaller) -> Callable[[ApiResponse], Operation]:
    def issued(response: ApiResponse) -> Operation:
        value = caller.decrypt_value(response.content, response.headers["strongroom-envelope"])
        return _build_result(int(response.headers["strongroom-version"]), extract_mark(value))

    return issued
