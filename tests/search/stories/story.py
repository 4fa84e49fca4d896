"""Holds the state of a running story, and waits until the cluster matches its model.

A *story* is a random sequence of operator actions. After each action, the cluster must reach the
state that the model expects.
"""

import pickle
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Final

from tests.harness.clusters.command_line import CommandResult
from tests.search.stories.model import MINUTE, Model, Observation, Violation, note_refused_passwords
from tests.search.stories.promises import find_violations
from tests.search.stories.stage import Stage

_NEAR_S: Final = 10 * MINUTE
"""The fake clock jumps past any timed event that is due within this many seconds.

Otherwise a scheduled rotation, or the end of an overlap, could disturb the next test step.
"""
_TIMER_STEPS_S: Final = (31, 31, 62, 124, 601)
"""The successive jumps of the fake clock while a test waits for a manager's timer.

A manager waits for a random time before an overdue rotation, and pauses between retries. The jumps
skip these delays.
"""
_LATE_STEP_EVERY_S: Final = 5
"""The interval between further clock jumps, once `_TIMER_STEPS_S` is used up.

A jump speeds up only the timers that are already running. After a failover, a manager can take 25 s
of real time to start its timer. The first jumps then come too early.
"""
_TAKEOVER_S: Final = 10
"""Extra time to wait for a task to move off an unreachable node.

The manager that moves tasks may have failed too. Its successor needs this long to take over, before
the usual one-minute delay even begins.
"""
REFUSED, USAGE, DENIED, STILL_WAITING, INCOMPLETE = 1, 2, 3, 4, 6


class NotApplicableError(Exception):
    """Raised to skip a test step whose preconditions do not hold. The step has changed nothing."""


class ViolationError(Exception):
    def __init__(self, violation: Violation) -> None:
        super().__init__(violation.detail)
        self.violation = violation


def require(condition: object) -> None:
    """Skip the step unless `condition` is true."""
    if not condition:
        raise NotApplicableError


def expect(condition: object, kind: str, detail: str) -> None:
    """Raise ViolationError with `kind` and `detail` unless `condition` is true."""
    if not condition:
        raise ViolationError(Violation(kind, detail))


def _draw_timer_steps() -> Iterator[int]:
    """Yield how many seconds to advance the fake clock each time the test polls the cluster.

    Advancing the clock saves waiting in real time for the managers' timers.
    """
    yield from _TIMER_STEPS_S
    while True:
        due_at = time.monotonic() + _LATE_STEP_EVERY_S
        while time.monotonic() < due_at:
            yield 0
        yield _TIMER_STEPS_S[0]


@dataclass(frozen=True)
class Backup:
    """A full backup and its increments, with the cluster's state when the last file was made."""

    files: tuple[str, ...]
    model: Model
    seen: Observation
    node_ids: dict[str, str]


@dataclass(frozen=True)
class Wait:
    """The snapshots taken while a test waited for the cluster to match its model.

    They are saved so that `again.py` can repeat the checks later.
    """

    after: str
    """The last command or comment that was logged before this wait began."""
    comparisons: list[bytes] = field(default_factory=list)
    """A pickled (model, observation) pair for each time that the cluster was polled.

    Each pair is pickled immediately, because later test steps modify the model.
    """


