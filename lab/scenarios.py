"""The lab's scenarios and their steps, in the order that `strongroom lab --list` shows."""

from dataclasses import dataclass, replace

from strongroom.lab.machine.layout import MANAGERS
from strongroom.lab.runtime.stage import Idea, Step
from strongroom.lab.steps import (
    bad_rotation,
    by_itself,
    compromise,
    deadman,
    disaster,
    disk,
    failover,
    files,
    founding,
    isolation,
    leader_loss,
    majority,
    placing,
    power_cut,
    raftos,
    reading,
    red_to_red,
    rotation,
    setting,
    theft,
    two_teams,
    unlocking,
    walls,
)
from strongroom.lab.tasks.registry import TASKS
from strongroom.lab.terminal.shell import LabError


@dataclass(frozen=True, slots=True)
class Topic:
    """A claim or an idea of the design, and the steps of the tour that show it."""

    name: str
    """The value of `strongroom lab --only`."""
    subject: str
    steps: tuple[Step, ...]


@dataclass(frozen=True, slots=True)
class Scenario:
    """A guided demonstration: a sequence of steps, and the cluster that they need."""

    name: str
    tutorial: str
    """The scenario's section in the manual, as a path from the checkout's root."""
    summary: str
    """A one-line description of the scenario, which `strongroom lab --list` prints."""
    steps: tuple[Step, ...]
    managers: tuple[str, ...] = MANAGERS
    """The names of the managers to start. A single manager makes the scenario start faster."""
    cast: str = ""
    """Who takes part in the scenario, as a phrase such as "one manager and two agents".

    The scenario's introduction prints it. If it is empty, the lab's standard cluster is described.
    """
    needs_etcd: bool = False
    """Whether the scenario cannot run on SQLite at all."""
    condensed: bool = False
    """Whether each step's output is shortened to one screen, unless `--verbose` is given."""
    next_task: str = ""
    """The exercise to suggest when the scenario ends."""
    topic: Topic | None = None
    """If set, only this topic's steps are shown."""

    @property
    def arguments(self) -> str:
        """The arguments of `strongroom lab` that select this scenario."""
        if self.topic:
            return f"--only {self.topic.name}"
        return "" if self is TOUR else f"--scenario {self.name}"

    def shows(self, step: Step) -> bool:
        """Return whether `step` is among the steps that the trainer chose."""
        return self.topic is None or step in self.topic.steps


TOUR = Scenario(
    name="tour",
    summary="the basics: create a cluster, deliver secrets and certificates, attack, rotate, kill "
    "the leader",
    steps=(
        founding.STEP,
        placing.STEP,
        files.STEP,
        isolation.NEIGHBOUR,
        isolation.STOLEN_KEY,
        disk.STEP,
        red_to_red.STEP,
        rotation.STEP,
        failover.STEP,
        majority.STEP,
        unlocking.STEP,
    ),
    condensed=True,
    next_task=TASKS[0].name,
    tutorial="docs/tutorial/lab.md#take-the-tour",
)

CLAIMS = (
    Topic(
        "distribution",
        "secrets are encrypted, and go only where needed",
        (founding.STEP, placing.STEP, isolation.STOLEN_KEY, disk.STEP),
    ),
    Topic(
        "applications",
        "files stay in memory, and red talks only to red",
        (files.STEP, isolation.NEIGHBOUR, red_to_red.STEP),
    ),
    Topic("third-party", "one command swaps a third party's credential", (rotation.STEP,)),
)


def _select_idea(name: str, idea: Idea, *more: Step) -> Topic:
    named = (step for step in TOUR.steps if step.question and idea in step.question.ideas)
    return Topic(name, idea, (*named, *more))


TOPICS = (
    *CLAIMS,
    _select_idea("raft", Idea.RAFT, unlocking.STEP),  # which brings the killed managers back
    _select_idea("encryption", Idea.ENCRYPTION),
    _select_idea("identity", Idea.IDENTITY),
    _select_idea("least-privilege", Idea.LEAST_PRIVILEGE),
    _select_idea("memory", Idea.MEMORY),
)

ENCRYPTION = Scenario(
    name="encryption",
    tutorial="docs/tutorial/scenarios.md#encryption",
    summary="search the store, disks and network for names and values; see what stays visible",
    steps=(
        setting.STEP,
        reading.PLANT,
        reading.READ_ENGINE,
        reading.SEARCH_DISKS,
        reading.LISTEN,
    ),
)

STOLEN_WORKER = Scenario(
    name="stolen-worker",
    tutorial="docs/tutorial/scenarios.md#stolen-node",
    summary="a node's disk is stolen: what its key gives access to, before and after eviction",
    steps=(
        setting.STEP,
        theft.COPY_DISK,
        theft.ASK,
        theft.EVICT,
        theft.ROTATE,
    ),
    managers=("m1",),
)

FAILOVER = Scenario(
    name="failover",
    tutorial="docs/tutorial/scenarios.md#failover",
    summary="kill -9 two leaders in turn during rotations; no acknowledged write is lost",
    steps=(
        setting.STEP,
        leader_loss.ROTATE_AND_KILL,
        leader_loss.LOSE_MAJORITY,
        leader_loss.BRING_BACK,
    ),
    needs_etcd=True,
)

LOCKED = Scenario(
    name="locked",
    tutorial="docs/tutorial/scenarios.md#locked-managers",
    summary="after a power cut the cluster restarts locked; its disks need the key; unlock it",
    steps=(
        setting.STEP,
        power_cut.CUT_POWER,
        power_cut.START_LOCKED,
        power_cut.STEAL_DISK,
        power_cut.UNLOCK,
    ),
)

