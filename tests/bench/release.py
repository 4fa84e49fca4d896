"""This checkout beside earlier releases: whether a path has become slower, or a process larger.

Times depend on the processor, and so do the ratios to a peer that polls. The ratio of two clusters
on one machine does not. The checkout is installed as the releases are, from its wheel: libraries
load development tools where they find them, which takes memory and time.
"""

import atexit
import compileall
import functools
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from tests.bench import targets
from tests.bench.commands import LISTED, enrolled, fill, listed
from tests.bench.deliveries import delivered
from tests.bench.elections import lose_leader
from tests.bench.fleets import fleet_stage, settled, time_rotations
from tests.bench.load import Target, generating
from tests.bench.memory import SECRETS, own_mb
from tests.bench.rest import checked_services, used_by_part_s
from tests.bench.rows import Row
from tests.bench.stage import SECRET, UID, Size, Stage, creation, stage
from tests.release.releases import NEW, V2, V3, Release
from tests.support.installed import install_wheel
from tests.support.running import RunningCluster, running_cluster

ROTATIONS: Final = 15
EXECS: Final = 15
LISTS: Final = 3
"""A sample is the median of so many."""
TURNS_EACH_ROUND: Final = 3
REST_S: Final = 10.0

Sample = Callable[[int], float]
"""Takes the number of a turn, does the work, and returns the milliseconds of one request."""


def _list(size: Size) -> Iterator[Row]:
    with stage(size, scripts=_scripts(NEW)) as now, stage(size, scripts=_scripts(V2)) as then:
        yield _compare(targets.LIST_SPEED, _listing(now), _listing(then), size)


def _writes(size: Size) -> Iterator[Row]:
    with stage(size, scripts=_scripts(NEW)) as now, stage(size, scripts=_scripts(V3)) as then:
        # Failovers come before creates: a killed manager starts faster with an empty store.
        for name, work in (
            (targets.ROTATE_SPEED, _rotating),
            (targets.FAILOVER_SPEED, _failing_over),
            (targets.CREATE_SPEED, _creating_alone),
            (targets.CREATE_MANY_SPEED, _creating_together),
        ):
            yield _compare(name, work(now), work(then), size)


def _memory(size: Size) -> Iterator[Row]:
    ours, theirs = _managers_mb(size, NEW), _managers_mb(size, V3)
    note = _medians(ours, theirs, "MB")
    yield Row.of(targets.MEMORY_RATIO, "ratio", _ratios(ours, theirs), note=note)


def _rest(size: Size) -> Iterator[Row]:
    with (
        running_cluster(3, 3, "etcd", scripts=_scripts(NEW)) as now,
        running_cluster(3, 3, "etcd", scripts=_scripts(V3)) as then,
    ):
        yield _compare_rest(f"processor time at rest, no service, over {V3}", (now, then), size)
        with checked_services(now), checked_services(then):
            yield _compare_rest(targets.REST_RATIO, (now, then), size)


def _exec(size: Size) -> Iterator[Row]:
    with (
        running_cluster(1, 1, scripts=_scripts(NEW)) as now,
        running_cluster(1, 1, scripts=_scripts(V3)) as then,
    ):
        yield _compare(targets.EXEC_SPEED, _executing(now), _executing(then), size)


def _fleet(size: Size) -> Iterator[Row]:
    # One fleet at a time, because a resting one takes a large part of the machine.
    taken: dict[Release, list[float]] = {NEW: [], V3: []}
    for release in (V3, NEW, NEW, V3):
        taken[release] += _fleet_rotations_ms(size, release)
    yield _speed(targets.FLEET_SPEED.format(agents=size.agents), taken[NEW], taken[V3])


def _if_installed(measure: Callable[[Size], Iterator[Row]], size: Size) -> Iterator[Row]:
    if V2.scripts.exists() and V3.scripts.exists():
        yield from measure(size)
    else:
        yield Row.missing("earlier releases", "`make test-release` installs them")


COMPARISONS: Final = {
    "release-list": functools.partial(_if_installed, _list),
    "release-exec": functools.partial(_if_installed, _exec),
    "release-memory": functools.partial(_if_installed, _memory),
    "release-rest": functools.partial(_if_installed, _rest),
    "release-writes": functools.partial(_if_installed, _writes),
    "release-fleet": functools.partial(_if_installed, _fleet),
}


@functools.cache
def _scripts(release: Release) -> Path:
    """Return where a release's programs are, with bytecode: compiling would count otherwise."""
    scripts = release.scripts
    if release is NEW:
        place = Path(tempfile.mkdtemp(prefix="sr-wheel-"))
        atexit.register(shutil.rmtree, place)
        scripts = install_wheel(place)
    compileall.compile_dir(scripts.parent / "lib", quiet=2)
    return scripts


