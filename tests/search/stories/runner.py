"""Runs stories (random sequences of operator actions), and reports each type of failure once.

A run ends after a given time, or after a given number of stories.
"""

import itertools
import pickle
import sys
import time
import traceback
from argparse import Namespace
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.search.stories.actions import ACTIONS
from tests.search.stories.model import Violation
from tests.search.stories.stage import Stage, build_initial_model
from tests.search.stories.steps import Step, draw_steps, format_steps, parse_steps, shrink
from tests.search.stories.story import NotApplicableError, Story, ViolationError

STORIES_PER_SEED: Final = 1_000
SHORT_TIMEOUT_S: Final = 4.0
"""The reduced timeout for a kind of violation that this run has already reported.

The test waits for each violation to go away. Waiting the full time for known failures would slow
the run down.
"""


@dataclass(frozen=True)
class Mode:
    """The settings that differ between `make stories` (real processes) and `make simulate`."""

    target: str
    """The `make` target that runs this mode."""
    new_stage: Callable[[int], AbstractContextManager[Stage]]
    weights: Mapping[str, int]
    ending: str = ""
    """The steps to append to every randomly generated sequence, in the syntax of `--replay`."""
    repeats: bool = False
    """Whether runs are deterministic, so that the same seed also gives the same timing."""


@dataclass
class Outcome:
    steps: list[Step] = field(default_factory=list)
    """The steps that were performed."""
    transcript: list[str] = field(default_factory=list)
    violation: Violation | None = None
    lasted_s: float = 0.0
    """How long the steps took on the cluster's monotonic clock, which may be simulated."""

    @property
    def kind(self) -> str:
        return self.violation.kind if self.violation else "ok"


