"""Plays every short bad day, or replays the given days with their states: `make bad-days`."""

import argparse
import contextlib
import gc
import io
import sys
from collections import Counter

from tests.search.bad_days.control_stage import open_control_stage
from tests.search.bad_days.days import SETUPS, Day, Step, list_days
from tests.search.bad_days.judge import Claim, Judge
from tests.search.bad_days.simulated_stage import open_simulated_stage


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog=f"Set-ups: {', '.join(map(str, SETUPS))}. Steps: {', '.join(Step)}.",
    )
    parser.add_argument("days", nargs="*", type=Day.parse, metavar="'SETUP STEP...'")
    parser.add_argument("--steps", type=int, default=2, help="steps after the bad rotation")
    parser.add_argument("--only", default="", metavar="TEXT", help="days with TEXT in their name")
    parser.add_argument("--without", nargs="+", default=(), metavar="TEXT", help="the opposite")
    parser.add_argument("--simulated", action="store_true", help="use the simulated cluster")
    return parser.parse_args()


def play(day: Day, *, is_simulated: bool) -> Judge:
    open_stage = open_simulated_stage if is_simulated else open_control_stage
    try:
        # The members log to the standard output.
        with contextlib.redirect_stdout(io.StringIO()), open_stage(day.setup) as stage:
            judge = Judge(day, stage)
            judge.play()
    except Exception as error:
        error.add_note(f"on the day '{day}'")
        raise
    return judge


def write_line(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def main() -> int:
    options = parse_options()
    days = options.days or [
        day
        for day in list_days(options.steps)
        if options.only in str(day) and not any(text in str(day) for text in options.without)
    ]
    if not days:
        sys.exit("--only and --without leave no day")
    gc.freeze()
    failed: list[Day] = []
    counts: Counter[Claim] = Counter()
    for day in days:
        judge = play(day, is_simulated=options.simulated)
        if options.days:
            write_line("\n".join((str(day), *judge.trace)))
        if judge.violations:
            failed.append(day)
            counts.update(judge.violations.keys())
            reasons = (f"{claim}: {reason}" for claim, reason in judge.violations.items())
            write_line(f"'{day}' {'; '.join(reasons)}")
    by_claim = ", ".join(f"{claim} {counts[claim]}" for claim in Claim)
    write_line(f"{len(failed)} of {len(days)} days failed ({by_claim})")
    if failed and not options.days:
        flag = " --simulated" if options.simulated else ""
        write_line(f"To replay the first: make bad-days ARGS=\"'{failed[0]}'{flag}\"")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
