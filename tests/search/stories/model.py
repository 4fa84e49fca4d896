"""The model of a cluster: the state that the operators' actions should produce.

The model predicts only what the manual promises. It cannot predict the managers' own decisions,
such as a generated value or the time of a scheduled rotation. `Model.follow` learns those decisions
by observing the cluster. `promises.py` compares the model with the observed cluster. This module
does no I/O.
"""

import copy
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from tests.search.stories.outages import Outages
from tests.search.stories.recovery import Keys, Place, Recovery

MINUTE: Final = 60.0
HOUR: Final = 3_600.0
NODES: Final = ("n1", "n2", "n3")
MEMBERS: Final = {"blue": "alice", "red": "bob"}
LEVELS: Final = ("none", "view", "use", "control")
PREVIOUS: Final = ".previous"
PLACED: Final = "pay"
"""The name of the service that has a single task, whose node the managers choose."""


@dataclass(frozen=True)
class Violation:
    kind: str
    """The name of the violated guarantee. Violations with the same name count as one failure."""
    detail: str
    waits_for_timer: bool = False
    """Whether the violation may disappear when one of a manager's timers fires.

    If so, the test can advance the fake clock instead of waiting.
    """
    is_final: bool = False
    """Whether the violation is permanent, so that waiting cannot fix it."""


@dataclass
class Version:
    value: str | None
    """The version's value, or None if it was generated and no file has shown it yet."""
    valid_until: float = 0.0
    """The time until which the version must keep working after it was replaced."""
    ends_at: float = math.inf
    """The time from which the version must be out of use, unless a service pins it."""
    owed: bool = False
    """Whether the managers are obliged to revoke this version's password in Redis.

    This becomes true when a rotation with a hook replaces the version.
    """
    may_wait: bool = False
    """Whether the managers may report this version as unrevoked, instead of revoking it.

    This is allowed after an operator runs `secret rotate --give-up`. It is also allowed if an
    operator has stored the same value again.
    """
    awaits_task: bool = False
    """Whether this replaced version must stay valid until a task has received the new version."""
    is_revoked: bool = False
    """Whether the hook was seen to revoke this version's password."""