@dataclass
class Story:
    stage: Stage
    model: Model
    timeout_s: float
    """The timeout for commands that wait for nodes, and for the cluster to match the model."""
    is_older_product: bool = False
    """Whether an older commit is under test, which may lack some command-line flags.

    If so, a usage error skips the current step instead of failing the test.
    """
    short_timeouts_s: dict[str, float] = field(default_factory=dict)
    """Shorter timeouts that replace `timeout_s`, by kind of violation."""
    ignored: Collection[str] = ()
    """The kinds of violations that `wait_until_stable` ignores."""
    seen: Observation = field(init=False)
    """The most recent observation of the cluster that had no violations."""
    backups: list[Backup] = field(default_factory=list)
    increment_base: Backup | None = None
    """The backup on which the next incremental backup builds.

    It is reset to None by a restore or a quorum recovery.
    """
    is_root_key_new: bool = False
    """Whether the root key was replaced since `increment_base`, so that no increment fits it."""
    has_delayed: bool = False
    waits: list[Wait] = field(default_factory=list)
    _numbers: int = 0

    def next_number(self) -> int:
        """Increment and return a counter, which is used to make names and values unique."""
        self._numbers += 1
        return self._numbers

    def run(self, line: str, *codes: int, by: str = "admin", stdin: str = "") -> CommandResult:
        """Run the command `line`, and check that its exit code is in `codes` (by default, 0)."""
        if by != "admin" and self.model.turn is None:
            self.model.begin_turn(by, self.seen.files)
        if self.is_older_product and DENIED not in codes:
            self.stage.pass_on_revision(by)
        done = self.stage.run(line, by=by, stdin=stdin)
        if done.code == USAGE and self.is_older_product:
            self.stage.transcript.pop()
            raise NotApplicableError
        codes = codes or (0,)
        kind = "not-denied" if DENIED in codes else f"exit-{done.code}"
        output = done.stderr.strip() or done.stdout.strip()
        expect(done.code in codes, kind, f"exit code {done.code}, expected {codes}: {output}")
        return done

    def run_and_wait(
        self, line: str, *codes: int, by: str = "admin", stdin: str = ""
    ) -> CommandResult:
        """Like `run`, for a command that waits until its change has reached the nodes.

        `--timeout` is added to the command. If any node is unreachable, the command is allowed to
        time out.
        """
        if self.model.away:
            codes = (*(codes or (0,)), STILL_WAITING)
        return self.run(f"{line} --timeout {self.timeout_s:.0f}s", *codes, by=by, stdin=stdin)

    def wait_until_stable(self, after_s: float = 0.0) -> None:
        """Wait until the cluster matches the model. Raises ViolationError after a timeout.

        `after_s` delays the first observation, and counts towards the timeout.
        """
        began, pauses = time.monotonic(), iter(self.stage.pauses_s)
        timer_steps = _draw_timer_steps() if self.stage.may_skip_timers() else iter(())
        self.waits.append(Wait(self.stage.transcript[-1] if self.stage.transcript else "set-up"))
        time.sleep(after_s)
        while True:
            pause_s = next(pauses, self.stage.pauses_s[-1])
            time.sleep(pause_s)
            violations = self._compare()
            if not violations and not self._pass_near_deadline():
                self.model.turn = None
                self.model.outages.returning.clear()
                self.stage.note_rest(self.seen)
                return
            if final := [violation for violation in violations if violation.is_final]:
                raise ViolationError(final[0])
            if violations and time.monotonic() - began > self._timeout_for(violations[0].kind):
                raise ViolationError(violations[0])
            waits = violations and all(violation.waits_for_timer for violation in violations)
            if waits and pause_s >= self.stage.pauses_s[4] and (seconds := next(timer_steps, 0)):
                self.stage.pass_time(seconds)
                pauses = iter(self.stage.pauses_s[2:])

    def _timeout_for(self, kind: str) -> float:
        longer_s = _TAKEOVER_S if kind == "task-not-moved" else 0
        return self.short_timeouts_s.get(kind, self.timeout_s + longer_s)

    def _compare(self) -> list[Violation]:
        """Observe the cluster, and return the violations. If there are none, update the model."""
        stage = self.stage
        for name in stage.list_ended():
            may_end = name in self.model.nodes and self.model.nodes[name].evicted
            expect(may_end, "process-ended", f"{name} has ended")
        try:
            seen = stage.observe(self.model)
        except OSError as error:
            return [Violation("no-response", repr(error))]
        self.waits[-1].comparisons.append(pickle.dumps((self.model, seen)))
        model = self.model.follow(seen)
        violations = [
            violation
            for violation in find_violations(model, seen)
            if violation.kind not in self.ignored
        ]
        if not violations:
            note_refused_passwords(model, seen)
            self.model, self.seen = model, seen
        return violations

    def _pass_near_deadline(self) -> bool:
        reports = (self.seen.secrets[name] for name in self.model.secrets)
        left = [at - self.seen.now for report in reports for at in report.deadlines]
        near = [seconds for seconds in left if 0 < seconds < _NEAR_S]
        if near:
            self.stage.pass_time(max(near) + MINUTE)
        return bool(near)