def _compare(name: str, now: Sample, then: Sample, size: Size) -> Row:
    """Return the ratios of the turns; who begins alternates, and the first turn is left out."""
    taken: dict[Sample, list[float]] = {now: [], then: []}
    for turn in range(size.rounds * TURNS_EACH_ROUND + 1):
        for side in (now, then) if turn % 2 else (then, now):
            taken[side].append(side(turn))
    return _speed(name, taken[now][1:], taken[then][1:])


def _speed(name: str, ours_ms: Sequence[float], theirs_ms: Sequence[float]) -> Row:
    note = _medians(ours_ms, theirs_ms, "ms")
    return Row.of(name, "times", _ratios(theirs_ms, ours_ms), note=note)


def _ratios(dividends: Sequence[float], divisors: Sequence[float]) -> list[float]:
    return [dividend / divisor for dividend, divisor in zip(dividends, divisors, strict=True)]


def _medians(ours: Sequence[float], theirs: Sequence[float], unit: str) -> str:
    now, then = statistics.median(ours), statistics.median(theirs)
    return f"{now:.4g} {unit} each; the release: {then:.4g} {unit}"


def _compare_rest(name: str, clusters: Sequence[RunningCluster], size: Size) -> Row:
    """Measure this checkout's cluster and the release's during the same seconds."""
    ours: list[dict[str, float]] = []
    theirs: list[dict[str, float]] = []
    for _ in range(size.rounds):
        at_start = [used_by_part_s(cluster) for cluster in clusters]
        time.sleep(REST_S)
        for cluster, before, rounds in zip(clusters, at_start, (ours, theirs), strict=True):
            after = used_by_part_s(cluster)
            rounds.append({part: (after[part] - before[part]) / REST_S * 1_000 for part in after})
    ratios = _ratios(*([sum(used.values()) for used in rounds] for rounds in (ours, theirs)))
    note = f"CPU ms a second: {_describe_parts(ours)}; the release: {_describe_parts(theirs)}"
    return Row.of(name, "ratio", ratios, note=note)


def _describe_parts(rounds: Sequence[dict[str, float]]) -> str:
    return ", ".join(
        f"{part} {statistics.mean(used[part] for used in rounds):.0f}" for part in rounds[0]
    )


def _managers_mb(size: Size, release: Release) -> list[float]:
    with stage(size, scripts=_scripts(release)) as own:
        fill(own, SECRETS)
        return [own_mb(manager.pid) for manager in own.cluster.managers]


def _fleet_rotations_ms(size: Size, release: Release) -> list[float]:
    with fleet_stage(size, scripts=_scripts(release)) as (own, agents):
        # The fleet's processes inherit this path, and so run the release's agent and tests/scale.
        sys.path.insert(0, str(release.source))
        try:
            agents.start(size.agents)
        finally:
            del sys.path[0]
        settled(agents, size.agents)
        written, _ = time_rotations(own, agents, size.agents, 2 * size.rounds + 1)
        return written[1:]


def _failing_over(own: Stage) -> Sample:
    return lambda turn: lose_leader(own.cluster, turn) * 1_000


def _listing(own: Stage) -> Sample:
    fill(own, LISTED)
    shell = enrolled(own)

    def once() -> float:
        started = time.perf_counter()
        listed(shell)
        return (time.perf_counter() - started) * 1_000

    return lambda _: statistics.median(once() for _ in range(LISTS))


def _executing(cluster: RunningCluster) -> Sample:
    cluster.create_secret(SECRET, b"value")
    cluster.create_service("web", UID, SECRET)
    (agent,) = cluster.agents
    argv = [agent.argv[0], "exec", "--run-dir", str(agent.run_dir), "--service", "web"]

    def once() -> float:
        started = time.perf_counter()
        subprocess.run([*argv, "--", "test", "-s", f"/run/secrets/{SECRET}"], cwd="/", check=True)
        return (time.perf_counter() - started) * 1_000

    return lambda _: statistics.median(once() for _ in range(EXECS))


def _rotating(own: Stage) -> Sample:
    return lambda _: statistics.median(one.readable for one in delivered(own, ROTATIONS))


def _creating_alone(own: Stage) -> Sample:
    leader = Target.with_credential([own.cluster.leader().api], own.operator)
    return _creating(leader, 1, max(own.size.creates // 50, 50))


def _creating_together(own: Stage) -> Sample:
    return _creating(own.target(), 64, max(own.size.creates // 5, 500))


def _creating(target: Target, callers: int, count: int) -> Sample:
    def sample(turn: int) -> float:
        asked = creation(f"by-{callers}-in-{turn}")
        with generating(target, asked, callers, processes=min(callers, 2)) as generator:
            return 1_000 / generator.round(count).rate

    return sample
