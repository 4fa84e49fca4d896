"""Parses the options of `make stories` and `make simulate`, and copies the code under test."""

import argparse
import compileall
import random
import shutil
import subprocess
from collections.abc import Collection, Mapping
from pathlib import Path

from tests.harness.security.planted import ROOT, plant_tree
from tests.search.stories.actions import ACTIONS
from tests.search.stories.planted import Bug
from tests.search.stories.steps import parse_steps

PRODUCT = ("strongroom", "cluster", "agent")


def parse_options(
    target: str, words: list[str], actions: Collection[str], bugs: Mapping[str, Bug]
) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=f"make {target}")
    add = parser.add_argument
    add("--minutes", type=float, default=3, help="begin no story after this time")
    add("--seed", type=int, default=0, help="0: draw one")
    add("--stories", type=int, default=0, help="play so many, however long it takes")
    add("--first", type=int, default=0, help="begin with this story of the seed")
    add("--steps", type=int, default=40, help="steps of each story")
    add("--without", type=_parse_action_names, default=[], help="leave these actions out: a,b")
    add("--patience", type=float, default=60, help="seconds that a difference may last")
    add("--shrink", type=int, default=30, help="most replays to shorten a failure")
    add("--until", metavar="KIND", help="stop at the first violation of this kind, or `any`")
    add("--ignore", nargs="+", default=[], metavar="KIND", help="go on after these violations")
    add("--replay", metavar="STEPS", help="play these steps, as a failure prints them")
    add("--commit", help="test the product of this commit, skipping flags that it lacks")
    add("--plant", choices=bugs, help="plant this bug in the product")
    add("--output", type=Path, default=ROOT / "build" / target, help="directory for logs")
    options = parser.parse_args(words)
    try:
        steps = parse_steps(options.replay or "")
    except ValueError as error:
        parser.error(str(error))
    if others := [step.action for step in steps if step.action not in actions]:
        parser.error(f"it has no action {others[0]}; there are {', '.join(actions)}")
    if shutil.which("redis-server") is None:
        parser.error("install Debian's package redis-server")
    options.seed = options.seed or random.SystemRandom().randrange(1, 1_000_000)
    return options


def _parse_action_names(text: str) -> list[str]:
    if unknown := {*text.split(",")} - ACTIONS.keys():
        raise argparse.ArgumentTypeError(
            f"no action {unknown.pop()}; see tests/search/stories/actions.py"
        )
    return text.split(",")


def prepare_product(options: argparse.Namespace, bugs: Mapping[str, Bug], place: Path) -> Path:
    """Copy the checkout to the directory `place`; return an interpreter that runs the copy.

    Tests use the copy, so that the checkout can be edited during a run. With `--plant`, the named
    bug from `bugs` is planted in the copy. With `--commit`, the product's code comes from that
    commit.
    """
    python = plant_tree(bugs[options.plant].edits if options.plant else (), place)
    if options.commit:
        for name in PRODUCT:
            shutil.rmtree(place / name)
        archive = subprocess.check_output(["git", "archive", options.commit, *PRODUCT], cwd=ROOT)
        subprocess.run(["tar", "-x", "-C", place], input=archive, check=True)
    for name in PRODUCT:
        compileall.compile_dir(place / name, quiet=1)
    return python