class Runner:
    def __init__(self, options: Namespace, mode: Mode) -> None:
        self._mode = mode
        self._seed = options.seed * STORIES_PER_SEED + options.first
        self._lasted_s = 0.0
        self._options = options
        self._performed: Counter[str] = Counter()
        self._failures: Counter[str] = Counter()
        self._began = time.monotonic()

    def run(self) -> int:
        """Run the test sequences, and return the exit code: 1 if any failed, otherwise 0."""
        options = self._options
        if options.replay is not None:
            outcome = self._play(parse_steps(options.replay), logs=options.output / "replay")
            _say("\n".join(outcome.transcript))
            _say(
                _format_violation(outcome.violation) if outcome.violation else "every promise held"
            )
            return int(outcome.violation is not None)
        stories = 0
        for seed in itertools.count(self._seed):
            self._seed = seed
            self._play_seed(seed)
            stories += 1
            is_over = stories == options.stories if options.stories else self._is_late()
            is_over |= "set-up-broke" in self._failures  # every further story would fail too
            if is_over or any(options.until in {kind, "any"} for kind in self._failures):
                break
        self._print_totals(stories)
        return int(bool(self._failures))

    def _is_late(self) -> bool:
        return time.monotonic() - self._began > 60 * self._options.minutes

    def _play_seed(self, seed: int) -> None:
        options = self._options
        logs = options.output / f"story-{seed}"
        steps = draw_steps(seed, options.without, self._mode.weights)
        outcome = self._play(steps, options.steps, logs)
        self._lasted_s += outcome.lasted_s
        self._performed.update(step.action for step in outcome.steps)
        elapsed_s = time.monotonic() - self._began
        length = f"{len(outcome.steps)} steps in {outcome.lasted_s:.3f} s"
        _say(f"{elapsed_s:5.0f} s  story {seed}: {length}, {outcome.kind}")
        if outcome.violation is None:
            return
        is_new = outcome.kind not in self._failures
        self._failures[outcome.kind] += 1
        logs.mkdir(parents=True, exist_ok=True)
        lines = [format_steps(outcome.steps), outcome.kind, outcome.violation.detail]
        (logs / "steps.txt").write_text("\n".join([*lines, *outcome.transcript, ""]))
        if is_new:
            _say(f"{_format_violation(outcome.violation)}\nlogs: {logs}")
            self._print_failure(seed, self._shrink(outcome))

    def _shrink(self, failed: Outcome) -> Outcome:
        best = failed

        def replay(steps: Sequence[Step]) -> Sequence[Step] | None:
            nonlocal best
            outcome = self._play(steps)
            if outcome.kind != failed.kind:
                return None
            best = outcome
            return outcome.steps

        shrink(failed.steps, replay, self._options.shrink)
        if best is failed or self._mode.repeats:
            return best
        # On a busy machine, a temporary violation can outlast the short timeout.
        confirmed = self._play(best.steps, uses_full_timeout=True)
        return confirmed if confirmed.kind == failed.kind else failed

    def _play(
        self,
        steps: Iterable[Step],
        limit: int | None = None,
        logs: Path | None = None,
        *,
        uses_full_timeout: bool = False,
    ) -> Outcome:
        """Perform at most `limit` of `steps` on a new cluster, and stop at the first failed check.

        The cluster's logs are saved in the directory `logs` after a failure, and always with
        `--replay`.

        To save time, a kind of failure that was seen before may be reported after only
        `SHORT_TIMEOUT_S`. `uses_full_timeout` disables this shortcut.
        """
        options = self._options
        with ExitStack() as stack:
            try:
                stage = stack.enter_context(self._mode.new_stage(self._seed))
            except Exception:  # noqa: BLE001  # a long run goes on, and fails at its end
                return Outcome(violation=Violation("set-up-broke", traceback.format_exc()))
            outcome = Outcome(transcript=stage.transcript)
            model = build_initial_model(time.time())
            story = Story(
                stage, model, options.patience, bool(options.commit), ignored=options.ignore
            )
            began_s = time.monotonic()
            try:
                story.wait_until_stable()
                if not (uses_full_timeout or self._mode.repeats):
                    story.short_timeouts_s = dict.fromkeys(self._failures, SHORT_TIMEOUT_S)
                for step in steps:
                    _perform(story, step, outcome)
                    if len(outcome.steps) == limit:
                        break
                for step in parse_steps(self._mode.ending if limit else ""):
                    _perform(story, step, outcome)
            except ViolationError as error:
                outcome.violation = error.violation
            except Exception:  # noqa: BLE001  # likewise
                outcome.violation = Violation("step-broke", traceback.format_exc())
            outcome.lasted_s = time.monotonic() - began_s
            if logs and (outcome.violation or options.replay):
                stage.save_logs(logs)
                (logs / "observations.pickle").write_bytes(pickle.dumps(story.waits))
        return outcome

    def _print_failure(self, seed: int, outcome: Outcome) -> None:
        options = self._options
        product = f"--commit {options.commit} " if options.commit else ""
        product += f"--plant {options.plant} " if options.plant else ""
        product += f"--ignore {' '.join(options.ignore)} " if options.ignore else ""
        _say(f"shortest sequence found, {len(outcome.steps)} steps:")
        _say("".join(f"    {line}\n" for line in outcome.transcript), end="")
        _say(f"    # {outcome.violation.detail}")
        base, first = divmod(seed, STORIES_PER_SEED)
        command = f'make {self._mode.target} SEED={base} ARGS="{product}--first {first}'
        _say(f"replay: {command} --replay '{format_steps(outcome.steps)}'\"")
        flags = f"--stories 1 --steps {options.steps}"
        flags += f" --without {','.join(options.without)}" if options.without else ""
        _say(f'whole story: {command} {flags}"\n')

    def _print_totals(self, stories: int) -> None:
        elapsed_s = time.monotonic() - self._began
        _say(", ".join(f"{name} {self._performed[name]}" for name in self._mode.weights))
        if self._mode.repeats:
            _say(
                f"{self._lasted_s / 60:.0f} simulated minutes: "
                f"{self._lasted_s / elapsed_s:.0f} for each real one; "
                f"{time.process_time():.0f} s of processor time"
            )
        _say(
            f"seed {self._options.seed}: {stories} stories, {self._performed.total()} steps in "
            f"{elapsed_s:.0f} s; {self._failures.total()} failed"
        )
        for kind, count in self._failures.most_common():
            _say(f"    {count} {kind}")


def _perform(story: Story, step: Step, outcome: Outcome) -> None:
    if story.model.recovery and not ACTIONS[step.action].fits_recovery:
        return
    if story.model.away and not ACTIONS[step.action].fits_absence:
        return
    story.model.now = time.time()
    outcome.steps.append(step)
    try:
        ACTIONS[step.action].perform(story, **dict(step.arguments))
    except NotApplicableError:
        outcome.steps.pop()
        return
    story.wait_until_stable()


def _format_violation(violation: Violation) -> str:
    return f"VIOLATION {violation.kind}: {violation.detail}"


def _say(text: str, end: str = "\n") -> None:
    sys.stdout.write(text + end)
    sys.stdout.flush()
