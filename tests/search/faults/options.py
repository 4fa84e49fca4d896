"""Parses the options of a fault-injection run, and builds the command line that repeats the run."""

import argparse
import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

OUTPUT = Path("build/faults")


@dataclass(frozen=True, slots=True)
class Options:
    """The command-line options of a fault-injection run."""

    minutes: float
    managers: int
    agents: int
    clients: int
    seed: int
    only: tuple[str, ...]
    overlap: float
    all_long: bool
    output: Path
    keep: bool

    def select(self, names: Iterable[str]) -> list[str]:
        """Filter `names` down to those that start with a prefix given with `--only`.

        Without `--only`, all are returned. The names are those of faults or admin tasks.
        """
        return [name for name in names if not self.only or name.startswith(self.only)]

    def replay(self) -> str:
        """Return the command line that repeats this run with the same seed and options."""
        words = [
            "python -m tests.search.faults",
            f"--minutes {self.minutes:g} --managers {self.managers} --agents {self.agents}",
            f"--clients {self.clients} --seed {self.seed} --overlap {self.overlap:g}",
        ]
        words += ["--all-long"] * self.all_long
        return " ".join([*words, *([f"--only {','.join(self.only)}"] if self.only else [])])


def parse(arguments: Sequence[str]) -> Options:
    """Parse the command-line `arguments` of a fault-injection run."""
    parser = argparse.ArgumentParser(prog="python -m tests.search.faults")
    parser.add_argument("--minutes", type=float, default=3.0)
    parser.add_argument("--managers", type=int, default=3)
    parser.add_argument("--agents", type=int, default=3)
    parser.add_argument("--clients", type=int, default=6)
    parser.add_argument("--seed", type=int, default=0, help="0: drawn")
    parser.add_argument("--only", default="", help="faults and admin's tasks, by their beginnings")
    parser.add_argument("--overlap", type=float, default=0.25, help="share of faults with another")
    parser.add_argument("--all-long", action="store_true", help="each fault outlasts a write")
    parser.add_argument("--output", type=Path, default=OUTPUT)
    parser.add_argument("--keep", action="store_true", help="keep the histories of a good run too")
    parsed = parser.parse_args(arguments)
    return Options(
        minutes=parsed.minutes,
        managers=parsed.managers,
        agents=parsed.agents,
        clients=parsed.clients,
        seed=parsed.seed or secrets.randbelow(10**6) + 1,
        only=tuple(word for word in parsed.only.split(",") if word),
        overlap=parsed.overlap,
        all_long=parsed.all_long,
        output=parsed.output,
        keep=parsed.keep,
    )
