"""`make stories`: prepares the product under test and the clock, and starts the runner in them."""

import argparse
import compileall
import contextlib
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.stories.actions import ACTIONS
from tests.stories.clock import clock_environment, is_clock_movable
from tests.stories.planted import BUGS
from tests.stories.runner import Runner
from tests.stories.steps import parse_steps
from tests.support import preloaded
from tests.support.planted import ROOT, plant_tree

PRODUCT = ("strongroom", "cluster", "agent")
_ISOLATE = (
    "setpriv", "--pdeathsig", "KILL",
    "unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
    "sh", "-ec",
    ('ip link set lo up; mount -t tmpfs tmpfs /dev/shm; mount -t tmpfs -o mode=755 tmpfs "$TMPDIR";'
    ' exec "$@"'), "sh",
)  # fmt: skip
"""Ports, mounts and processes end with the run, however it ends. No step waits for a disk."""


def parse_options(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make stories", description=__doc__)
    add = parser.add_argument
    add("--minutes", type=float, default=3, help="begin no story after this time")
    add("--seed", type=int, default=0, help="0: draw one")
    add("--stories", type=int, default=0, help="play so many, however long it takes")
    add("--first", type=int, default=0, help="begin with this story of the seed")
    add("--steps", type=int, default=40, help="steps of each story")
    add("--without", type=_action_names, default=[], help="leave these actions out: a,b")
    add("--patience", type=float, default=60, help="seconds that a difference may last")
    add("--shrink", type=int, default=30, help="most replays to shorten a failure")
    add("--until", metavar="KIND", help="stop at the first violation of this kind")
    add("--replay", metavar="STEPS", help="play these steps, as a failure prints them")
    add("--commit", help="test the product of this commit, skipping flags that it lacks")
    add("--plant", choices=BUGS, help="plant this bug in the product")
    add("--output", type=Path, default=ROOT / "build/stories", help="directory for logs")
    options = parser.parse_args(words)
    try:
        parse_steps(options.replay or "")
    except ValueError as error:
        parser.error(str(error))
    if os.geteuid() != 0 or shutil.which("redis-server") is None:
        parser.error("run it as root, with Debian's package redis-server installed")
    return options


def _action_names(text: str) -> list[str]:
    if unknown := {*text.split(",")} - ACTIONS.keys():
        raise argparse.ArgumentTypeError(f"no action {unknown.pop()}; see tests/stories/actions.py")
    return text.split(",")


def _prepare_product(options: argparse.Namespace, place: Path) -> Path:
    """Copy the checkout, so that it may be edited during a run; return the copy's Python."""
    python = plant_tree(BUGS[options.plant].edits if options.plant else (), place)
    if options.commit:
        for name in PRODUCT:
            shutil.rmtree(place / name)
        archive = subprocess.check_output(["git", "archive", options.commit, *PRODUCT], cwd=ROOT)
        subprocess.run(["tar", "-x", "-C", place], input=archive, check=True)
    for name in PRODUCT:
        compileall.compile_dir(place / name, quiet=1)
    return python


def main(words: list[str]) -> int:
    options = parse_options(words)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if is_clock_movable():
        preloaded.use_outside_tests("tests.stories.clock")
        return Runner(options).run()
    seed = options.seed or random.SystemRandom().randrange(1, 1_000_000)
    with tempfile.TemporaryDirectory(prefix="srs-") as directory:
        place = Path(directory)
        argv = [_prepare_product(options, place), "-m", "tests.stories", *words]
        argv += ["--seed", str(seed), "--output", options.output.absolute()]
        clock = [f"{name}={value}" for name, value in clock_environment(place / "clock").items()]
        (place / "tmp").mkdir()
        environment = {**os.environ, "TMPDIR": str(place / "tmp")}
        isolated = [*_ISOLATE, "env", *clock, *argv]
        return subprocess.run(isolated, cwd=place, env=environment, check=False).returncode


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        sys.exit(main(sys.argv[1:]))
    sys.exit(130)
