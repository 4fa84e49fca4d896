"""The measurements of a scale run, and functions that check them for problems, without I/O."""

import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

FLAT: Final = 1.05
FLAT_KB: Final = 8_192
"""The growth in a process's memory that is always tolerated, and not reported as a leak.

`FLAT` is a second, relative tolerance. A leak must exceed both.
"""
RECEIPT_KB: Final = 2
"""The memory that a manager needs for each receipt.

Each delivery adds a receipt, which stays as long as the delivered version exists. The leak check
does not count this expected growth.
"""
LONG_ENOUGH_S: Final = 240.0
"""The minimum run length for checking memory; shorter runs are still filling caches."""
_NAMED: Final = 5

Files = Mapping[tuple[str, str], Mapping[str, bytes]]
"""Maps (agent name, service name) to the service's files, as {file name: content}."""


@dataclass(frozen=True, slots=True)
class RotationTiming:
    """Measures how long one rotation took to reach the running agents that use the secret."""

    at_s: float
    secret: str
    version: int
    agents: int
    written_s: float
    """The time until the last agent had written the new value."""
    acked_s: float
    """The time until the last agent had acknowledged the new value."""
    manager_cpu_s: float
    """The manager's total CPU time during the rotation."""
    behind_s: float
    """The longest time that any agent took to acknowledge the newly assigned version.

    In a staged rollout, waiting for earlier groups is not counted.
    """


@dataclass(frozen=True, slots=True)
class RestartTiming:
    """The measurement for a group of agents that were stopped and then started again.

    `agents` is their number, and `synced_s` is the time until all had their assignments.
    """

    at_s: float
    agents: int
    synced_s: float


@dataclass(frozen=True, slots=True)
class Sample:
    """The resource usage of the manager and the simulator at one moment."""

    at_s: float
    manager_kb: int
    simulator_kb: int
    """The simulator's anonymous resident memory (RssAnon)."""
    manager_fds: int
    simulator_fds: int
    manager_cpu_s: float
    simulator_cpu_s: float
    simulator_lag_s: float
    """The longest lag of the simulated agents' event loop since the previous sample."""
    manager_response_s: float
    """The manager's longest response time for `/healthz` since the previous sample."""
    load: float


@dataclass(slots=True)
class Findings:
    """The measurements of a scale run, and the problems that it found."""

    phases: dict[str, dict[str, float]] = field(default_factory=dict)
    """The wall and CPU seconds of each set-up phase."""
    rotations: list[RotationTiming] = field(default_factory=list)
    returns: list[RestartTiming] = field(default_factory=list)
    samples: list[Sample] = field(default_factory=list)
    changes: dict[str, int] = field(default_factory=dict)
    """How many changes of each type, such as "rotate" or "drain", the run has made."""
    faults: list[str] = field(default_factory=list)
    files_judged: int = 0


def find_memory_leaks(samples: Sequence[Sample], rotations: Sequence[RotationTiming]) -> list[str]:
    """Check the manager and the simulator for memory leaks; return a message for each leak.

    A leak is growth from the middle third of `samples` to the last third. The manager keeps a
    record of each delivery in `rotations`, so the memory for those records is not counted. A run
    that is too short to judge gives no messages.
    """
    if len(samples) < 9 or samples[-1].at_s - samples[0].at_s < LONG_ENOUGH_S:
        return []
    return [
        f"the {what}'s memory grew from {middle:.0f} to {last:.0f} kB"
        for what, sizes in (
            ("manager", [subtract_receipts_kb(sample, rotations) for sample in samples]),
            ("simulator", [sample.simulator_kb for sample in samples]),
        )
        for middle, last in (_compute_medians(sizes),)
        if last > max(middle * FLAT, middle + FLAT_KB)
    ]


def subtract_receipts_kb(sample: Sample, rotations: Sequence[RotationTiming]) -> int:
    """Return the manager's memory use in `sample`, minus the memory for delivery receipts.

    A receipt records that one agent got one secret version. Each of the `rotations` before the
    sample is assumed to have added one receipt for every agent that it reached.
    """
    receipts = sum(rotated.agents for rotated in rotations if rotated.at_s < sample.at_s)
    return sample.manager_kb - receipts * RECEIPT_KB


def _compute_medians(sizes: Sequence[int]) -> tuple[float, float]:
    third = len(sizes) // 3
    return statistics.median(sizes[third : 2 * third]), statistics.median(sizes[2 * third :])


def find_late_rotations(rotations: Sequence[RotationTiming], behind_s: float) -> list[str]:
    """Return messages about the rotations that reached some running agent too late.

    `behind_s` is the longest acceptable delay.
    """
    late = [rotation for rotation in rotations if rotation.behind_s > behind_s]
    return _truncate(
        f"{rotation.secret} {rotation.version}: one of {rotation.agents} agents was behind for "
        f"{rotation.behind_s:.2f} s"
        for rotation in late
    )


def compute_delay_s(
    acked_s: Mapping[str, float], released_s: Mapping[str, float | None], requested_s: float
) -> float:
    """Return the longest time that an agent took to acknowledge a change, in seconds.

    The arguments are moments on one clock:

    - `requested_s`: when the change was requested.
    - `released_s`: when a staged rollout reached each agent.
    - `acked_s`: when each agent acknowledged the change.

    The time normally starts at the request, so a manager that begins slowly is noticed. For the
    later groups of a staged rollout, it starts when the rollout reaches the agent.
    """
    first_s = min(
        (moment for moment in released_s.values() if moment is not None), default=requested_s
    )
    later_s = {agent: moment for agent, moment in released_s.items() if moment and moment > first_s}
    return max(
        (
            acked - max(requested_s, later_s.get(agent, requested_s))
            for agent, acked in acked_s.items()
        ),
        default=0.0,
    )


def find_wrong_files(wanted: Files, found: Files) -> list[str]:
    """Describe how the files in `found` differ from `wanted`, without quoting their contents."""
    faults = []
    for place in sorted(wanted.keys() | found.keys()):
        agent, service = place
        want, have = wanted.get(place, {}), found.get(place, {})
        faults += [f"{agent} lacks {t} of {service}" for t in sorted(want.keys() - have.keys())]
        faults += [f"{agent} keeps {t} of {service}" for t in sorted(have.keys() - want.keys())]
        shared = sorted(want.keys() & have.keys())
        faults += [f"{agent} has other bytes in {t} of {service}" for t in shared
                   if want[t] != have[t]]  # fmt: skip
    return _truncate(faults)


def _truncate(faults: Iterable[str]) -> list[str]:
    """Return the first few messages in `faults`, and a line that counts any omitted messages."""
    found = list(faults)
    more = len(found) - _NAMED
    return [*found[:_NAMED], f"and {more} more like it"] if more > 0 else found