@dataclass
class Secret:
    name: str
    team: str
    versions: dict[int, Version]
    hook: bool = False
    """Whether a hook rotates this secret, as the password of the Redis account of the same name."""
    period_s: float = 0.0
    overlap_s: float | None = None
    has_previous_file: bool = False
    primary: int = 1
    replaced: list[int] = field(default_factory=list)
    """The numbers of the former primary versions, in the order in which they were replaced."""
    next_at: float = math.inf
    """The time of the next scheduled rotation, as the managers last reported it."""
    seen_due_at: float = math.inf
    """When the test last saw that a rotation was free to begin, but did not wait for it.

    The test does not wait for due rotations after a restore, nor for queued ones while an overlap
    may run. It may therefore notice a new version only in a later step. The model assumes that the
    rotation happened no earlier than this time.
    """
    requests: list[float | None] = field(default_factory=list)
    """The overlap, in seconds, of each requested rotation that might still be pending.

    None stands for the secret's default overlap.
    """
    is_urgent: bool = False
    """Whether one of `requests` was made with `--overlap 0s`."""
    queued: bool = False
    """Whether a rotation is queued, and must start when the previous rotation's overlap ends."""
    failing: bool = False
    """Whether a requested rotation must be failing because the Redis server is stopped."""
    exposed: set[str] = field(default_factory=set)
    """Values that a node had when it was evicted."""
    marked: set[str] = field(default_factory=set)
    """The values that the managers must mark as exposed, because an evicted node had them.

    This is a subset of `exposed`. It omits values destroyed before the eviction, because the
    managers can no longer recognise them.
    """
    leaked: set[int] = field(default_factory=set)
    """The versions from before an urgent rotation that has taken effect."""
    may_have_leaked: set[int] = field(default_factory=set)
    """A superset of `leaked`, with the versions from before a rotation that might be urgent."""
    revoked: set[str] = field(default_factory=set)
    """Passwords that Redis was seen to refuse."""
    unmanaged: set[str] = field(default_factory=set)
    """Passwords that an operator added or replaced without the hook."""
    unnoticed: set[str] = field(default_factory=set)
    """Passwords that an operator added to Redis, and that the managers need not know of yet.

    The managers first notice them when the hook next revokes a password.
    """
    kept_off: str | None = None
    """The node that the secret's confinement excludes, if any."""

    @property
    def value(self) -> str | None:
        return self.versions[self.primary].value

    @property
    def before(self) -> int | None:
        """The number of the version that was primary before the current one, or None.

        Services can get this version in the file `NAME.previous`. Versions newer than the primary
        are ignored: after a rollback from 3 to 2, the result is 1.
        """
        return next((number for number in reversed(self.replaced) if number < self.primary), None)

    def values_of(self, numbers: set[int]) -> set[str]:
        return {value for number in numbers if (value := self.versions[number].value)}

    def known_values(self) -> set[str]:
        return {
            version.value for version in self.versions.values() if version.value
        } | self.unmanaged

    def note_leak(self, *, certainly: bool) -> None:
        """Record that an urgent rotation has replaced all versions but the primary, or may have."""
        earlier = self.versions.keys() - {self.primary}
        self.may_have_leaked |= earlier
        self.leaked |= earlier if certainly else set()

    def must_refuse(
        self, value: str, destroyed: frozenset[int], *, is_urgent: bool = False
    ) -> bool:
        """Return whether storing `value` would return to one that the managers know has leaked.

        They cannot recognise the value of a version in `destroyed`. An urgent rotation itself marks
        every earlier value as leaked.
        """
        stored = self.versions.keys() - destroyed
        leaked = stored if is_urgent else self.leaked & stored
        known = self.values_of(leaked) | (self.marked & self.values_of(stored))
        return value != self.value and value in known

    def may_refuse(self, value: str | None) -> bool:
        return value in self.exposed | self.values_of(self.may_have_leaked)

    def overlap_may_run(self, now: float) -> bool:
        """Return whether any old password might still be in its overlap period at `now`.

        The overlap is the time for which a rotation hook leaves the old password valid.
        """
        return any(version.owed and now < version.ends_at for version in self.versions.values())

    def overlap_must_run(self, now: float) -> bool:
        """Return whether the last replaced password is certainly still in its overlap at `now`.

        The overlap is the time for which an old password stays valid after a rotation.
        """
        left = self.versions.get(self.before or 0)
        return left is not None and left.owed and now < left.valid_until

    def replace_primary(
        self, number: int, overlaps: list[float | None], earliest: float, latest: float
    ) -> Version:
        """Make version `number` the secret's current version, and return the version it replaces.

        The change happened at some time between `earliest` and `latest`. `overlaps` lists the
        possible numbers of seconds for which the old version stays valid. In that list, None stands
        for the secret's default.
        """
        left = self.versions[self.primary]
        lengths = [self.overlap_s if overlap is None else overlap for overlap in overlaps]
        has_leaked = self.may_refuse(left.value)
        left.valid_until = (
            0.0 if has_leaked else earliest + min(length or 0.0 for length in lengths)
        )
        left.awaits_task = not has_leaked and 0 not in overlaps
        # Without an overlap, `previous` holds a version until the next rotation.
        unset = math.inf if self.has_previous_file else 0.0
        left.ends_at = latest + max(unset if length is None else length for length in lengths)
        self.versions[number] = Version(self.versions[number].value)
        self.replaced.append(self.primary)
        self.primary, self.queued, self.failing = number, False, False
        if has_leaked:
            self.note_leak(certainly=False)
        return left

    def set_by_hand(
        self, number: int, value: str, overlap_s: float | None, earliest: float, latest: float
    ) -> None:
        """Record that an operator's manual rotation or rollback made version `number` primary.

        This happened between the times `earliest` and `latest`. No hook runs, so the operator is
        responsible for the passwords in Redis.
        """
        self.versions[number] = Version(value)
        for version in self.versions.values():
            version.may_wait |= version.value == value
        left = self.replace_primary(number, [overlap_s], earliest, latest)
        if overlap_s == 0:
            self.cut_overlaps(latest, certainly=False)
        self.revoked.discard(value)
        if self.hook and left.value:
            self.add_unmanaged(left.value)

    def add_unmanaged(self, password: str) -> None:
        self.unmanaged.add(password)
        self.unnoticed.add(password)

    def cut_overlaps(self, now: float, *, certainly: bool) -> None:
        """Record that the secret's old versions may be revoked at once, without a grace period.

        If `certainly` is true, ending the grace periods at `now` is required rather than just
        allowed.
        """
        for number, version in self.versions.items():
            version.valid_until, version.awaits_task = 0.0, False
            if certainly and number != self.primary:
                version.ends_at = min(version.ends_at, now)


