"""The Hypothesis state machine that generates stories: random sequences of steps on a node.

Hypothesis chooses which rules to run, and leaves some out of each story. Its usual runner repeats a
story many times with small variations. That is too slow with a real agent, so this module calls
`fuzz_one_input` once per story instead. One seed determines all random choices.
"""

from collections.abc import Callable, Collection
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from random import Random
from typing import Final

import hypothesis
from hypothesis import stateful, strategies

from tests.search.node_model.catalogue import LEASES_S, SECRETS, SERVICES, TARGETS, TEMPLATES
from tests.search.node_model.story import Story
from tests.search.node_model.violations import Violation
from tests.search.node_model.witnesses import GRIPS, LEASES

RULES_PER_STORY: Final = 8
_EDITS: Final = {
    "attach": 4,
    "detach": 4,
    "swap": 3,
    "rename": 1,
    "rotate": 4,
    "spoil": 1,
    "template": 2,
    "access": 5,
    "lease": 2,
    "previous": 1,
    "certificate": 3,
}
"""The kinds of edits to a service, with their relative frequencies."""


class _Ended(Exception):  # noqa: N818  # no error
    """Raised to stop the current sequence of test steps after a violation."""


@dataclass
class Search:
    seed: int
    kinds: Collection[str]
    without: Collection[str]
    """The words given with `--without`. A test step that contains any of them is skipped."""
    is_over: Callable[[Search], bool]
    stories: int = 0
    steps: int = 0
    deaths: int = 0
    failure: tuple[list[str], Violation] | None = None

    def run(self) -> None:
        settings = hypothesis.settings(
            stateful_step_count=RULES_PER_STORY, database=None, deadline=None
        )
        test = stateful.get_state_machine_test(lambda: NodeMachine(self), settings=settings)
        while not (self.failure or self.is_over(self)):
            self.stories += 1
            choices = Random(f"rules/{self.seed}/{self.stories}").randbytes(8_192)
            with suppress(_Ended):
                test.hypothesis.fuzz_one_input(choices)


