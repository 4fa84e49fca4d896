"""Parses the options of a scale run, and builds the command line that repeats the run."""

import argparse
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

OUTPUT: Final = Path("build/scale")
BEHIND_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Options:
    """The command-line options of a scale run."""

    agents: int
    secrets: int
    services: int
    minutes: float
    engine: str
    seed: int
    behind_s: float
    """How long a running agent may take to get a rotated value."""
    output: Path

    @property
    def replicas(self) -> int:
        """The number of replicas of each test service: three, but at most one per agent."""
        return min(3, self.agents)

    def replay(self) -> str:
        """Return the command line that repeats this run with the same seed and options."""
        return (
            f"python -m tests.search.scale --agents {self.agents} --secrets {self.secrets} "
            f"--services {self.services} --minutes {self.minutes:g} --engine {self.engine} "
            f"--behind {self.behind_s:g} --seed {self.seed}"
        )


def parse(arguments: Sequence[str]) -> Options:
    """Parse the command-line `arguments` of a scale run."""
    parser = argparse.ArgumentParser(prog="python -m tests.search.scale")
    parser.add_argument("--agents", type=int, default=1_000)
    parser.add_argument("--secrets", type=int, default=10_000)
    parser.add_argument("--services", type=int, default=200)
    parser.add_argument("--minutes", type=float, default=5.0, help="of churn")
    parser.add_argument("--engine", choices=("sqlite", "etcd"), default="sqlite")
    parser.add_argument("--seed", type=int, default=0, help="0: drawn")
    parser.add_argument("--behind", type=float, default=BEHIND_S, help="seconds; see the judgement")
    parser.add_argument("--output", type=Path, default=OUTPUT)
    parsed = parser.parse_args(arguments)
    if parsed.services >= parsed.secrets or parsed.agents < 2:
        parser.error("it takes two agents, and more secrets than services")
    return Options(
        agents=parsed.agents,
        secrets=parsed.secrets,
        services=parsed.services,
        minutes=parsed.minutes,
        engine=parsed.engine,
        seed=parsed.seed or secrets.randbelow(10**6) + 1,
        behind_s=parsed.behind,
        output=parsed.output,
    )