HOSTILE_APP = Scenario(
    name="hostile-app",
    tutorial="docs/tutorial/scenarios.md#hostile-application",
    summary="blue is compromised: what it tries on its node, what stops it, and what it gets",
    steps=(
        setting.STEP,
        walls.TRY_RED,
        walls.TRY_WALLS,
        walls.ASK_MANAGER,
        walls.SHOW_OWN,
    ),
    managers=("m1",),
)

TWO_TEAMS = Scenario(
    name="two-teams",
    tutorial="docs/tutorial/scenarios.md#two-teams",
    summary="red and blue share a node: how red's operator attacks blue, and what stops each "
    "attack",
    steps=(
        two_teams.FOUND,
        two_teams.CHOOSE_ACCOUNT,
        two_teams.LEAVE_BEHIND,
        two_teams.TAKE_BACK,
        two_teams.BE_SLOW,
        two_teams.KEEP_OFF,
        two_teams.CROWD,
    ),
    managers=("m1",),
    cast="one manager, two agents, and an operator for each of two teams",
)

BY_ITSELF = Scenario(
    name="by-itself",
    tutorial="docs/tutorial/scenarios.md#scheduled-rotation",
    summary="a hook rotates a credential at the third party automatically; then the hook fails",
    steps=(
        setting.STEP,
        by_itself.SCHEDULE,
        by_itself.ROTATE,
        by_itself.BREAK,
        by_itself.REPAIR,
    ),
    managers=("m1",),
)

BAD_ROTATION = Scenario(
    name="bad-rotation",
    tutorial="docs/tutorial/scenarios.md#bad-rotation",
    summary="a wrong credential reaches one node, fails its health check, and is rolled back",
    steps=(
        setting.STEP,
        bad_rotation.ASK_WHETHER_IT_WORKS,
        bad_rotation.ROTATE_WELL,
        bad_rotation.ROTATE_BADLY,
        bad_rotation.LOOK_BACK,
    ),
    managers=("m1",),
)

COMPROMISE = Scenario(
    name="compromise",
    tutorial="docs/tutorial/scenarios.md#compromised-node",
    summary="an attacker is root on node2: list its secrets, evict the node, rotate the secrets",
    steps=(
        setting.STEP,
        compromise.SPREAD,
        compromise.BREAK_IN,
        compromise.ASK,
        compromise.EVICT,
        compromise.ROTATE_THE_REST,
        compromise.TRY,
    ),
    managers=("m1",),
)

DEADMAN = Scenario(
    name="deadman",
    tutorial="docs/tutorial/scenarios.md#dead-mans-switch",
    summary="disconnect node2: a leased credential is wiped, other files stay, and it recovers",
    steps=(
        setting.STEP,
        deadman.LEND,
        deadman.PLUG_IN,
        deadman.PULL,
        deadman.PLUG_IN_AGAIN,
    ),
    managers=("m1",),
)

DISASTER = Scenario(
    name="disaster",
    tutorial="docs/tutorial/scenarios.md#lost-site",
    summary="a site is lost and its backup is restored elsewhere; then the first site comes back",
    steps=(
        setting.STEP,
        disaster.BACK_UP,
        disaster.LOSE,
        disaster.RESTORE,
        disaster.RETURN,
        disaster.DISOBEY,
        disaster.END,
    ),
    managers=("m1",),
)

RED_TO_RED = Scenario(
    name="red-to-red",
    tutorial="docs/tutorial/scenarios.md#mutual-tls",
    summary="two copies of red use mutual TLS while their certificates are renewed; blue is "
    "refused",
    steps=(setting.STEP, red_to_red.STEP),
    managers=("m1",),
)

RAFTOS = Scenario(
    name="raftos",
    tutorial="docs/design/raftos.md#raftos-beside-etcd",
    summary="why not raftos: it commits on both sides of a partition, votes twice, loses responses",
    steps=(
        raftos.INSTALL,
        raftos.WRITE,
        raftos.SPLIT,
        raftos.VOTE,
    ),
    managers=("m1",),
    cast="raftos nodes and etcd members, without a Strongroom cluster",
    needs_etcd=True,
)

SCENARIOS = (
    TOUR,
    ENCRYPTION,
    STOLEN_WORKER,
    FAILOVER,
    LOCKED,
    HOSTILE_APP,
    TWO_TEAMS,
    BY_ITSELF,
    BAD_ROTATION,
    COMPROMISE,
    DEADMAN,
    DISASTER,
    RED_TO_RED,
    RAFTOS,
)


def limit_to_topic(scenario: Scenario, name: str) -> Scenario:
    """Return the tour with only the steps for the claim or idea `name`, or raise LabError."""
    if scenario is not TOUR:
        raise LabError("--only chooses steps of the tour; leave out --only or --scenario")
    for topic in TOPICS:
        if topic.name == name:
            return replace(TOUR, topic=topic)
    names = ", ".join(topic.name for topic in TOPICS)
    raise LabError(f"there is no claim or idea {name!r}; there are {names}")


def scenario_named(name: str) -> Scenario:
    """Return the scenario with this name, or raise LabError with the valid names."""
    for scenario in SCENARIOS:
        if scenario.name == name:
            return scenario
    names = ", ".join(scenario.name for scenario in SCENARIOS)
    raise LabError(f"there is no scenario {name!r}; there are {names}")
