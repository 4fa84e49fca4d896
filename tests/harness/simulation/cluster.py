"""Real managers and agents on one `SkippingLoop`, over TLS on loopback."""

import asyncio
import contextlib
import itertools
import shutil
import tempfile
from base64 import b64decode
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple, cast
from unittest import mock

from structlog.testing import capture_logs
from structlog.typing import EventDict
from uvicorn.server import ServerState

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.main import Agent
from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.membership.joining import join
from strongroom.cluster.client.enrolment import context_of
from strongroom.cluster.config import Config
from strongroom.cluster.manager.lifecycle import Lifecycle
from strongroom.cluster.manager.storage.engine_start import MEMBER_DIR, Engines, StartedEngine
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.protocol import https_client
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api import admin, nodes, tokens
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.responses import checked, parse
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import Use
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.network.ports import find_free_ports
from tests.harness.simulation.network import MEMBER, acting_as
from tests.harness.simulation.shared_engine import VERSION, SharedEngine, SharedStore
from tests.harness.simulation.skipping_loop import TIMEOUT_S, LoopClock, SkippingLoop

MANAGERS = ("m1", "m2", "m3")
NODES = ("n1", "n2", "n3")
TRUST_DOMAIN = "test.strongroom"
LIMIT_S = 3_600.0
"""The maximum duration of one scenario, in simulated seconds."""


class Event(NamedTuple):
    """A log event of a manager or an agent."""

    at_s: float
    member: str
    name: str


class _OrderedSet(dict[object, None]):
    def add(self, item: object) -> None:
        self[item] = None

    def discard(self, item: object) -> None:
        self.pop(item, None)

    remove = discard


def _create_ordered_state() -> ServerState:
    """Return a server state that makes a listener close connections in a repeatable order."""
    state = ServerState()
    state.connections = cast("Any", _OrderedSet())
    return state


def _create_stable_hash() -> Callable[[object], int]:
    """Return a hash function that makes the order of sets independent of memory addresses."""
    numbers = itertools.count()
    return lambda instance: vars(instance).setdefault("_number", next(numbers))


