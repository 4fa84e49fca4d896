"""Compares the memory and disk writes of idle Strongroom, OpenBao and Swarm with 1,000 secrets."""

import contextlib
import os
import shlex
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from bench import idle
from bench.installed import prepare_scripts
from bench.memory import ANONYMOUS, RESIDENT, read_memory_mb
from bench.peers.openbao import DEFAULT_RENDER_S, start_openbao
from bench.peers.sides import AHEAD_OF, FILE_WRITER, OURS_ON_SQLITE, SERVER, Side
from bench.peers.strongroom import StrongroomSide
from bench.peers.swarm import start_swarm
from bench.rows import Row
from bench.testbed import QUICK, start_testbed
from strongroom.cluster.engine.etcd_member import environment
from tests.harness.host.processes import list_children
from tests.harness.release.releases import NEW
from tests.harness.servers.etcd_cluster import require_etcd

PEERS: Final[dict[str, Callable[[], contextlib.AbstractContextManager[Side]]]] = {
    "openbao": partial(start_openbao, DEFAULT_RENDER_S),
    "swarm": start_swarm,
}
"""The functions that start the other systems, by name.

OpenBao's agent polls at its slow default interval here, because each poll writes an audit entry.
"""
SMALL_MACHINE_BYTES: Final = 2 * 2**30
WRITES: Final = f"idle writes of {SERVER}"


@contextlib.contextmanager
def start_small_clusters() -> Iterator[tuple[Side, Side]]:
    """Yield two clusters tuned for a small machine: three managers on etcd, and one on SQLite."""
    scripts = prepare_scripts(NEW)
    variables = environment(os.uname().machine, SMALL_MACHINE_BYTES)
    command = [
        "env",
        *(f"{name}={value}" for name, value in variables.items()),
        str(require_etcd()),
    ]
    with tempfile.TemporaryDirectory(prefix="sr-etcd-") as place:
        etcd = Path(place, "etcd")
        etcd.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        etcd.chmod(0o755)
        with (
            start_testbed(QUICK, scripts=scripts, manager_flags=("--etcd", str(etcd))) as three,
            start_testbed(QUICK, 1, "sqlite", scripts) as single,
        ):
            yield StrongroomSide(three), StrongroomSide(single, OURS_ON_SQLITE)


def measure_idle_systems(
    ours: Side, on_sqlite: Side, peers: Sequence[Side], *, full: bool
) -> list[Row]:
    """Measure the idle memory of Strongroom and its competitors; with `full`, also disk writes."""
    if not full:
        return [*_measure_memory(ours, on_sqlite, peers), Row.too_short(WRITES)]
    servers = {side.name: side.processes()[SERVER] for side in (ours, on_sqlite, *peers)}
    every = [pid for pids in servers.values() for pid in pids]
    with idle.IdleWrites(every, idle.PERIOD_S) as writes:
        # Memory comes first: some machines drop mapped code that was unused for a few minutes.
        found = list(_measure_memory(ours, on_sqlite, peers))
        for name, pids in servers.items():  # without ratios, because a peer may write nothing
            daily_mb = writes.wait_for_max_daily_mb(pids)
            found.append(Row.of(f"{WRITES}: {name}", idle.UNIT, [daily_mb]))
    return found


def _measure_memory(ours: Side, on_sqlite: Side, peers: Sequence[Side]) -> Iterator[Row]:
    for role, sides in ((SERVER, (ours, on_sqlite, *peers)), (FILE_WRITER, (ours, *peers))):
        pids = {side.name: side.processes()[role] for side in sides if role in side.processes()}
        for word, kind in (("resident", RESIDENT), ("anonymous", ANONYMOUS)):
            taken = {name: _read_largest_mb(own, kind) for name, own in pids.items()}
            yield from _compare(f"{word} memory of {role}", taken, ours, peers)


def _read_largest_mb(pids: Sequence[int], kind: str) -> float:
    return max(
        sum(read_memory_mb(process, kind) for process in (pid, *list_children(pid))) for pid in pids
    )


def _compare(
    work: str, taken: Mapping[str, float], ours: Side, peers: Sequence[Side]
) -> Iterator[Row]:
    for name, megabytes in taken.items():
        yield Row.of(f"{work}: {name}", "MB", [megabytes])
    for peer in peers:
        if peer.name in taken:
            ahead = taken[peer.name] / taken[ours.name]
            yield Row.of(f"{work}{AHEAD_OF}{peer.name}", "times", [ahead])
