"""Prints the lab's explanations, commands and checks, and records the checks' results.

A check's result is OK (passed), DIFFERS (failed), or NOT SHOWN (skipped, with a reason).

The output has three levels of detail:

- By default, everything is printed.
- `Narrator.condensed` fits a step on one screen. It prints problems, highlighted parts and the
  number of passed checks. The same commands and checks still run.
- `Narrator.briefly` prints only problems.
"""

import os
import re
import shlex
import sys
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import TextIO

from strongroom.lab.machine.installation import adapt_commands

WIDTH = 98
"""The maximum line width, also used when the output is not a terminal."""
_QUOTED = re.compile(r"`[^`]*`")
_NO_BREAK = "\N{NO-BREAK SPACE}"
_SHOWN_LINES = 24
"""How many lines of a long output are shown."""
_SHOWN_ON_ONE_SCREEN = 2
"""How many lines of a command's output are shown when a step must fit on one screen.

Without a limit, a slow machine's progress lines would overflow the screen.
"""
_INDENT = 12
"""The column at which a check's description starts, to the right of a result such as OK."""
_OUTPUT_INDENT = "    "
_CONTROL = "control: "
"""The prefix that marks a check's description as a control experiment.

A control experiment shows that a method works. For example, a search must find a password that was
put there on purpose.
"""


class Verdict(StrEnum):
    """The result of a check."""

    OK = "OK"
    DIFFERS = "DIFFERS"
    NOT_SHOWN = "NOT SHOWN"


_COLOURS = {Verdict.OK: "32", Verdict.DIFFERS: "31;1", Verdict.NOT_SHOWN: "33"}


@dataclass(frozen=True, slots=True)
class Observation:
    """The result of one check: its step, its description, its verdict and the value seen."""

    step: str
    check: str
    verdict: Verdict
    seen: str