class Cluster:
    """Simulated managers and agents, with methods to call the API as admin and to inject faults."""

    def __init__(
        self,
        root: Path,
        seed: int,
        stack: contextlib.AsyncExitStack,
        clock: LoopClock | None = None,
    ) -> None:
        self.store = SharedStore()
        self.managers: dict[str, Lifecycle] = {}
        self.events: list[Event] = []
        self.logs: dict[str, list[EventDict]] = defaultdict(list)
        """The log entries of each manager and agent, by its name."""
        self.agents: dict[str, tuple[asyncio.Task[None], asyncio.Event]] = {}
        """The task and stop event of each running agent, by node name."""
        self.uses: dict[tuple[str, str], Use] = {}
        """Whether programs use a service's files, by (node, service). The default is idle."""
        self.hook_directory: Path | None = None
        """The hook directory for new managers."""
        self.write_log: Callable[[str], object] = print
        self.root = root
        self._stack = stack
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SkippingLoop)
        self._loop = loop
        self._clock = clock or LoopClock()
        self._entropy = SeededEntropy(seed)
        stack.enter_context(capture_logs(processors=[self._record]))
        stack.enter_context(mock.patch("uvicorn.server.ServerState", _create_ordered_state))
        for kind in (asyncio.Event, asyncio.Timeout):
            stack.enter_context(mock.patch.object(kind, "__hash__", _create_stable_hash()))

    @property
    def loop(self) -> SkippingLoop:
        return self._loop

    @property
    def clock(self) -> LoopClock:
        return self._clock

    def _record(self, _logger: object, _level: str, fields: EventDict) -> EventDict:
        self.events.append(Event(self._loop.time(), MEMBER.get(), fields["event"]))
        self.logs[MEMBER.get()].append(fields)
        self.write_log(f"{self._loop.time():8.3f} {MEMBER.get()} {fields}")
        return fields

    async def start(self, managers: int = len(MANAGERS), agents: int = len(NODES)) -> None:
        await self._initialise(MANAGERS[0])
        for number in range(2, managers + 1):
            await self._add_manager(f"m{number}")
        for name in NODES[:agents]:
            await self.add_node(name)

    async def send[R](self, request: ApiRequest[R], at: str = "m1") -> R:
        """Send a request as the admin."""
        body = request.encode_body()
        response = await asyncio.to_thread(
            https_client.request,
            [self.managers[at].config.api_address],
            request.method,
            request.target,
            body=None if body is None else body.reveal(),
            headers=request.headers,
            context=self._tls,
            trust_domain=TRUST_DOMAIN,
            timeout_s=TIMEOUT_S,
        )
        return request.typed_response(parse(checked(response)))

    async def reaches_state(self, node: str, state: str, within_s: int, at: str = "m1") -> bool:
        """Return whether the manager `at` reports `state` for a node within `within_s` seconds."""
        for _ in range(within_s):
            await asyncio.sleep(1)
            if (await self.send(nodes.inspect_node(node), at))["state"] == state:
                return True
        return False

    async def find_manager_of(self, node: str) -> str:
        names = {life.serving().contents.manager_id: name for name, life in self.managers.items()}
        return names[(await self.send(nodes.inspect_node(node)))["manager"] or ""]

    def path(self, node: str, service: str, target: str) -> Path:
        return self.root / node / "secrets" / service / target

    def engine(self, manager: str) -> SharedEngine:
        return self.store.engines[self.managers[manager].config.peer_address]

    @contextlib.contextmanager
    def isolated(self, member: str) -> Iterator[None]:
        """Hold back all network traffic of a node or a manager during the block."""
        self._loop.network.isolated.add(member)
        try:
            with self.cut_off(member) if member in self.managers else contextlib.nullcontext():
                yield
        finally:
            self._loop.network.isolated.discard(member)

    @contextlib.contextmanager
    def cut_off(self, manager: str) -> Iterator[None]:
        """Disconnect a manager's storage engine from its peers, while its API stays reachable."""
        engine = self.engine(manager)
        engine.switch(cut_off=True)
        try:
            yield
        finally:
            engine.switch(cut_off=False)

    async def restart(self, manager: str, after_s: float) -> None:
        await self.stop_manager(manager)
        await asyncio.sleep(after_s)
        self.start_manager(manager)
        await self.unlock(manager)

    async def stop_manager(self, manager: str) -> None:
        await self.managers[manager].stop()

    def start_manager(self, manager: str) -> None:
        """Start a manager that was stopped. It is locked."""
        self.new_manager(self.managers[manager].config)

    async def unlock(self, manager: str) -> None:
        request = admin.UnlockRequest(unlock_key=self._unlock_key)
        with acting_as(manager):
            async for _ in self.managers[manager].unlock(request):
                pass

    async def add_node(self, name: str) -> None:
        await self.join_node(name, await self._create_token("worker"), "m1")
        assert await self.reaches_state(name, "ready", 5)

    async def join_node(self, name: str, token: str, at: str) -> None:
        """Join a new node through the manager `at`, and start its agent."""
        await self.enrol_node(name, token, [self.managers[at].config.join_address])
        self.start_agent(name)

    async def enrol_node(self, name: str, token: str, addresses: Sequence[str]) -> None:
        shutil.rmtree(self.root / name, ignore_errors=True)
        data, *_ = self._create_directories(name, "data", "run", "secrets")
        with acting_as(name):
            await asyncio.to_thread(
                join, addresses, JoinToken.parse(token), name, DataDirectory(data)
            )

    def start_agent(self, node: str) -> None:
        data, run, secrets = (self.root / node / name for name in ("data", "run", "secrets"))
        config = AgentConfig(data, run, MountKind.GIVEN, secrets, unisolated=True)
        stop = asyncio.Event()
        with acting_as(node):
            agent = Agent(
                config,
                self._clock,
                self._new_entropy(),
                find_use=lambda service: self.uses.get((node, service), Use.IDLE),
            )
            self.agents[node] = self._loop.create_task(agent.run(stop)), stop
        self._stack.push_async_callback(self.stop_agent, node)

    async def stop_agent(self, node: str) -> None:
        """Stop a node's agent if it is running, and keep the node's files."""
        if node in self.agents:
            task, stop = self.agents.pop(node)
            stop.set()
            await asyncio.wait_for(task, 30)

    async def _initialise(self, name: str) -> None:
        key = new_key()
        with acting_as(name):
            life = self.new_manager(self.new_config(name))
            self._unlock_key = life.new_unlock_key()
            request = admin.InitRequest(
                unlock_key=self._unlock_key,
                engine="etcd",
                trust_domain=TRUST_DOMAIN,
                operator="ada",
                csr=make_csr(key),
            )
            reply = await life.init(request)
        ada = context_of("ada", reply, SecretBytes(key_to_pem(key)), self._entropy)
        self.admin_context = ada
        control = tuple(map(b64decode, ada.control))
        self._tls = client_context(control, ada.chain_pem.encode(), key_to_pem(key))

    async def _add_manager(self, name: str) -> None:
        request = admin.JoinRequest(
            unlock_key=self._unlock_key,
            token=await self._create_token("manager"),
            managers=[self.managers["m1"].config.join_address],
        )
        with acting_as(name):
            async for _ in self.new_manager(self.new_config(name)).join(request):
                pass

    async def _create_token(self, role: Literal["worker", "manager"]) -> str:
        made = await self.send(tokens.create_token(body=tokens.TokenDraft(role=role)))
        return made["token"] or ""

    def new_config(self, name: str) -> Config:
        data, run = self._create_directories(name, "data", "run")
        api, joining, peer = (Address("127.0.0.1", port) for port in find_free_ports(3))
        self._loop.network.listeners |= {api.port: name, joining.port: name}
        hooks = self.hook_directory
        return Config(name, "127.0.0.1", data, run, api, joining, peer, hook_directory=hooks)

    def new_manager(self, config: Config) -> Lifecycle:
        engines = Engines(self._start_engine, lambda _config: asyncio.sleep(0, VERSION))
        life = Lifecycle(config, self._clock, self._new_entropy(), engines)
        self.managers[config.name] = life
        self._stack.push_async_callback(life.stop)
        return life

    async def _start_engine(self, config: Config, *_args: object, **_more: object) -> StartedEngine:
        # `unlock` looks for etcd's log.
        log_dir = config.engine_dir / MEMBER_DIR / "member" / "wal"
        log_dir.mkdir(parents=True, exist_ok=True)
        (log_dir / "0.wal").touch()
        engine = self.store.start(config.name, config.peer_address)
        return StartedEngine(engine, etcd=engine)

    def _new_entropy(self) -> SeededEntropy:
        return SeededEntropy(int.from_bytes(self._entropy.token(8)))

    def _create_directories(self, member: str, *names: str) -> list[Path]:
        made = [self.root / member / name for name in names]
        for directory in made:
            directory.mkdir(mode=0o700, parents=True)
        return made


def simulate[R](
    story: Callable[[Cluster], Awaitable[R]], seed: int, managers: int = 3, agents: int = 3
) -> R:
    """Run the coroutine function `story` on a new simulated cluster, and return its result."""

    async def run(root: Path) -> R:
        async with contextlib.AsyncExitStack() as stack, asyncio.timeout(LIMIT_S):
            cluster = Cluster(root, seed, stack)
            await cluster.start(managers, agents)
            result = await story(cluster)
            assert not any(life.failed.is_set() for life in cluster.managers.values())
        return result

    # An agent writes secrets only to a tmpfs.
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as root,
        asyncio.Runner(loop_factory=SkippingLoop) as runner,
    ):
        return runner.run(run(Path(root)))
