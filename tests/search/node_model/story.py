"""Executes test steps on a new node, and compares the node with the model after each step.

A step is a string with an action and its arguments, such as `rotate a`. Several actions can be
joined with ` + `, and then reach the agent as one change. An action is the name of a method of
`Story` or `Catalogue`.
"""

from collections.abc import Collection, Iterable, Sequence
from contextlib import ExitStack
from typing import Final

from strongroom.cluster.protocol import wire
from tests.search.node_model import witnesses
from tests.search.node_model.judge import find_violations
from tests.search.node_model.node import Node, bind
from tests.search.node_model.places import Descriptor
from tests.search.node_model.violations import Violation

TICK_S: Final = 5
RETRY_S: Final = 15 + TICK_S
"""The longest time until the agent retries a failed update (docs/design/mounts.md)."""


class Story:
    def __init__(self, cleanup: ExitStack, kinds: Collection[str]) -> None:
        """Start a new node on which to execute a sequence of test steps.

        `kinds` lists the kinds of violation to report. An agent that hangs or fails unexpectedly is
        always reported.
        """
        self.node = Node(cleanup)
        self.steps: list[str] = []
        self._kinds = kinds

    def play(self, step: str) -> None:
        self.steps.append(step)
        for action, *words in map(str.split, step.split("+")):
            getattr(self if hasattr(self, action) else self.node.catalogue, action)(*words)
        self.node.run()
        self.node.calls_left = 0
        self._raise_first(find_violations(self.node))

    def _raise_first(self, violations: Iterable[Violation]) -> None:
        for violation in violations:
            if violation.kind in self._kinds:
                raise violation

    # --- actions --------------------------------------------------------------------------------

    def remove(self, service: str) -> None:
        """Remove `service`, but keep a bind mount of its files, as a running program would."""
        place = self.node.places[service]
        if place.path.is_mount():
            bind(place.path, place.second_path)
        self.node.catalogue.remove(service)

    def wait(self, seconds: str) -> None:
        for left_s in range(int(seconds), 0, -TICK_S):
            self.suspend(str(min(left_s, TICK_S)))

    def suspend(self, seconds: str) -> None:
        """Advance the clock by `seconds` while the agent is suspended, then resume the agent.

        If a secret file's lease expires in that time, also check what programs can read before the
        agent resumes and erases the file.
        """
        node = self.node
        required = [len(place.model.required) for place in node.places.values()]
        node.pass_time(int(seconds))
        if required != [len(place.model.required) for place in node.places.values()]:
            self._raise_first(find_violations(node))
        node.run()

    def disconnect(self) -> None:
        self.node.disconnect()

    def connect(self) -> None:
        self.node.is_online = True

    def renew(self, name: str) -> None:
        """Tell the agent to renew the certificate of service `name`, and check the new file."""
        node, service = self.node, self.node.catalogue.services.get(name)
        if service is None or not service.has_certificate:
            return
        node.send(wire.RenewEarly((service.service_id,)))
        node.run()
        own = node.places[name], node.places[f"{name}-volume"]
        places = [place for place in own if not node.is_hindered(place)]
        self.wait(str(TICK_S))
        for place in places if node.agent and node.is_online else ():
            path = str(place.path / "tls.crt")
            chain = node.run_as(name, witnesses.read_paths, [path]).get(path, b"")
            if "tls.crt" in place.model.required and not chain.startswith(
                node.manager.leaves[name]
            ):
                self._raise_first([Violation("wrong-content", f"{place.path.name}/tls.crt is old")])

    def die(self, call: str) -> None:
        """Make the agent crash during this step, just before a chosen system call.

        For example, `call` is "3" for the third call. If the agent makes fewer calls, it survives.
        """
        self.node.calls_left = int(call)

    def kill(self) -> None:
        if self.node.agent:
            self.node.kill_agent()

    def start(self) -> None:
        if not self.node.agent:
            self.node.start_agent()

    def hold(self, name: str, target: str, grip: str) -> None:
        """Make a test program open a secret file, and hold it open.

        `name` is the mount or volume, and `target` is the file's name. `grip` is "open" for a plain
        open. The values "lock", "read-lease" and "write-lease" also lock the file in that way.

        The program runs as the service's account. If that fails, it tries the test account "owner".
        """
        place = self.node.places[name]
        for account in (place.service, "owner"):
            if held := self.node.run_as(account, witnesses.hold, str(place.path / target), grip):
                _, inode, _ = self.node.run_as(account, witnesses.read_descriptor, held[0])
                file = next(iter(place.model.list_current(target)), None)
                place.descriptors.append(Descriptor(account, *held, target, inode, file))
                for other in place.descriptors:
                    other.is_busy |= other.inode == inode and held[1] in witnesses.LEASES
                self.node.pass_time(0)
                return

    def release(self) -> None:
        """Release all file locks and leases of the test programs, but leave the files open."""
        for place in self.node.places.values():
            if place.is_unreadable:
                place.retry_at_s = self.node.now_s + RETRY_S
            for held in place.descriptors:
                self.node.run_as(held.account, witnesses.release, held.fd)
                held.grip = "open"

    def fill(self, name: str, resource: str, spare: str) -> None:
        self.node.places[name].fill(resource, int(spare))

    def free(self) -> None:
        for place in self.node.places.values():
            if place.is_full:
                place.resize(self.node.config.size_bytes, self.node.config.inodes)
                place.is_full, place.retry_at_s = False, self.node.now_s + RETRY_S


def replay(steps: Sequence[str], kinds: Collection[str]) -> tuple[list[str], Violation | None]:
    """Execute `steps` on a new node until a violation occurs.

    Returns the executed steps, and the violation or None.
    """
    with ExitStack() as cleanup:
        story = Story(cleanup, kinds)
        try:
            for step in steps:
                story.play(step)
        except Violation as violation:
            return story.steps, violation
    return story.steps, None
