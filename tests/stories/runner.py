"""Plays stories for a time, or a number of them, and reports each kind of failure once."""

import itertools
import sys
import time
import traceback
from argparse import Namespace
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.stories.actions import ACTIONS
from tests.stories.model import Violation
from tests.stories.stage import initial_model, new_stage
from tests.stories.steps import Step, draw_steps, format_steps, parse_steps, shrink
from tests.stories.story import NotApplicableError, Story, ViolationError

STORIES_PER_SEED: Final = 1_000
SHORT_PATIENCE_S: Final = 4.0
"""For a kind of violation that has outlasted the full patience before."""


@dataclass
class Outcome:
    steps: list[Step] = field(default_factory=list)
    """Those that were performed."""
    transcript: list[str] = field(default_factory=list)
    violation: Violation | None = None

    @property
    def kind(self) -> str:
        return self.violation.kind if self.violation else "ok"


class Runner:
    def __init__(self, options: Namespace) -> None:
        self._options = options
        self._performed: Counter[str] = Counter()
        self._failures: Counter[str] = Counter()
        self._began = time.monotonic()

    def run(self) -> int:
        """Return the exit code: 1 after a violation."""
        options = self._options
        if options.replay is not None:
            outcome = self._play(parse_steps(options.replay), logs=options.output / "replay")
            _say("\n".join(outcome.transcript))
            _say(_headline(outcome.violation) if outcome.violation else "every promise held")
            return int(outcome.violation is not None)
        stories = 0
        for seed in itertools.count(options.seed * STORIES_PER_SEED + options.first):
            self._play_seed(seed)
            stories += 1
            is_over = stories == options.stories if options.stories else self._is_late()
            if is_over or options.until in self._failures:
                break
        self._print_totals(stories)
        return int(bool(self._failures))

    def _is_late(self) -> bool:
        return time.monotonic() - self._began > 60 * self._options.minutes

    def _play_seed(self, seed: int) -> None:
        options = self._options
        logs = options.output / f"story-{seed}"
        outcome = self._play(draw_steps(seed, options.without), options.steps, logs)
        self._performed.update(step.action for step in outcome.steps)
        elapsed_s = time.monotonic() - self._began
        _say(f"{elapsed_s:5.0f} s  story {seed}: {len(outcome.steps)} steps, {outcome.kind}")
        if outcome.violation is None:
            return
        is_new = outcome.kind not in self._failures
        self._failures[outcome.kind] += 1
        logs.mkdir(parents=True, exist_ok=True)
        lines = [format_steps(outcome.steps), outcome.kind, outcome.violation.detail]
        (logs / "steps.txt").write_text("\n".join([*lines, *outcome.transcript, ""]))
        if is_new:
            _say(f"{_headline(outcome.violation)}\nlogs: {logs}")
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
        if best is failed:
            return failed
        # On a busy machine, a difference that was about to end can outlast the short patience.
        confirmed = self._play(best.steps, is_patient=True)
        return confirmed if confirmed.kind == failed.kind else failed

    def _play(
        self,
        steps: Iterable[Step],
        limit: int | None = None,
        logs: Path | None = None,
        *,
        is_patient: bool = False,
    ) -> Outcome:
        """Perform up to `limit` steps on a new cluster; keep its logs after a violation."""
        options = self._options
        with ExitStack() as stack:
            try:
                stage = stack.enter_context(new_stage())
            except Exception:  # noqa: BLE001  # a long run goes on, and fails at its end
                return Outcome(violation=Violation("set-up-broke", traceback.format_exc()))
            outcome = Outcome(transcript=stage.transcript)
            model = initial_model(time.time())
            story = Story(stage, model, options.patience, bool(options.commit))
            try:
                story.settle()
                if not is_patient:
                    story.short_patience_s = dict.fromkeys(self._failures, SHORT_PATIENCE_S)
                for step in steps:
                    _perform(story, step, outcome)
                    if len(outcome.steps) == limit:
                        break
            except ViolationError as error:
                outcome.violation = error.violation
            except Exception:  # noqa: BLE001  # likewise
                outcome.violation = Violation("step-broke", traceback.format_exc())
            if outcome.violation and logs:
                stage.save_logs(logs)
        return outcome

    def _print_failure(self, seed: int, outcome: Outcome) -> None:
        options = self._options
        product = f"--commit {options.commit} " if options.commit else ""
        product += f"--plant {options.plant} " if options.plant else ""
        _say(f"shortest sequence found, {len(outcome.steps)} steps:")
        _say("".join(f"    {line}\n" for line in outcome.transcript), end="")
        _say(f"    # {outcome.violation.detail}")
        _say(f"replay: make stories ARGS=\"{product}--replay '{format_steps(outcome.steps)}'\"")
        base, first = divmod(seed, STORIES_PER_SEED)
        flags = f"{product}--first {first} --stories 1 --steps {options.steps}"
        flags += f" --without {','.join(options.without)}" if options.without else ""
        _say(f'whole story: make stories SEED={base} ARGS="{flags}"\n')

    def _print_totals(self, stories: int) -> None:
        elapsed_s = time.monotonic() - self._began
        _say(", ".join(f"{name} {self._performed[name]}" for name in ACTIONS))
        _say(
            f"seed {self._options.seed}: {stories} stories, {self._performed.total()} steps in "
            f"{elapsed_s:.0f} s; {self._failures.total()} failed"
        )
        for kind, count in self._failures.most_common():
            _say(f"    {count} {kind}")


def _perform(story: Story, step: Step, outcome: Outcome) -> None:
    if story.model.recovery and not ACTIONS[step.action].fits_recovery:
        return
    story.model.now = time.time()
    outcome.steps.append(step)
    try:
        ACTIONS[step.action].perform(story, **dict(step.arguments))
    except NotApplicableError:
        outcome.steps.pop()
        return
    story.settle()


def _headline(violation: Violation) -> str:
    return f"VIOLATION {violation.kind}: {violation.detail}"


def _say(text: str, end: str = "\n") -> None:
    sys.stdout.write(text + end)
    sys.stdout.flush()
