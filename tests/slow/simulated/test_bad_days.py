"""A fixed sample of the days that `make bad-days` enumerates, with real agents and commands."""

import pytest

from tests.search.bad_days.control_stage import open_control_stage
from tests.search.bad_days.days import Day
from tests.search.bad_days.judge import Judge
from tests.search.bad_days.simulated_stage import open_simulated_stage

DAYS = (
    "no-hook/unchecked/1 bad bad bad",
    "no-hook/unchecked/1 bad bad rollback",
    "no-hook/checked/1 bad other period",
    "no-hook/unchecked/1 bad other urgent",
    "no-hook/unchecked/1 bad urgent rollback bad",
    "no-hook/checked/1 bad good program urgent",
    "several/unchecked/1 bad program other",
    "several/unchecked/1 bad urgent rollback",
    "several/unchecked/1 bad database advice",
    "several/checked/1 bad node",
    "several/checked/1 bad urgent rollback",
    "several/checked/1 bad good program urgent",
    "single/unchecked/1 bad bad",
    "single/checked/1 bad period",
    "several/unchecked/2 bad node good",
    "no-hook/unchecked/1 bad repeat rollback",
    "no-hook/unchecked/1 bad urgent typed",
    "no-hook/unchecked/1 late bad",
    "no-hook/unchecked/1 update",
    "several/unchecked/1 regret",
    "several/unchecked/1 typed",
    "several/unchecked/1 slow bad",
    "single/unchecked/1 slow rollback",
    "several/unchecked/1 variables good",
    "single/unchecked/1 variables",
)


@pytest.mark.parametrize("day", [Day.parse(text) for text in DAYS], ids=str)
@pytest.mark.parametrize(
    "open_stage", [open_simulated_stage, open_control_stage], ids=["simulated", "control"]
)
def test_program_can_be_brought_back_after_a_bad_day(open_stage, day):
    with open_stage(day.setup) as stage:
        judge = Judge(day, stage)
        judge.play()
    assert judge.violations == {}, "\n".join(judge.trace)