@dataclass
class Service:
    """A service in the model; `references` maps each secret to its pinned version, or None."""

    team: str
    nodes: tuple[str, ...]
    references: dict[str, int | None]
    previous_references: dict[str, int | None] = field(default_factory=dict)
    """The references to which a rollback returns: the last ones that are known to have worked."""
    with_previous: tuple[str, ...] = ()
    lease_s: float = 0.0
    """How long the service's files stay on a node that reaches no manager; 0 means forever."""


@dataclass
class Node:
    drained: bool = False
    evicted: bool = False
    reserved_for: str | None = None
    """The team that the node is reserved for, if any."""
    had: set[tuple[str, int]] = field(default_factory=set)
    """Each (secret, version) that was seen in the node's files."""
    missed: set[tuple[str, int]] = field(default_factory=set)
    """Each (secret, version) that may have been sent while the node was unreachable."""


@dataclass(frozen=True)
class SecretReport:
    """A secret's state as the managers report it."""

    primary: int
    versions: tuple[int, ...]
    destroyed: frozenset[int] = frozenset()
    must_rotate: bool = False
    step: str = ""
    """The current step of the secret's latest rotation, such as "retire" or "done"."""
    failing: bool = False
    is_busy: bool = False
    """Whether a rotation or revocation is in progress, other than waiting for an overlap."""
    next_at: float = math.inf
    deadlines: tuple[float, ...] = ()
    """The times at which the secret's overlaps end and its next scheduled rotation is due."""


@dataclass(frozen=True)
class Observation:
    """A snapshot of the cluster as seen from outside: files, logins and API responses."""

    now: float
    files: Mapping[Place, str]
    logins: Mapping[str, frozenset[str]]
    """The passwords that Redis accepts, by account."""
    visible: Mapping[str, frozenset[str]]
    """The secrets that each member of a team can list."""
    admitted: frozenset[str]
    """The evicted nodes that a manager still accepts. Any entry is a violation."""
    secrets: Mapping[str, SecretReport]
    findings: tuple[str, ...]
    """The problems and warnings that `strongroom status` reports."""
    ready_nodes: int
    placed: tuple[str, ...] = ()
    """The nodes that run the service `PLACED`, according to the managers."""
    mounted: Mapping[Place, int] = field(default_factory=dict)
    """The version in each secret file, according to `service ps`.

    Normally this covers only the service `PLACED`. After a restore, it covers every service.
    """
    lost: frozenset[tuple[str, str, str, int]] = frozenset()
    """A (node, service, secret, version) tuple for each file that `backup lost` lists."""
    distrust: tuple[str, ...] = ()
    """A message for each task whose certificate another task of the same service rejects."""
    monotonic_s: float = 0.0
    sessions: Mapping[str, str | None] = field(default_factory=dict)
    """Maps each node that is reported as ready to the manager to which it is connected."""
    interrupted: frozenset[Place] = frozenset()
    """The files that were missing at any moment since the cluster last matched the model."""
    listing_managers: frozenset[str] = frozenset()
    """The managers that still serve the list of secrets although they have no majority."""
    programs: Mapping[Place, str | None] = field(default_factory=dict)
    """The password currently used by each test program that restarts when its secret changes."""
    failed_logins: frozenset[tuple[Place, str]] = frozenset()
    """The (program, password) of each Redis login that failed since the last stable state."""


@dataclass(frozen=True)
class Turn:
    """The name of a team member who runs a command, and the cluster's state before that command.

    The test compares this state with the later state, to detect unauthorised changes to another
    team's files.
    """

    member: str
    files: Mapping[Place, str]
    kept_off: Mapping[str, str | None]
    """Maps each secret's name to the node that was not allowed to receive it, or to None."""
    rotating: frozenset[str]
    """The secrets whose scheduled or queued rotation may run during the team member's command."""


