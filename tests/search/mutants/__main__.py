"""Runs mutation tests on the source files that protect secrets.

A mutant is a copy of a file with one line changed. It survives if the file's quick tests still
pass. For each survivor, write the missing test. If the change does no harm, list it with the reason
in tests/search/mutants/harmless.toml instead. The checkout is never changed.
"""

import argparse
import contextlib
import itertools
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.harness.security.planted import plant_tree
from tests.search.mutants import targets
from tests.search.mutants.mutations import Mutant
from tests.search.mutants.trials import WALL_S, CannotJudge, open_trial

COUNT: Final = 100
MAX_SURVIVORS: Final = 5


def try_mutants(mutants: list[Mutant], seed: int, wall_s: float) -> Iterator[tuple[Mutant, str]]:
    """Run the tests against each mutant, and yield (mutant, first failing test).

    The second item is "" if all tests pass. `seed` is the tests' random seed, and `wall_s` is the
    timeout per test. Raises CannotJudge if the tests fail even without a mutant.
    """
    with contextlib.ExitStack() as stack:
        copy = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sr-mutants-")))
        python = plant_tree([], copy)
        trials = {}
        for file in dict.fromkeys(mutant.file for mutant in mutants):
            _say(f"checking that the tests of {file} pass")
            groups = targets.list_test_groups(file)
            trial = open_trial(python, copy, file, groups, seed, wall_s=wall_s)
            trials[file] = stack.enter_context(trial)
            trials[file].check_unmutated()
        for mutant in mutants:
            yield mutant, trials[mutant.file].find_killer(mutant)


def judge(survivors: list[Mutant], tried: int, seed: int) -> int:
    """Print the result of testing `tried` mutants, and return the exit code.

    `survivors` are the mutants that no test detected. Those listed in `harmless.toml` are excused.
    The code is 1 if more than `MAX_SURVIVORS` remain.
    """
    unexcused = targets.list_unexcused(survivors)
    for mutant in unexcused:
        _say(f"\nsurvived in line {mutant.line}: {mutant.name}\n    {mutant.text.strip()}")
    _say(
        f"\nSEED={seed}: {tried - len(survivors)} of {tried} killed, "
        f"{len(survivors) - len(unexcused)} harmless, {len(unexcused)} survived "
        f"(at most {MAX_SURVIVORS} may)"
    )
    return int(len(unexcused) > MAX_SURVIVORS)


def main(arguments: list[str]) -> int:
    """Test the mutants named in `arguments`, or a seeded sample; return the exit code."""
    parser = argparse.ArgumentParser(prog="make mutants", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help=f"draws {COUNT} mutants")
    parser.add_argument(
        "--patience", type=float, default=WALL_S, metavar="SECONDS", help="wall time for one test"
    )
    parser.add_argument(
        "names", nargs="*", metavar="TEXT", help="try instead every mutant whose name contains it"
    )
    options = parser.parse_args(arguments)
    mutants = targets.list_all_mutants()
    if options.names:
        mutants = [
            mutant for mutant in mutants if any(text in mutant.name for text in options.names)
        ]
        if not mutants:
            parser.error("no mutant has such a name; a name begins with the file's path")
    else:
        mutants = targets.draw(mutants, options.seed, COUNT)
    harmless, survivors, numbers = targets.load_harmless(), [], itertools.count(1)
    try:
        for mutant, killer in try_mutants(mutants, options.seed, options.patience):
            if not killer:
                survivors.append(mutant)
            fate = "harmless" if mutant.name in harmless else "SURVIVED"
            fate = f"killed by {killer.rpartition('::')[2]}" if killer else fate
            _say(f"{next(numbers)}/{len(mutants)} {mutant.name}: {fate}")
    except CannotJudge as error:
        _say(str(error))
        return 2
    return judge(survivors, len(mutants), options.seed)


def _say(line: str) -> None:
    print(line, flush=True)  # noqa: T201


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # the copy is removed on the way out
    sys.exit(main(sys.argv[1:]))
