"""The node under test: relays messages between agent and manager, and updates the models."""

import json
import socket
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

from strongroom.agent.config import AgentConfig
from strongroom.agent.host import linux
from strongroom.agent.session.client import Closed, Connected, Event, Received
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.addresses import short_address
from tests.harness.components.running_agent import enrol_agent
from tests.harness.host.mounts import reachable_directory
from tests.search.node_model import agent_process, witnesses
from tests.search.node_model.catalogue import SERVICES, Catalogue
from tests.search.node_model.children import Child
from tests.search.node_model.manager import Manager
from tests.search.node_model.model import Model
from tests.search.node_model.places import Place
from tests.search.node_model.violations import Violation
from tests.search.node_model.witnesses import ACCOUNTS, LEASES, TIMEOUT_S

_POLL_S: Final = 0.1
_MAX_EVENTS: Final = 200
_VOLUME_OPTIONS: Final = {
    "web": {"uid": str(ACCOUNTS["web"]), "gid": str(ACCOUNTS["owner"]), "mode": "0440"},
    "other": {},
}


class Node:
    def __init__(self, cleanup: ExitStack) -> None:
        """Start an agent with an empty volume for each service. Needs a private mount namespace."""
        self.root = root = cleanup.enter_context(reachable_directory())
        linux.mount("node", str(root), "tmpfs", 0, "mode=0755")
        cleanup.callback(linux.unmount, str(root), linux.MNT_DETACH)
        self.config = AgentConfig(root / "data", root / "run", docker_plugin=root / "plugin.sock")
        self.clock = agent_process.SharedClock()
        self.catalogue = Catalogue()
        self.manager = Manager(self.catalogue)
        self.places: dict[str, Place] = {}
        self.agent: Child | None = None
        self.is_online = True
        self.calls_left = 0
        """A countdown of system calls, at the end of which the agent is killed; 0 disables it."""
        self.deaths = 0
        self._events: deque[Event | None] = deque()
        self._connections: list[int] = []
        self._connection_count = 0
        self._connect_at_s: list[float] = []
        self._granted_s = self._saved_grant_s = self._last_turn_s = 0.0
        self._witnesses = {}
        for name, account in ACCOUNTS.items():
            self._witnesses[name] = Child(witnesses.serve, account)
            cleanup.callback(self._witnesses[name].kill)
        cleanup.callback(lambda: self.agent and self.agent.kill())
        self.config.run_dir.mkdir()
        self.config.run_dir.chmod(0o711)  # only the mounts themselves may keep accounts out
        enrol_agent(self.config, self.manager)
        self.start_agent()
        for service in SERVICES:
            self._add_mount(service)
            self._add_volume(service)
        self.run()

    @property
    def now_s(self) -> float:
        return self.clock.boottime_s()

    @property
    def silence_s(self) -> float:
        return self.now_s - self._granted_s

    def run_as(self, account: str, function: Callable[..., Any], *arguments: object) -> Any:
        self._witnesses[account].pipe.send((function, arguments))
        return self._receive(self._witnesses[account])

    def is_hindered(self, place: Place) -> bool:
        """Return whether the agent may be unable to update the mount or volume `place`.

        A volume is copied from its service's mount, so a problem that blocks the mount, such as a
        full tmpfs, also blocks the volume. The result is for the time when the agent last ran,
        because a suspended agent cannot retry.
        """
        mount = self.places[place.service]
        if place is not mount and (mount.is_unreadable or place.is_hindered(self._last_turn_s)):
            return True
        return mount.is_hindered(self._last_turn_s)

    def must_be_updated(self, service: str) -> bool:
        """Return whether nothing prevents the agent from updating the mount of `service`."""
        if not (self.agent and self.is_online) or self.catalogue.has_failing_template(service):
            return False
        return not self.is_hindered(self.places[service])

    def start_agent(self) -> None:
        for place in self.places.values():
            place.model.restart(self.now_s)
            for reference, leases in self.places[place.service].saved_leases.items():
                place.model.leases[reference] |= leases
        self.pass_time(0)
        self.agent = Child(partial(agent_process.serve, self.config, self.clock, self.calls_left))
        self._finish_turn(None)

    def kill_agent(self) -> None:
        self.agent.kill()
        for place in self.places.values():
            if place.is_full and self.calls_left:
                place.delivered.clear()  # the marker may have needed the inode of an erased file
            if self._connections:
                place.model.update_perhaps(place.adapt(self.catalogue.list_files(place.service)))
            for held in place.descriptors:
                *_, names = self.run_as(held.account, witnesses.read_descriptor, held.fd)
                held.is_orphaned |= held.is_busy and not names
        self.agent, self.calls_left, self._connections, self._connect_at_s = None, 0, [], []
        self._events.clear()
        self.pass_time(0)

    def disconnect(self) -> None:
        self._events += map(Closed, self._connections)
        self.is_online, self._connections = False, []

    def send(self, message: wire.FromManager) -> None:
        self._events += (Received(number, message) for number in self._connections)

    def pass_time(self, seconds: float) -> None:
        """Advance the fake clock and the models by `seconds`, without letting the agent run."""
        self.clock.advance(seconds)
        for place in self.places.values():
            place.model.pass_time(self.now_s, self.now_s - self._saved_grant_s)
            if place.is_full or self.places[place.service].is_full:
                place.model.replaced.clear()
            if place.volume_access and self.is_hindered(place):
                place.model.release_swapped()
            for held in place.descriptors:
                is_same = place.model.list_current(held.target) == [held.unchanged]
                if not is_same or held.target not in place.model.required or place.is_unreadable:
                    held.unchanged = None

    def run(self) -> None:
        """Send the agent a timer tick and any changed assignments, and run it until it is idle."""
        if self.agent is None:
            return
        self.manager.follow_catalogue()
        self._events.appendleft(None)
        for number in self._connections:
            self._events += (Received(number, message) for message in self.manager.changes(number))
        for _ in range(_MAX_EVENTS):
            self._accept_connections()
            if not self._events:
                break
            event = self._events.popleft()
            self.agent.pipe.send((event, self.calls_left))
            self._finish_turn(event)
        else:
            raise Violation("agent-fails", "it sends messages without end")
        # Whatever the agent has reported, only a failing template or a hindrance excuses it.
        for service in SERVICES if self.agent and self.is_online else ():
            self._expect(service, is_updated=self.must_be_updated(service))

    def _accept_connections(self) -> None:
        for due_s in [due_s for due_s in self._connect_at_s if due_s <= self.now_s]:
            if self.is_online:
                self._connect_at_s.remove(due_s)
                self._connection_count += 1
                self._connections.append(self._connection_count)
                self._events.append(Connected(self._connection_count))

    def _finish_turn(self, event: Event | None) -> None:
        is_grant = isinstance(event, Received) and isinstance(event.message, wire.Lease)
        if is_grant:
            self._granted_s = self.now_s
        try:
            turn = self._receive(self.agent)
        except EOFError, ConnectionError:
            if not self.calls_left:
                raise Violation("agent-fails", "its process has ended") from None
            self.deaths += 1
            self.kill_agent()
            return
        if turn.failure:
            raise Violation("agent-fails", turn.failure)
        if is_grant:
            self._saved_grant_s = self.now_s
        self._last_turn_s = self.now_s
        self._carry_messages(turn)
        self.pass_time(0)
        for place in self.places.values():
            place.model.sweep(self.now_s, self.silence_s)
            if place.volume_access:
                place.model.follow_mount(self.places[place.service].model)
            leased = {held.inode for held in place.descriptors if held.grip in LEASES}
            for held in place.descriptors:
                held.is_busy = held.inode in leased

    def _carry_messages(self, turn: agent_process.Turn) -> None:
        self.calls_left = turn.calls_left
        self._connect_at_s += (self.now_s + delay_s for delay_s in turn.opened_after_s)
        for number, message in turn.sent:
            if isinstance(message, wire.Ack):
                self._expect_acknowledged(message)
            if number in self._connections:
                responses = self.manager.receive(number, message)
                self._events += (Received(number, response) for response in responses)
        self._events += map(Closed, turn.closed)
        self._connections = [number for number in self._connections if number not in turn.closed]

    def _expect_acknowledged(self, ack: wire.Ack) -> None:
        """Make the models expect the new files of each service that `ack` reports as updated."""
        # A service that waits for its first certificate has no error, but its earlier number.
        numbers = {key: service.spec_number for key, service in self.manager.services.items()}
        names = (
            result.service_id.rstrip("0123456789")
            for result in ack.services
            if not result.error and result.spec_number == numbers.get(result.service_id)
        )
        done, is_new = set(names), ack.revision == self.manager.revision
        for service in SERVICES:
            self._expect(service, is_updated=service in done, is_new=is_new)

    def _expect(self, service: str, *, is_updated: bool, is_new: bool = True) -> None:
        mount, volume = self.places[service], self.places[f"{service}-volume"]
        mount.note_leases()
        if is_new:
            files = self.catalogue.list_files(service)
            mount.model.assign(files)
            volume.model.assign(volume.adapt(files), mount.model.list_sources())
        self.pass_time(0)
        if is_updated:
            mount.model.update(self.now_s, self.silence_s)
            for file in mount.model.list_current():
                mount.saved_leases.pop(file.reference, None)
            if self.is_hindered(volume):
                volume.model.update_perhaps(volume.adapt(mount.model.list_current()))
            else:
                volume.model.update(self.now_s, self.silence_s)
            self.pass_time(0)

    def _receive(self, child: Child) -> Any:
        for _ in range(int(TIMEOUT_S / _POLL_S)):
            if child.pipe.poll(_POLL_S):
                return child.pipe.recv()
            if self.agent and agent_process.waits_for_file(self.agent.pid):
                raise Violation("agent-blocks", "/proc/locks shows that it waits for a program")
        raise Violation("agent-fails", "it does not respond")

    def _add_mount(self, service: str) -> None:
        self.places[service] = Place(
            service,
            self.config.run_dir / "secrets" / service,
            self.config.run_dir / "workload" / service / "workload.sock",
            Model({ACCOUNTS[service]}),
            self.root / f"removed-{service}",
        )

    def _add_volume(self, service: str) -> None:
        """Create and mount a volume for `service`, as Docker would.

        The volume's model assumes that every account in `ACCOUNTS` can reach the volume.
        """
        name, given = f"{service}-volume", _VOLUME_OPTIONS[service]
        options = {"service": service, "socket": "true", "allow-empty": "true", "wait": "0"}
        self._call_plugin("Create", Name=name, Opts=options | given)
        on_host, path = Path(self._call_plugin("Mount", Name=name)["Mountpoint"]), self.root / name
        bind(on_host, path)
        access = (
            int(given.get("uid", 0)),
            int(given.get("gid", 0)),
            int(given.get("mode", "444"), 8),
        )
        model = Model({*ACCOUNTS.values()})
        self.places[name] = Place(service, path, path / ".workload.sock", model, on_host, access)

    def _call_plugin(self, call: str, **request: object) -> dict[str, str]:
        with (
            closing(HTTPConnection("plugin")) as connection,
            short_address(self.config.docker_plugin) as address,
        ):
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(TIMEOUT_S)
            connection.sock.connect(address)
            connection.request("POST", f"/VolumeDriver.{call}", json.dumps(request))
            response = json.load(connection.getresponse())
        assert not response["Err"], response
        return response


def bind(source: Path, target: Path) -> None:
    target.mkdir(exist_ok=True)
    linux.mount(str(source), str(target), "", linux.MS_BIND)
