"""Plays one bad day, and judges it by what the operator and the program experience.

The judge never asks the product which version was the last good one. It watches the programs, the
files and the database, and reads what is printed. docs/design/simulation.md#bad-days lists the
exceptions to its claims.
"""

import itertools
import re
from enum import StrEnum

from tests.search.bad_days.database import FIRST
from tests.search.bad_days.days import Day, Step
from tests.search.bad_days.stage import PERIOD_S, SLOW_STOP_S, Stage

LONGEST_RETRY_S = 600
"""The longest pause before a hook's failed call is repeated."""

ROLLBACK = re.compile(r"(secret|service|rollout) rollback .*")
NEW_VALUE = re.compile(r"secret rotate \w+ (FILE|--generate)")
URGENT_VALUE = re.compile(rf"{NEW_VALUE.pattern} .*--overlap 0s.*")
OVERRIDE = re.compile(r"only if you [^`]*`[^`]+`")
"""A way past a refusal, which the text advises against."""
IF_LEAKED = re.compile(r"only if (it|the password) has leaked[^`]*`[^`]+`")
RESUME = re.compile(r"rollout resume \w+")


class Claim(StrEnum):
    KEPT = "kept"
    """The last working value is stored and not revoked."""
    ADVICE = "advice"
    """The printed advice brings the program back."""
    CLEARED = "cleared"
    """After the repair, no alarm and no old password is left."""
    REVOKED = "revoked"
    """A revoked password never works again."""
    BOUNDED = "bounded"
    """At most one old password is valid, and none from before an urgent rotation."""
    HELD = "held"
    """No routine step takes its password from a running program."""
    DELIVERED = "delivered"
    """No file gets a value that the database refuses, or that has leaked."""
    REPEATED = "repeated"
    """Storing the current value again adds no version."""