class NodeMachine(stateful.RuleBasedStateMachine):
    def __init__(self, search: Search) -> None:
        super().__init__()
        self._search = search
        self._random = Random(f"{search.seed}/{search.stories}")
        with ExitStack() as cleanup:
            self._story = Story(cleanup, search.kinds)
            self._cleanup = cleanup.pop_all()
        self._node = self._story.node

    def teardown(self) -> None:
        self._search.deaths += self._node.deaths
        self._cleanup.close()

    @stateful.initialize()
    def create_services(self) -> None:
        for service in SERVICES:
            self._play(self._draw_creation(service))

    @stateful.rule(count=strategies.integers(1, 2))
    def change(self, count: int) -> None:
        for _ in range(count):
            self._change_and_disturb(self._draw_service())

    @stateful.rule()
    def change_while_template_fails(self) -> None:
        service = self._draw_service()
        target = self._draw_target(service, TARGETS)
        if reference := self._node.catalogue.get_references(service).get(target):
            self._play(f"template {service} ini {target} + spoil {reference.secret}")
            self._change_and_disturb(service, f"rotate {reference.secret}")

    @stateful.rule()
    def change_without_space(self) -> None:
        service, resource = self._draw_service(), self._pick("pages", "pages", "inodes")
        self._play(f"fill {self._draw_place(service)} {resource} {self._pick(0, 0, 1, 2, 6)}")
        self._change_and_disturb(service, "free", "wait 20")

    @stateful.rule()
    def change_while_files_are_held(self) -> None:
        service = self._draw_service()
        for _ in range(self._pick(1, 2, 3)):
            self._hold_file(service)
        self._change_and_disturb(service, "release", "wait 20")

    @stateful.rule()
    def die_during_a_change(self) -> None:
        service = self._draw_service()
        others = f"remove {service}", f"renew {service}", "suspend 61"
        for _ in range(3):  # a change may have fewer system calls than were drawn
            change = self._pick(*others, *[self._draw_change(service)] * 7)
            self._play(f"die {self._random.randint(1, self._pick(25, 50, 100))} + {change}")
            if not self._node.agent:
                break
        again = f"die {self._random.randint(1, 30)} + start"
        self._play(self._pick("", "", "disconnect", again, self._draw_change(), self._draw_wait()))
        self._play("start")
        if not self._node.is_online:
            self._lose_the_managers()

    def _change_and_disturb(self, service: str, *repair: str) -> None:
        """Make a random change to `service`, and then cause a random event such as an outage.

        The caller may already have injected a fault, such as a full tmpfs. `repair` lists the steps
        that undo that fault. These steps run last, but are sometimes skipped at random.
        """
        if self._pick(True, False, False, False):
            self._hold_file(service)
            repair = "release", *repair
        self._play(self._draw_change(service))
        if self._node.catalogue.get_references(service) and self._pick(True, True, False):
            self._play(self._draw_edit(service, self._pick("detach", "swap", "swap", "lease")))
        match self._pick(*["outage"] * 3, "wait", "renewal", "removal", "death", "nothing"):
            case "outage":
                self._lose_the_managers()
            case "wait":
                self._play(self._draw_wait())
            case "renewal":
                self._play(f"renew {service}")
            case "removal":
                self._remove_service(service)
            case "death":
                self.die_during_a_change()
        for step in self._pick(repair, repair, repair, ()):
            self._play(step)

    def _hold_file(self, service: str) -> None:
        targets = [file.target for file in self._node.catalogue.list_files(service)] or TARGETS
        place, grip = self._draw_place(service), self._pick(*GRIPS, *LEASES)
        self._play(f"hold {place} {self._pick(*targets)} {grip}")

    def _lose_the_managers(self) -> None:
        self._play("disconnect")
        if self._pick(True, False, False):
            self._play(self._pick(self._draw_change(), "kill + start"))
        self._play(self._draw_wait())
        self._play("connect")

    def _remove_service(self, service: str) -> None:
        steps = [f"remove {service}", self._draw_creation(service)]
        for step in self._pick(steps, steps, [" + ".join(steps)]):
            self._play(step)

    def _play(self, step: str) -> None:
        if not step or set(step.split()).intersection(self._search.without):
            return
        self._search.steps += 1
        try:
            self._story.play(step)
        except Violation as violation:
            if violation.kind in self._search.kinds:
                self._search.failure = self._story.steps, violation
            raise _Ended from None
        except Exception as error:
            error.add_note(f"after the steps: {'; '.join(self._story.steps)}")
            raise

    # --- words ----------------------------------------------------------------------------------

    def _pick(self, *choices):
        return self._random.choice(choices)

    def _draw_service(self) -> str:
        return self._pick("web", "web", *SERVICES)

    def _draw_place(self, service: str) -> str:
        return self._pick(service, service, f"{service}-volume")

    def _draw_target(self, service: str, among: Collection[str]) -> str:
        references = self._node.catalogue.get_references(service)
        return self._pick(*([target for target in among if target in references] or among))

    def _draw_some(self, among: tuple[str, ...]) -> str:
        return " ".join(sorted(self._random.sample(among, self._pick(1, 2, 3))))

    def _draw_lease(self) -> str:
        return self._pick("none", "none", "30s", *LEASES_S)

    def _draw_wait(self) -> str:
        return f"{self._pick('wait', 'suspend')} {self._pick(10, 31, 31, 59, 61, 91)}"

    def _draw_access(self, service: str, target: str) -> str:
        owners = "-", "-", "-", "owner", "owner", "other", "root"
        chown = f"chown {service} {target} {self._pick(*owners)} {self._pick(*owners)}"
        chmod = f"chmod {service} {target} {self._pick('0400', '0440', '0444', '0444', '0644')}"
        return self._pick(chown, chmod, f"{chown} + {chmod}")

    def _draw_creation(self, service: str) -> str:
        secrets = self._random.sample(SECRETS, self._pick(2, 3))
        actions = [f"create {service}{self._pick('', ' certificate')}"]
        for target, secret in zip(TARGETS, secrets, strict=False):
            actions.append(f"attach {service} {target} {secret} {self._draw_lease()}")
            if self._pick(True, False, False):
                actions.append(self._draw_access(service, target))
        if self._pick(True, False):
            actions.append(f"template {service} env {self._draw_some(TARGETS)}")
        return " + ".join(actions)

    def _draw_change(self, service: str = "") -> str:
        service = service or self._draw_service()
        if not self._node.catalogue.get_references(service):
            return self._draw_creation(service)
        edits = self._random.choices([*_EDITS], [*_EDITS.values()], k=self._pick(1, 1, 2, 3))
        return " + ".join(self._draw_edit(service, edit) for edit in edits)

    def _draw_edit(self, service: str, edit: str) -> str:
        references = self._node.catalogue.get_references(service)
        used = {reference.secret for reference in references.values()}
        new = f"{self._pick(*sorted({*SECRETS} - used))} {self._draw_lease()}"
        free = self._pick(*(sorted({*TARGETS} - references.keys()) or TARGETS))
        plain = self._draw_target(service, TARGETS)
        file = self._draw_target(service, (*TARGETS, *TEMPLATES))
        if edit == "rename":
            old = references[plain]
            return f"detach {service} {plain} + attach {service} {free} {old.secret} {old.lease}"
        if edit == "access":
            return self._draw_access(service, file)
        has_certificate = self._node.catalogue.services[service].has_certificate
        words = {
            "certificate": f"{service} {'off' if has_certificate else 'on'}",
            "attach": f"{service} {free} {new}",
            "detach": f"{service} {file}",
            "swap": f"{service} {plain} {new}",
            "rotate": self._draw_some(SECRETS),
            "spoil": self._pick(*SECRETS),
            "template": f"{service} {self._pick(*TEMPLATES)} {self._draw_some(TARGETS)}",
            "lease": f"{service} {plain} {self._pick(*LEASES_S)}",
            "previous": f"{service} {plain} {self._pick('on', 'on', 'off')}",
        }
        return f"{edit} {words[edit]}"
