"""`make node-model`: searches for a difference between a real node and its model."""

import argparse
import contextlib
import logging
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

import structlog

from tests.harness.host.mounts import NEEDS_ROOT, can_mount
from tests.search.node_model.planted import BUGS
from tests.search.node_model.violations import KINDS

_PREPARED: Final = "STRONGROOM_TEST_NODE_MODEL"


def parse_options(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="make node-model",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="kinds:\n" + "\n".join(f"  {kind:24}{text}" for kind, text in KINDS.items()),
    )
    add, kinds = parser.add_argument, {"nargs": "+", "choices": KINDS, "metavar": "KIND"}
    add("--minutes", type=float, default=3, help="begin no story after this time")
    add("--seed", type=int, default=0, help="0: draw one")
    add("--stories", type=int, default=0, help="play so many, however long it takes")
    add("--until", **kinds, default=[], help="look only for these violations")
    add("--ignore", **kinds, default=[], help="go on after these violations")
    add("--without", nargs="+", default=[], metavar="WORD", help="leave out steps with these words")
    add("--shrink", type=int, default=100, help="most replays to shorten a failure")
    add("--replay", nargs="+", metavar="STEPS", help="play each list, as a failure prints it")
    add("--log", action="store_true", help="print the agent's log")
    add("--commit", help="test the product of this commit")
    add("--plant", choices=BUGS, help="plant this bug in the product")
    options = parser.parse_args(words)
    if not can_mount():
        parser.error(f"it {NEEDS_ROOT}")
    options.seed = options.seed or random.SystemRandom().randrange(1, 1_000_000)
    return options


def run(options: argparse.Namespace) -> int:
    # The agent imports the plugin at its start; here that is done once for all its processes.
    import strongroom.agent.features.volume_plugin.plugin  # noqa: F401
    from tests.search.node_model.machine import Search
    from tests.search.node_model.shortening import shorten
    from tests.search.node_model.story import replay

    def is_over(search: Search) -> bool:
        if options.stories:
            return search.stories >= options.stories
        return time.monotonic() - began_s >= 60 * options.minutes

    level = logging.INFO if options.log else logging.CRITICAL
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(level))
    kinds, began_s = set(options.until or KINDS) - set(options.ignore), time.monotonic()
    if options.replay:
        for story in options.replay:
            steps, violation = replay([step.strip() for step in story.split(";")], kinds)
            if violation:
                break
    else:
        _print_line(f"seed {options.seed}")
        search = Search(options.seed, kinds, options.without, is_over)
        search.run()
        _print_line(
            f"played {search.stories} stories, {search.steps} steps and {search.deaths} deaths"
            f" in {time.monotonic() - began_s:.0f} s"
        )
        steps, violation = search.failure or ([], None)
        if violation:
            steps, violation = shorten(steps, violation, kinds, options.shrink)
    if violation is None:
        _print_line("no violation")
        return 0
    _print_line("FAILED" if options.replay else f"FAILED with seed {options.seed}")
    for number, step in enumerate(steps, 1):
        _print_line(f"{number:4}. {step}")
    given = {"commit": options.commit, "plant": options.plant}
    given |= {"until": " ".join(options.until), "ignore": " ".join(options.ignore)}
    flags = "".join(f"--{flag} {value} " for flag, value in given.items() if value)
    _print_line(
        f"{violation}\nagain: make node-model ARGS=\"{flags}--replay '{'; '.join(steps)}'\""
    )
    return 1


def _print_line(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def main(words: list[str]) -> int:
    options = parse_options(words)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if _PREPARED in os.environ:
        return run(options)
    with tempfile.TemporaryDirectory(prefix="srn-") as directory:
        python, cwd = sys.executable, None
        if options.plant or options.commit:
            from tests.search.stories.options import prepare_product

            python, cwd = prepare_product(options, BUGS, Path(directory)), directory
        argv = ["unshare", "--mount", "--propagation", "private"]
        argv += [python, "-m", "tests.search.node_model", *words, "--seed", str(options.seed)]
        # Sets of strings get one order, so that a death hits the same system call again.
        variables = {_PREPARED: "1", "PYTHONHASHSEED": "0"}
        return subprocess.run(argv, cwd=cwd, env=os.environ | variables, check=False).returncode


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        sys.exit(main(sys.argv[1:]))
    sys.exit(130)
