"""Estimates the memory and CPU that a large cluster needs, from measured costs per item.

    python -m tests.search.scale.layout [--nodes 10000] [--secrets 10000] [--publish]

The estimates are printed as a table. `--publish` also writes it into docs/design/sizing.md.

The costs are in `UnitCosts`. Each is the worst measurement in docs/design/reliability.md, unless
its docstring names another source. To update them, run `make scale` and edit that class.
"""

import argparse
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.published import replace_section

PAGE: Final = Path(__file__).parents[3] / "docs" / "design" / "sizing.md"
SECTION: Final = "layout"
MANAGERS: Final = (3, 5)
RENEWED_AT: Final = 0.65
"""The fraction of a certificate's lifetime that passes before renewal, on average.

The actual fraction is between 0.5 and 0.8.
"""
CERTIFICATE_S: Final = 24 * 3600


@dataclass(frozen=True, slots=True)
class UnitCosts:
    """A manager's cost per item: memory in KB, and processor time in milliseconds."""

    manager_kb: float = 86_000
    """The memory of a manager that serves one agent."""
    session_kb: float = 140
    record_kb: float = 1.0
    """The memory for each record; a secret has three records and takes 2.9 KB."""
    receipt_kb: float = 2.1
    """The memory for each receipt, including its indexes by node, secret and service."""
    node_kb: float = 14
    """The memory that a manager needs for each node that has joined."""
    sealed_kb: float = 0.5
    """The size of a receipt in the storage engine: its key plus its padded, encrypted value."""
    session_ms_each_s: float = 0.08
    """The CPU milliseconds that a manager spends per second on each connected agent.

    This was measured with 5,000 agents while the cluster was being changed continuously.
    """
    join_ms: float = 8.0
    first_session_ms: float = 8.5
    delivery_ms: float = 2.7
    """A manager's CPU time for delivering a rotated secret to one agent.

    This includes storing the receipt, sending the value, and handling the agent's report.

    `make bench ARGS=groups` measured it with three managers and 500 agents. A delivery costs more
    in a larger cluster, so the figure is extrapolated to 5,000 agents.
    """


MEASURED: Final = UnitCosts()


@dataclass(frozen=True, slots=True)
class Layout:
    """The estimated load on each manager of a cluster of a given size."""

    nodes: int
    managers: int
    secrets: int
    costs: UnitCosts = MEASURED

    @property
    def lost(self) -> int:
        """The number of managers that may be down while a majority is up."""
        return (self.managers - 1) // 2

    def sessions(self, down: int = 0) -> int:
        """Return the number of agents per running manager while `down` managers are down."""
        return -(-self.nodes // (self.managers - down))

    @property
    def memory_mb(self) -> float:
        """A manager's memory use when as many managers are down as the cluster can tolerate.

        This is the worst case, because the remaining managers serve all agents. The estimate
        assumes one task and one record of a secret delivery per node.
        """
        costs = self.costs
        each_kb = costs.node_kb + 2 * costs.record_kb + costs.receipt_kb
        worst_kb = costs.session_kb * self.sessions(self.lost)
        secrets_kb = 3 * costs.record_kb * self.secrets
        return (costs.manager_kb + worst_kb + secrets_kb + each_kb * self.nodes) / 1_000

    @property
    def cores(self) -> float:
        """The CPU cores that each manager needs to serve its agents while all managers are up."""
        return self.costs.session_ms_each_s * self.sessions() / 1_000

    @property
    def everywhere_s(self) -> float:
        """A manager's CPU time for rotating a secret that is on every node."""
        return self.costs.delivery_ms * self.sessions() / 1_000

    @property
    def return_s(self) -> float:
        """Each remaining manager's CPU time for accepting the agents of a manager that died."""
        moved = self.sessions(1) - self.sessions()
        return self.costs.first_session_ms * moved / 1_000

    @property
    def renewals_each_s(self) -> float:
        """The number of node certificates that the whole cluster renews per second."""
        return self.nodes / (CERTIFICATE_S * RENEWED_AT)

    @property
    def version_mb(self) -> tuple[float, float]:
        """The space needed to record the delivery of one secret version to every node.

        The result is (megabytes in the store, megabytes in each manager's memory).
        """
        return (
            self.costs.sealed_kb * self.nodes / 1_000,
            self.costs.receipt_kb * self.nodes / 1_000,
        )


def as_table(layouts: Sequence[Layout]) -> str:
    """Return a Markdown table with one column of estimates for each item in `layouts`."""
    head = " | ".join(f"{layout.managers} managers" for layout in layouts)
    rows = [
        ("agents of each manager", [f"{layout.sessions():,}" for layout in layouts]),
        (
            "agents of each, with the largest minority down",
            [f"{layout.sessions(layout.lost):,} ({layout.lost} down)" for layout in layouts],
        ),
        ("memory of a manager then", [f"{layout.memory_mb:,.0f} MB" for layout in layouts]),
        ("its share of a core for sessions and churn",
         [f"{layout.cores:.2f}" for layout in layouts]),
        ("CPU time of a rotation to every node",
         [f"{layout.everywhere_s:.0f} s" for layout in layouts]),
        ("CPU time to take over from a dead manager",
         [f"{layout.return_s:.0f} s" for layout in layouts]),
        ("CPU time to join all nodes",
         [f"{_estimate_joining_s(layout):.0f} s" for layout in layouts]),
        ("renewals of certificates, in all", [f"{layout.renewals_each_s:.2f} a second"
                                              for layout in layouts]),
        ("one more version on every node: engine, memory",
         [_format_version_size(layout) for layout in layouts]),
    ]  # fmt: skip
    lines = [f"| {what} | {' | '.join(values)} |" for what, values in rows]
    return "\n".join([f"| what | {head} |", f"|---|{'--:|' * len(layouts)}", *lines])


def _estimate_joining_s(layout: Layout) -> float:
    return layout.costs.join_ms * layout.sessions() / 1_000


def _format_version_size(layout: Layout) -> str:
    engine, memory = layout.version_mb
    return f"{engine:.0f} MB, {memory:.0f} MB"


def build_table(nodes: int, secrets: int) -> str:
    """Return the sizing table for three and for five managers."""
    return as_table([Layout(nodes, managers, secrets) for managers in MANAGERS])


NODES: Final = 10_000
SECRETS: Final = 10_000


def main(arguments: Sequence[str]) -> int:
    """Print the sizing table, and return the exit code.

    With `--publish`, also write the table for 10,000 nodes into docs/design/sizing.md.
    """
    parser = argparse.ArgumentParser(prog="python -m tests.search.scale.layout")
    parser.add_argument("--nodes", type=int, default=NODES)
    parser.add_argument("--secrets", type=int, default=SECRETS)
    parser.add_argument("--publish", action="store_true", help="write docs/design/sizing.md")
    options = parser.parse_args(arguments)
    if options.publish:
        PAGE.write_text(replace_section(PAGE.read_text(), SECTION, build_table(NODES, SECRETS)))
    sys.stdout.write(build_table(options.nodes, options.secrets) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
