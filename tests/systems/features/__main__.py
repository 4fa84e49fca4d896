"""Deletes optional features in a copy of the checkout, then runs mypy and a delivery test there.

The argument is `all`, or the name of a feature to delete with its dependents. The argument
`planted` adds an import of a deleted feature, to prove that both checks can fail. Needs root.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from tests.harness.security.planted import ROOT, plant_tree
from tests.systems.features.deletion import (
    delete_features,
    include_dependents,
    list_features,
    load_needs,
)

CHECKS: Final = {
    "mypy": "cluster.features.ui",
    "tests.systems.features.main_job": "ModuleNotFoundError",
}
"""The module that runs each check, and the error that it must print in the case `planted`."""
TIMEOUT_S: Final = 1800
RECORD_PROCESS: Final = """
import os
os.makedirs(f"{place}/processes/{{os.getpid()}}", exist_ok=True)
"""
"""Code that records its process id, to prove that the manager and agent run the modified copy."""


def main() -> int:
    features, needs = list_features(ROOT), load_needs(ROOT)
    cases = {"planted": features, "all": features}
    cases |= {name: include_dependents(name, needs) for name in sorted(features)}
    parser = argparse.ArgumentParser(prog="python -m tests.systems.features", description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help="default: every case")
    chosen = parser.parse_args().cases or list(cases)
    if unknown := set(chosen) - set(cases):
        parser.error(f"there is no case {min(unknown)}; there are {' '.join(cases)}")
    failed = [case for case in chosen if not run_case(case, cases[case])]
    sys.stdout.write(f"{len(chosen)} cases, failed: {' '.join(failed) or 'none'}\n")
    return 1 if failed else 0


def run_case(case: str, deleted: set[str]) -> bool:
    """Delete the features in `deleted` from a copy of the repository, and run mypy and a smoke test
    on that copy. Print the results, and return True if both checks pass.

    The case named `planted` adds a broken import on purpose, so it returns True only if both checks
    report that import.
    """
    with tempfile.TemporaryDirectory(prefix="sr-features-") as directory:
        place = Path(directory)
        python = copy_checkout(place)
        delete_features(deleted, place)
        if case == "planted":
            with (place / "cluster/manager/process.py").open("a") as module:
                module.write("import strongroom.cluster.features.ui\n")
        results = [run_check(python, check, place) for check in CHECKS]
    if case == "planted":
        wrong = [
            done
            for done in results
            if not (done.returncode and CHECKS[done.args[-1]] in done.stdout)
        ]
    else:
        wrong = [done for done in results if done.returncode]
    verdict = "FAILED" if wrong else "ok"
    sys.stdout.write(f"{case:16}{verdict:8}without {' '.join(sorted(deleted))}\n")
    for done in wrong:
        sys.stdout.write(f"--- {done.args[-1]} ended with {done.returncode}\n{done.stdout}\n")
    sys.stdout.flush()
    return not wrong


def copy_checkout(place: Path) -> Path:
    """Copy the source tree into the directory `place`, with the plugin and cache that mypy uses.
    Return the path of a Python interpreter that imports Strongroom from this copy.
    """
    python = plant_tree((), place)
    for name in ("tools", ".mypy_cache"):
        if (ROOT / name).exists():
            shutil.copytree(ROOT / name, place / name)
    for name in ("cluster/cli/main.py", "agent/cli/run.py"):
        with (place / name).open("a") as module:
            module.write(RECORD_PROCESS.format(place=place))
    return python


def run_check(python: Path, module: str, place: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [python, "-m", module],
        cwd=place,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


if __name__ == "__main__":
    sys.exit(main())