class Narrator:
    """Prints the lab's steps, and records the results of their checks."""

    def __init__(self, out: TextIO = sys.stdout, *, waits: bool = False) -> None:
        """Create a narrator; with `waits`, it waits for Enter between steps."""
        self._out = out
        self._waits = waits
        self._is_terminal = out.isatty()
        self._step = ""
        self._brief = False
        self._condensed = False
        self._highlighted = False
        self._directories: Mapping[str, Path] = {}
        self._withheld: list[str] = []
        """Output lines that were omitted to fit a step on one screen; printed if a check fails."""
        self.observations: list[Observation] = []

    def step(self, title: str, text: str) -> None:
        """Begin a new step of the scenario, and print its title and introduction."""
        if self._step:
            self.pause()
        self._step = title
        self.begin_screen(title, text)

    def continue_step(self, title: str, text: str) -> None:
        """Wait for Enter if interactive, and print the heading and text of a step's next part."""
        self.pause()
        number = self._step.split()[0]
        self.begin_screen(f"{number:<2} Continued: {title}", text)

    def begin_screen(self, title: str, *paragraphs: str) -> None:
        """Print a heading, and the text below it."""
        self._withheld.clear()
        self._line()
        self._line(self._colour(f"── {title} ".ljust(self._width, "─"), "1"))
        for paragraph in paragraphs:
            self.say(paragraph)

    @contextmanager
    def quiet_step(self, title: str) -> Iterator[None]:
        """Record the block's checks as the step `title`, but print only one line and problems."""
        self._line(f"{title} (in the background) ...")
        before, self._step = self._step, title
        try:
            with self.briefly():
                yield
        finally:
            self._step = before

    @contextmanager
    def briefly(self) -> Iterator[None]:
        """Print only problems during the block, such as while a scenario is set up."""
        before, self._brief = self._brief, True
        try:
            yield
        finally:
            self._brief = before

    @contextmanager
    def condensed(self, directories: Mapping[str, Path]) -> Iterator[None]:
        """Shorten the output of the `with` block so that it fits on one screen.

        Only problems and the parts marked with `highlight` are printed. The number of passed checks
        follows at the end.

        `directories` shortens the paths in printed commands. With `{"LAB": path}`, that path
        appears as `$LAB`.
        """
        earlier = len(self.observations)
        self._condensed, self._directories = True, directories
        try:
            yield
        finally:
            self._condensed, self._directories = False, {}
        passed = [
            observation.check
            for observation in self.observations[earlier:]
            if observation.verdict is Verdict.OK
        ]
        if passed:
            self._line(self._format_verdict(Verdict.OK, _count_checks(passed)))

    @contextmanager
    def highlight(self, *, when: bool = True) -> Iterator[None]:
        """Print the `with` block's output even if the step is being shortened by `condensed`.

        If `when` is false, the block is not highlighted.
        """
        before, self._highlighted = self._highlighted, when
        try:
            yield
        finally:
            self._highlighted = before

    def prompt(self, request: str = "") -> str:
        """Read a line from the user; return an empty string if the run is not interactive."""
        if not self._waits:
            return ""
        self._out.write(f"{request}Press Enter to continue, or Ctrl-C to quit ")
        self._out.flush()
        typed = sys.stdin.buffer.readline()
        if not typed:
            self._waits = False
            self._line()
        return typed.decode(errors="replace").strip()

    def pause(self) -> None:
        """Wait for Enter, if the run is interactive."""
        self.prompt("\n")

    @property
    def is_brief(self) -> bool:
        """Whether only problems are printed."""
        return self._brief

    def say(self, text: str) -> None:
        """Print a paragraph, wrapped to the terminal's width."""
        if self._brief:
            return
        for line in _wrap(adapt_commands(" ".join(text.split())), self._width):
            self._detail(line)

    def comment(self, text: str) -> None:
        """Print a paragraph as a shell comment, so that the output can be run as a script."""
        for line in _wrap(adapt_commands(" ".join(text.split())), self._width - len("# ")):
            self._line(f"# {line}")

    def emphasise(self, text: str) -> None:
        """Print a sentence in bold."""
        for line in _wrap(" ".join(text.split()), self._width):
            self._line(self._colour(line, "1"))

    def command(self, words: Sequence[str], note: str = "") -> None:
        """Print the command line in `words` as a user would type it, with `note` appended."""
        if self._brief:
            return
        quoted = [self._quote(word) for word in words]
        if self._condensed:
            typed = _break_command(quoted, note, self._width)
        else:
            self._line()
            typed = f"$ {' '.join(quoted)}{note}"
        for line in typed.split("\n"):
            self._detail(self._colour(line, "36"))

    def output(self, text: str) -> None:
        """Show what a command printed, shortened in the middle when it is long."""
        lines = [] if self._brief else text.rstrip("\n").splitlines()
        limit = _SHOWN_ON_ONE_SCREEN if self._condensed and self._highlighted else _SHOWN_LINES
        if len(lines) > limit + 1:
            left_out = f"... {len(lines) - limit} lines left out ..."
            lines = [*lines[: limit // 2], left_out, *lines[-limit // 2 :]]
        if self._condensed:
            width = self._width - len(_OUTPUT_INDENT)
            lines = [
                part
                for line in lines
                for part in textwrap.wrap(line, width, break_on_hyphens=False) or [""]
            ]
        for line in lines:
            self._detail(_OUTPUT_INDENT + line)

    def look_at(self, text: str) -> None:
        """Print a note that points out the important part of the last output."""
        self.say(f"Look at: {text}")

    def observe(self, check: str, *, seen: object, expected: object = True) -> bool:
        """Record and return whether `seen` equals `expected`; `check` describes the check."""
        agrees = seen == expected
        if expected is True:
            text = "" if agrees else "this did not hold"
        elif agrees:
            text = describe_value(seen)
        else:
            text = f"expected {describe_value(expected)}; observed {describe_value(seen)}"
        self._record(check, Verdict.OK if agrees else Verdict.DIFFERS, text)
        return agrees

    def not_shown(self, check: str, reason: str) -> None:
        """Record that `check` was skipped because it cannot be demonstrated on this machine."""
        self._record(check, Verdict.NOT_SHOWN, reason)

    def failed(self, reason: str) -> None:
        """Record that a step could not be carried out."""
        self._record("the step runs to its end", Verdict.DIFFERS, reason)

    def summary(self, *, repeats_not_shown: bool = True) -> None:
        """Print a table of each step's results, and then list the failed and skipped checks.

        If `repeats_not_shown` is false, the skipped (NOT SHOWN) checks are left out of the list.
        """
        self.begin_screen("What was observed")
        for step in self.steps:
            counts = [
                f"{sum(row.step == step and row.verdict is verdict for row in self.observations)}"
                f" {verdict}"
                for verdict in Verdict
                if any(row.step == step and row.verdict is verdict for row in self.observations)
            ]
            self._line(f"  {step:<52} {', '.join(counts)}")
        for observation in self.observations:
            if observation.verdict is Verdict.DIFFERS or (
                repeats_not_shown and observation.verdict is Verdict.NOT_SHOWN
            ):
                self._line(self._format_observation(observation))

    @property
    def steps(self) -> list[str]:
        """The titles of the steps that have recorded at least one check, in order."""
        return list(dict.fromkeys(observation.step for observation in self.observations))

    @property
    def exit_code(self) -> int:
        """The lab's exit code, derived from the results of the recorded checks.

        - 0: all checks passed.
        - 1: a check failed, or there were no checks at all.
        - 3: no check failed, but some were skipped.
        """
        verdicts = {observation.verdict for observation in self.observations}
        if Verdict.DIFFERS in verdicts or not verdicts:
            return 1
        return 3 if Verdict.NOT_SHOWN in verdicts else 0

    def _record(self, check: str, verdict: Verdict, seen: str) -> None:
        observation = Observation(self._step, check, verdict, adapt_commands(seen))
        self.observations.append(observation)
        if verdict is Verdict.DIFFERS and self._withheld:
            self._line("\n".join(self._withheld))
            self._withheld.clear()
        if verdict is Verdict.OK and self._brief:
            return
        if verdict is Verdict.OK and self._condensed:
            self._withheld.append(self._format_observation(observation))
        else:
            self._line(self._format_observation(observation))

    def _format_observation(self, observation: Observation) -> str:
        return self._format_verdict(
            observation.verdict,
            observation.check + (f": {observation.seen}" if observation.seen else ""),
        )

    def _format_verdict(self, verdict: Verdict, text: str) -> str:
        word = self._colour(f"{verdict:<9}", _COLOURS[verdict])
        if self._is_terminal:  # programs that read a check want it on one line
            text = f"\n{'':{_INDENT}}".join(_wrap(text, self._width - _INDENT))
        return f"  {word} {text}"

    @property
    def _width(self) -> int:
        """The line width, read each time because the terminal may be resized."""
        columns = os.get_terminal_size(self._out.fileno()).columns if self._is_terminal else 0
        return min(columns or WIDTH, WIDTH)

    def _colour(self, text: str, colour: str) -> str:
        return f"\x1b[{colour}m{text}\x1b[0m" if self._is_terminal else text

    def _line(self, text: str = "") -> None:
        self._out.write(text + "\n")
        self._out.flush()

    def _detail(self, text: str) -> None:
        if self._condensed and not self._highlighted:
            self._withheld.append(text)
        else:
            self._line(text)

    def _quote(self, word: str) -> str:
        for variable, directory in self._directories.items():
            if Path(word).is_relative_to(directory):
                below = str(Path(word).relative_to(directory))
                return f"${variable}" if below == "." else f"${variable}/{shlex.quote(below)}"
        return shlex.quote(word)


def describe_value(value: object) -> str:
    """Return an observed value in words, such as "m1, m2 and m3" for a list, or "none"."""
    match value:
        case bool():
            return "yes" if value else "no"
        case dict():
            return describe_value(
                [f"{key} is {describe_value(item)}" for key, item in value.items()]
            )
        case set():
            return describe_value(sorted(value))
        case None | "" | []:
            return "none"
        case [only]:
            return describe_value(only)
        case [*first, last]:
            return f"{', '.join(map(describe_value, first))} and {describe_value(last)}"
        case _:
            return str(value)


def _count_checks(checks: Sequence[str]) -> str:
    controls = sum(check.startswith(_CONTROL) for check in checks)
    counts = {"check": len(checks) - controls, "control": controls}
    parts = [f"{count} {noun}{'s' * (count > 1)}" for noun, count in counts.items() if count]
    return f"{' and '.join(parts)} held"


def _break_command(words: Sequence[str], note: str, width: int) -> str:
    """Break a long shell command into lines of `width` columns, joined by backslashes.

    `note` is extra text for the end of the command, such as " &". No line breaks between a flag and
    its value, or within the command that follows `--`.
    """
    pieces = [f"$ {words[0]}"]
    for at, word in enumerate(words[1:], 1):
        is_value = words[at - 1].startswith("-") and not word.startswith("-")
        if words[at - 1] != "--" and (is_value or "--" in words[:at]):
            pieces[-1] += f" {word}"
        else:
            pieces.append(word)
    pieces[-1] += note
    lines = [pieces[0]]
    for number, piece in enumerate(pieces[1:], 2):
        room = width if number == len(pieces) else width - len(" \\")
        if len(f"{lines[-1]} {piece}") > room:
            lines.append(f"  {piece}")
        else:
            lines[-1] += f" {piece}"
    return " \\\n".join(lines)


def _wrap(text: str, width: int) -> list[str]:
    """Wrap a text without breaking commands, options or paths, so that they can be copied."""
    joined = _QUOTED.sub(lambda found: found[0].replace(" ", _NO_BREAK), text)
    lines = textwrap.wrap(joined, width, break_long_words=False, break_on_hyphens=False)
    return [line.replace(_NO_BREAK, " ") for line in lines]