class Judge:
    """The operator of one day, who also notes each claim that does not hold."""

    def __init__(self, day: Day, stage: Stage) -> None:
        self._day, self._stage, self._database = day, stage, stage.database
        self.violations: dict[Claim, str] = {}
        self.trace: list[str] = []
        """What was typed and printed, and the state after each step."""
        self._stopped: set[Step] = set()
        self._last_working = {node: {FIRST} for node in range(day.setup.nodes)}
        """The last value that worked on each node. Empty while an exception has given it up.

        A queued rotation can replace a value seconds after it began to work. Then both count.
        """
        self._leaked: set[str] = set()
        """The values from before the last urgent rotation."""
        self._is_leak_replaced = False
        """Whether the last urgent rotation got as far as the files."""
        self._files = stage.read_files()
        self._rolled_back: set[str] = set()
        """The values that the operator has undone. Their revocation is no routine step."""
        self._program: dict[str, float | bool] = {}
        """How the first node's program differs from the others; see `Stage.change_program`."""
        self._versions = {FIRST: 1}
        self._typed_values = (f"typed-{number}" for number in itertools.count(1))
        self._error = ""
        self._findings = stage.list_findings()
        self._was_valid = {FIRST}
        self._is_cause_hidden = False
        """Whether the bad update has met another trouble, or has not broken a program at once."""
        self._was_held: set[str] = set()
        """The replaced values that the first node's program had kept when a step ended."""
        self._is_stop_unnoticed = self._was_crash_too_late = False
        self._was_replaced_unnoticed = False
        """Whether a value was replaced while nobody knew that the only program was stopped."""

    def play(self) -> None:
        assert self._all_work()
        assert not self._findings, self._findings
        for step in self._day.steps:
            self._take(step)
        for step in (Step.DATABASE, Step.NODE, Step.PROGRAM):
            if step in self._stopped:
                self._take(step)
        self._restore_program()
        self._judge_old_passwords()
        self._judge_advice()
        self._judge_repair()

    # Steps

    def _take(self, step: Step) -> None:
        self.trace.append(f"{step}:")
        error, self._error = "" if self._all_work() else self._error, ""
        match step:
            case Step.BAD | Step.GOOD:
                self._rotate(is_good=step is Step.GOOD)
            case Step.URGENT:
                self._leaked, self._is_leak_replaced = set(self._versions), False
                self._last_working.clear()
                self._rotate("--overlap 0s", is_good=False)
            case Step.ROLLBACK:
                self._type("secret rollback db")
            case Step.ADVICE:
                self._follow(self._find_advice(ROLLBACK, NEW_VALUE, URGENT_VALUE, error=error))
            case Step.PERIOD:
                self._stage.makes_good_values = False
                self._stage.skip(PERIOD_S)
            case Step.OTHER:
                self._type("secret rotate other FILE")
            case Step.FIX:
                self._stage.is_good = dict.fromkeys(self._stage.is_good, True)
                self._stage.crashes_with_extra = False
            case Step.PROGRAM | Step.NODE | Step.DATABASE:
                self._switch(step)
            case _:
                self._take_compound(step)
        self._observe()
        self._stage.crashes_late = False
        if step is Step.URGENT:
            self._is_leak_replaced = not self._leaked.issuperset(self._stage.read_files())
            self._judge_advised_leaks()

    def _take_compound(self, step: Step) -> None:
        match step:
            case Step.REGRET:
                self._rotate(is_good=True)
                self._observe()
                self._type("secret rollback db")
            case Step.TYPED:
                self._stage.makes_good_values = True
                self._type("secret rotate db FILE", "" if self._day.setup.has_hook else FIRST)
            case Step.REPEAT:
                self._repeat()
            case Step.LATE:
                self._stage.crashes_late = True
                self._rotate(is_good=False)
            case Step.SLOW:
                self._change_program(stop_s=SLOW_STOP_S)
                self._rotate(is_good=True)
            case Step.VARIABLES:
                self._change_program(has_variables=True)
                self._restart_program()
                self._rotate(is_good=True)
            case Step.UPDATE:
                is_changing = self._reports("rollout_paused") or bool(self._program)
                was_calm = self._all_work() and not is_changing
                was_calm |= self._stage.has_bad_update()  # then this one changes nothing
                self._type("service update web --secret-add extra")
                self._observe()
                self._is_cause_hidden |= self._all_work() or not was_calm
                self._stage.makes_good_values = True
                # A hook's rotation has no flags for stages.
                secret = "other" if self._day.setup.has_hook else "db"
                self._type(f"secret rotate {secret} FILE --update-canary 1")

    def _rotate(self, flags: str = "", *, is_good: bool) -> None:
        self._stage.makes_good_values = is_good
        source = "--generate" if self._day.setup.has_hook else "FILE"
        self._type(f"secret rotate db {source} {flags}")

    def _repeat(self) -> None:
        value = self._stage.open_current_value()
        self._type("secret rotate db FILE", value)
        if self._stage.open_stored_values().get(value, 0) > self._versions[value]:
            self._fail(Claim.REPEATED, f"{self._name({value})} is stored once more")

    def _change_program(self, **traits: float | bool) -> None:
        self._program |= traits
        self._stage.change_program(**self._program)

    def _restart_program(self) -> None:
        if Step.PROGRAM not in self._stopped:
            self._switch(Step.PROGRAM)
            self._note_working_values()
            self._switch(Step.PROGRAM)
            self._observe()

    def _restore_program(self) -> None:
        """Let a slow restart end, and restart a program that has variables, in the usual way."""
        if self._program:
            self.trace.append("the program is restarted:")
            self._stage.change_program()
            if "stop_s" in self._program:
                self._stage.skip(SLOW_STOP_S)
                self._observe()
            if "has_variables" in self._program:
                self._restart_program()

    def _switch(self, step: Step) -> None:
        on = step in self._stopped
        self._stopped ^= {step}
        if step is Step.PROGRAM:
            # A check proves nothing about a value that the program has not read.
            is_outdated = self._stage.ask_programs()[0] != self._stage.read_files()[0]
            is_checked = self._day.setup.has_check and not (is_outdated and self._program)
            is_watched = is_checked or self._day.setup.nodes > 1
            # The hook with a single password may have locked a slow program out.
            is_running = all(self._stage.ask_programs()) if self._program else self._all_work()
            is_given_up = (
                self._was_crash_too_late and is_outdated and "has_variables" in self._program
            )
            self._is_stop_unnoticed = (is_running and not is_watched) or is_given_up
            self._stage.switch_program(on=on)
        elif step is Step.NODE:
            self._stage.switch_agent(on=on)
        else:
            self._database.is_up = on
            if on:
                self._stage.skip(LONGEST_RETRY_S)

    def _type(self, command: str, value: str = "") -> None:
        current = self._stage.open_current_value()
        self._error = self._stage.run(command, value or next(self._typed_values))
        if ROLLBACK.match(command) and self._stage.open_current_value() != current:
            self._rolled_back.add(current)
            self._is_cause_hidden |= self._stage.has_bad_update()
        self.trace.append(f"  $ strongroom {command}")
        self.trace += [f"  {line}" for line in self._error.splitlines()]

    def _find_advice(self, *kinds: re.Pattern[str], error: str = "") -> str:
        """Return a command of the first of `kinds` that `error` or `status` prints, or ""."""
        text = OVERRIDE.sub("", "\n".join((error, *self._describe_findings())))
        commands = re.findall(
            r"`strongroom ([^`]+)`", text if self._leaked else IF_LEAKED.sub("", text)
        )
        return next((line for kind in kinds for line in commands if kind.fullmatch(line)), "")

    def _follow(self, command: str) -> None:
        if NEW_VALUE.match(command):
            self._stage.makes_good_values = True
        if command:
            self._type(command)

    # Observations

    def _observe(self) -> None:
        """Let the cluster settle, and judge the claims that must hold after every step."""
        stage = self._stage
        stage.settle()
        stored, self._findings = stage.open_stored_values(), stage.list_findings()
        self._versions |= stored
        for value in stored:
            stage.is_good.setdefault(value, stage.makes_good_values)
        self._note_working_values()
        if stage.has_bad_update() and not stage.is_good[stage.open_current_value()]:
            self._is_cause_hidden = True
        working = set().union(*self._last_working.values())
        self.trace.append(
            f"  files {self._name(stage.read_files())}, works {self._all_work()}, "
            f"last working {self._name(working)}, stored {self._name(stored)}"
            + (f", valid {self._name(self._database.valid)}" if self._day.setup.has_hook else "")
        )
        self.trace += [f"    {text}" for text in self._describe_findings()]
        is_lost = working and working.isdisjoint(stored.keys() - self._database.revoked)
        if stage.crashes_late and not working.isdisjoint(self._database.revoked):
            self._last_working.clear()  # the program seemed to work when the hook was called
            self._was_crash_too_late = True
        elif is_lost:
            self._fail(Claim.KEPT, f"{self._name(working)} is destroyed or revoked")
        self._judge_advised_leaks()
        if self._database.revived:
            self._fail(Claim.REVOKED, f"{self._name(self._database.revived)} was valid again")
        self._judge_holders()
        self._judge_deliveries()

    def _judge_holders(self) -> None:
        held = {value for value in self._stage.ask_programs() if self._stage.is_good.get(value)}
        if self._program or Step.NODE in self._stopped:
            self._was_held |= {self._stage.ask_programs()[0]} - {self._stage.open_current_value()}
        held -= self._leaked | self._rolled_back
        if self._day.setup.hook == "single" and "stop_s" in self._program:
            return  # the only password has to change before the restart can begin
        if self._day.setup.has_hook and (refused := held - self._database.valid):
            self._fail(Claim.HELD, f"a program runs with {self._name(refused)}, which is refused")

    def _judge_deliveries(self) -> None:
        before, self._files = self._files, self._stage.read_files()
        new = {value for old, value in zip(before, self._files, strict=True) if value != old}
        if self._is_leak_replaced and (leaked := new & self._leaked):
            self._fail(Claim.DELIVERED, f"{self._name(leaked)} leaked, and is back in a file")
        self._was_valid |= self._database.valid
        if self._day.setup.hook == "single" and not self._database.is_up:
            new -= self._was_valid - self._database.revoked  # the hook has yet to restore it
        if self._day.setup.has_hook and (refused := new - self._database.valid):
            self._fail(Claim.DELIVERED, f"{self._name(refused)} is refused, and was put in a file")

    def _judge_advised_leaks(self) -> None:
        if advised := self._find_advised_leaks():
            self._fail(Claim.BOUNDED, f"{self._name(advised)} leaked, and counts as good")

    def _find_advised_leaks(self) -> set[str]:
        """Return the values that an urgent rotation replaced, if `status` advises going back."""
        advised = re.findall(r"secret db is wrong, go back to version (\d+)", str(self._findings))
        replaced = self._leaked if self._is_leak_replaced else ()
        return {old for old in replaced if str(self._versions[old]) in advised}

    def _note_working_values(self) -> None:
        for node, value in enumerate(self._stage.ask_programs()):
            is_absent = node == 0 and Step.NODE in self._stopped
            if self._stage.works_with(value) and not is_absent and value not in self._leaked:
                self._last_working[node] = {value}
            elif node in self._last_working:
                self._last_working[node] |= self._stage.logins
        self._stage.logins.clear()
        is_replaced = self._stage.read_files()[0] not in self._last_working.get(0, ())
        if self._is_stop_unnoticed and is_replaced:
            self._last_working.clear()
            self._was_replaced_unnoticed = True

    def _all_work(self) -> bool:
        return all(map(self._stage.works_with, self._stage.ask_programs()))

    def _has_left_working_value(self) -> bool:
        """Return whether a rollback has put an older value into the files."""
        value = self._stage.read_files()[0]
        newest = max(self._versions[old] for old in set().union(*self._last_working.values()))
        return self._versions[value] < newest

    def _is_restored_late(self) -> bool:
        """Return whether the last error says that the hook has yet to restore the only password."""
        setup = self._day.setup
        return setup.hook == "single" and setup.has_check and "only password" in self._error

    def _has_missed_revocation(self) -> bool:
        """Return whether `status` reports a revocation that failed while the database was down."""
        reported = {(finding["code"], finding["level"]) for finding in self._findings}
        could_miss = Step.DATABASE in self._day.steps and self._day.setup.has_check
        return could_miss and ("revocation_owed", "unhealthy") in reported

    def _list_postponed(self) -> set[str]:
        """Return the passwords that have waited for a holder, and now for a paused rollout."""
        is_paused = self._day.setup.has_check and self._reports("rollout_paused")
        return self._was_held if is_paused else set()

    def _reports(self, code: str) -> bool:
        return any(finding["code"] == code for finding in self._findings)

    def _list_old_passwords(self) -> set[str]:
        if not self._day.setup.has_hook:
            return set()
        return self._database.valid - set(self._stage.read_files())

    def _describe_findings(self) -> list[str]:
        return [
            f"{finding['level']} {finding['code']}: {finding['why']}"
            + "".join(f" | {fix['when']}: `{fix['command']}`" for fix in finding.get("fixes", ()))
            for finding in self._findings
        ]

    def _name(self, values) -> str:
        return " ".join(sorted(f"v{self._versions.get(value, '?')}" for value in values)) or "none"

    def _fail(self, claim: Claim, reason: str) -> None:
        if claim not in self.violations:
            self.violations[claim] = reason
            self.trace.append(f"  VIOLATION of {claim}: {reason}")

    # The end of the day, when everything has been started again

    def _judge_old_passwords(self) -> None:
        old = self._list_old_passwords()
        if old & self._leaked and not self._reports("rotation_failed"):
            is_paused = self._reports("rollout_paused") and self._day.setup.has_check
            if self._is_leak_replaced and not is_paused:
                self._fail(Claim.BOUNDED, f"{self._name(old & self._leaked)} leaked, and is valid")
            elif not self._find_advice(URGENT_VALUE):
                self._fail(Claim.BOUNDED, "`status` does not say how to revoke a leaked password")
        elif len(old - self._leaked - self._list_postponed()) > 1 + self._has_missed_revocation():
            self._fail(Claim.BOUNDED, f"{self._name(old)} are valid")

    def _judge_advice(self) -> None:
        if self._was_replaced_unnoticed and not self._reports("program_outdated"):
            return  # the program has failed at its first start, which no change caused
        if self._is_cause_hidden:
            self._undo_without_advice()
        # The rollback lets a queued rotation start, which may break the program once more.
        for _ in range(2 if self._reports("rotation_queued") else 1):
            if self._all_work():
                return
            can_go_back = self._last_working and not self._has_left_working_value()
            if can_go_back and not self._find_advice(ROLLBACK, error=self._error):
                self._fail(Claim.ADVICE, "no rollback is printed")
            if not self._find_advice(ROLLBACK, NEW_VALUE, URGENT_VALUE, error=self._error):
                self._fail(Claim.ADVICE, "no repair is printed")
            self._take(Step.ADVICE)
            if self._error and self._all_work() and not self._is_restored_late():
                self._fail(Claim.ADVICE, "the command has worked, but reports a failure")
        if not self._all_work():
            self._fail(Claim.ADVICE, "the program is still down")

    def _undo_without_advice(self) -> None:
        if self._stage.has_bad_update():
            self._type("service rollback web")
            self._observe()
        if self._all_work() or self._find_advice(ROLLBACK, NEW_VALUE, URGENT_VALUE):
            return
        if working := set().union(*self._last_working.values()):
            self._type(f"secret rollback db --to {max(map(self._versions.get, working))}")
        else:
            self._rotate(is_good=True)
        self._observe()

    def _judge_repair(self) -> None:
        """Correct the program, and type what `status` then asks for."""
        self._stage.makes_good_values = True
        if self._findings or not self._all_work():
            self._take(Step.FIX)
        for _ in range(3):
            if command := self._find_advice(RESUME, NEW_VALUE):
                self._follow(command)
                self._observe()
        if not self._all_work():
            self._fail(Claim.CLEARED, "the corrected program is down")
        elif self._findings:
            self._fail(Claim.CLEARED, f"`status` reports {self._findings[0]['code']}")
        elif old := self._list_old_passwords():
            self._fail(Claim.CLEARED, f"{self._name(old)} is still valid")