@dataclass
class Model:
    now: float
    """The wall-clock time at the start of the current step.

    It is also updated whenever the fake clock jumps.
    """
    secrets: dict[str, Secret]
    services: dict[str, Service]
    nodes: dict[str, Node] = field(default_factory=lambda: {name: Node() for name in NODES})
    grants: dict[tuple[str, str], str] = field(default_factory=dict)
    """Maps (team A, team B) to the access level that A has to the objects of B."""
    removed_members: set[str] = field(default_factory=set)
    unhealthy_services: set[str] = field(default_factory=set)
    redis_runs: bool = True
    keys: Keys = field(default_factory=Keys)
    is_backup_due: bool = False
    is_restored: bool = False
    recovery: Recovery | None = None
    turn: Turn | None = None
    """The team member who has just run a command, and the cluster's state before that command.

    It is reset to None when the cluster matches the model again.
    """
    outages: Outages = field(default_factory=Outages)

    @property
    def away(self) -> set[str]:
        """The nodes that are isolated or stopped."""
        return {*self.outages.nodes}

    @property
    def awaited(self) -> set[str]:
        """The nodes that are still waiting for `node admit` after a backup was restored."""
        return {*self.recovery.awaited} if self.recovery else set()

    def allows(self, operator: str, level: str, team: str) -> bool:
        """Return whether `operator` has the access level `level` to the objects of `team`."""
        if operator == "admin":
            return True
        if operator in self.removed_members:
            return False
        (own,) = (name for name, member in MEMBERS.items() if member == operator)
        granted = "control" if own == team else self.grants.get((own, team), "none")
        return LEVELS.index(granted) >= LEVELS.index(level)

    def nodes_of(self, service: Service) -> list[str]:
        excluded = {self.secrets[secret].kept_off for secret in service.references}
        nodes = ((name, self.nodes[name]) for name in service.nodes if name not in excluded)
        return [
            name
            for name, node in nodes
            if not node.drained and not node.evicted and node.reserved_for in {None, service.team}
        ]

    def nodes_for_placed(self) -> set[str]:
        return {*self.nodes_of(replace(self.services[PLACED], nodes=NODES))}

    def followers(self, secret: Secret) -> list[Place]:
        """Return the files that get each new version of `secret`, as (node, service, file name).

        Files that are pinned to a fixed version are left out.
        """
        return [
            (node, service, secret.name)
            for node, service, referred, pin in self.references()
            if referred is secret and pin is None
        ]

    def is_out_of_reach(self, secret: Secret) -> bool:
        """Return whether all nodes that would get a new version of `secret` are unreachable."""
        return bool(self.away) and all(place[0] in self.away for place in self.followers(secret))

    def held_away(self, secret: Secret) -> dict[Place, str]:
        """Return the files of unreachable nodes with a password that the hook has to revoke."""
        owed = {version.value for version in secret.versions.values() if version.owed}
        return {
            place: content
            for name, fault in self.outages.nodes.items()
            for place, content in fault.files.items()
            if place[2] == secret.name and content in owed
            if not (self.nodes[name].drained or self.nodes[name].evicted)
        }

    def may_be_held(self, secret: Secret) -> set[str]:
        """Return the old passwords whose revocation may wait for an unreachable node.

        The managers cannot know whether the node has received what they sent to it last.
        """
        missed = {
            number
            for node in self.away
            for name, number in self.nodes[node].missed
            if name == secret.name and secret.versions[number].owed
        }
        return {*self.held_away(secret).values()} | secret.values_of(missed)

    def begin_turn(self, member: str, files: Mapping[Place, str]) -> None:
        secrets = self.secrets.values()
        rotating = frozenset(
            secret.name for secret in secrets if secret.period_s or secret.requests
        )
        self.turn = Turn(
            member, files, {secret.name: secret.kept_off for secret in secrets}, rotating
        )

    def references(self) -> Iterator[tuple[str, str, Secret, int | None]]:
        """Yield (node, service, secret, pinned version) for every secret file that must exist."""
        for name, service in self.services.items():
            for node in self.nodes_of(service):
                for secret, pin in service.references.items():
                    yield node, name, self.secrets[secret], pin

    def pins(self, secret: Secret, *, previous_too: bool) -> set[int]:
        """Return the versions of `secret` that any service pins.

        If `previous_too` is true, pins in each service's previous spec are included.
        """
        specs = [service.references for service in self.services.values()]
        if previous_too:
            specs += [service.previous_references for service in self.services.values()]
        return {pin for spec in specs if (pin := spec.get(secret.name)) is not None}

    def is_hook_down(self, secret: Secret) -> bool:
        return secret.hook and not self.redis_runs

    def had(self, node: str, secret: Secret) -> set[int]:
        return {number for name, number in self.nodes[node].had if name == secret.name}

    def expose(self, secret: Secret, node: str, seen: Observation) -> None:
        """Record that every value of `secret` that the evicted `node` has had may be stolen.

        The model then expects the managers to flag these values as compromised. Values that the
        cluster snapshot `seen` shows as destroyed are exempt, because the managers no longer have
        them.
        """
        if had := self.had(node, secret):
            destroyed = seen.secrets[secret.name].destroyed - {secret.primary}
            secret.exposed |= secret.values_of(had)
            secret.marked |= secret.values_of(had - destroyed)
            secret.cut_overlaps(self.now, certainly=False)

    def follow(self, seen: Observation) -> Model:
        """Return a copy of the model, updated with the managers' own decisions in `seen`.

        These include generated values, scheduled rotations and the placement of tasks.
        """
        model = copy.deepcopy(self)
        if model.recovery and not (model.awaited or model.recovery.retained() or seen.lost):
            model.recovery = None
        if not {*model.nodes_of(model.services[PLACED])} - model.outages.disturbed:
            model.services[PLACED].nodes = seen.placed
        for secret in model.secrets.values():
            if not model.awaited:
                model._follow_rotations(secret, seen)
            model._learn_value(secret, seen)
            if secret.hook:
                _follow_revocations(secret, seen.logins[secret.name])
        model._note_deliveries(seen)
        assigned = {(node, service, secret.name) for node, service, secret, _ in model.references()}
        for fault in model.outages.nodes.values():
            fault.released.update(fault.files.keys() - assigned)
        return model

    def _note_deliveries(self, seen: Observation) -> None:
        for node, service, secret, pin in self.references():
            content = seen.files.get((node, service, secret.name))
            if node in self.away:
                if node in self.outages.sent_to:
                    self.nodes[node].missed.add((secret.name, pin or secret.primary))
                continue
            if node in self.awaited or content != secret.versions[pin or secret.primary].value:
                continue  # after a restore, it has not received the store's version
            self.nodes[node].had.add((secret.name, pin or secret.primary))
            if secret.before and (node, service, secret.name + PREVIOUS) in seen.files:
                self.nodes[node].had.add((secret.name, secret.before))
        self.outages.sent_to = {*seen.sessions}

    def _follow_rotations(self, secret: Secret, seen: Observation) -> None:
        report = seen.secrets[secret.name]
        is_due = secret.next_at <= seen.now
        overlaps = [*secret.requests, *([None] if is_due else [])]
        # A schedule waits until the operator has decided about a lost version.
        secret.queued = (secret.queued or (is_due and not self.recovery)) and not self.is_hook_down(
            secret
        )
        newest, earliest = max(secret.versions), min(self.now, secret.seen_due_at)
        for number in sorted(report.versions):
            if overlaps and newest < number <= report.primary:
                if secret.value in secret.exposed:
                    secret.cut_overlaps(seen.now, certainly=False)
                secret.versions[number] = Version(None)
                secret.replace_primary(number, overlaps, earliest, seen.now).owed = secret.hook
                if 0 in overlaps:
                    secret.note_leak(certainly=overlaps == [0] and secret.is_urgent)
        # After a restore no check waits for a rotation, so one may be seen before its version.
        if not (self.recovery and is_due and report.is_busy and report.primary <= newest):
            secret.next_at = report.next_at
        may_begin = bool(self.recovery) and secret.next_at <= seen.now
        may_begin |= bool(secret.requests) and not secret.overlap_must_run(seen.now)
        secret.seen_due_at = seen.now if may_begin else math.inf
        can_wait = secret.overlap_may_run(seen.now) or self.is_hook_down(secret)
        can_wait |= self.recovery is not None or self.is_out_of_reach(secret)
        if not can_wait or (secret.primary > newest and len(overlaps) == 1):
            secret.requests.clear()
            secret.is_urgent = False

    def _learn_value(self, secret: Secret, seen: Observation) -> None:
        """If the generated primary value of `secret` is unknown, take it from a file in `seen`.

        Files that still contain an older value are ignored.
        """
        held = {file.content for file in self.recovery.files.values()} if self.recovery else set()
        for node, service, referred, pin in self.references():
            if referred is secret and pin is None and secret.value is None:
                content = seen.files.get((node, service, secret.name))
                if content and content not in secret.known_values() | held:
                    secret.versions[secret.primary].value = content


def _follow_revocations(secret: Secret, accepted: frozenset[str]) -> None:
    for version in secret.versions.values():
        if version.owed and version.value and version.value not in accepted | secret.revoked:
            secret.unnoticed.clear()


def note_refused_passwords(model: Model, seen: Observation) -> None:
    """Record in `model` which passwords Redis refused in the observation `seen`.

    Call this function only after `seen` has passed all checks.
    """
    for secret in model.secrets.values():
        if secret.hook:
            secret.revoked |= secret.known_values() - seen.logins[secret.name]
            for version in secret.versions.values():
                if version.value in secret.revoked and version.ends_at <= seen.now:
                    version.is_revoked |= version.owed and version.value not in secret.unmanaged
                    version.owed = False
