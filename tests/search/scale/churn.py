"""The random changes during a scale run: rotations, updates, agent restarts and drains.

The run's seed determines all random choices. Each secret value is computed from the seed, the
secret's name and the version number. So the test can check any file without remembering the values.
"""

import random
import time
from collections import Counter
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, Final

from tests.harness.clusters.running import RunningCluster, wait_until
from tests.search.scale.filling import derive_value, format_secret_name
from tests.search.scale.findings import Findings, RestartTiming, RotationTiming, compute_delay_s
from tests.search.scale.fleet import Latency, SimulatedFleet
from tests.search.scale.options import Options
from tests.search.scale.processes import read_cpu_s

EVERYWHERE: Final = "everywhere"
EVERYWHERE_UID: Final = 59_999
GROUP: Final = 100
"""The number of nodes that a rollout of the global service updates at once."""
FIRST_UID: Final = 20_000
AWAY_S: Final = 4.0
"""How long agents stay stopped: less than a manager waits before it marks a node as down."""
_TIMEOUT_S: Final = 300.0


def format_service_name(number: int) -> str:
    """Return the name of the test service with this `number`, such as "service-0007"."""
    return f"service-{number:04}"


def build_service_draft(number: int, replicas: int, extra: str = "") -> dict[str, Any]:
    """Return the spec of the test service with this `number`.

    The service uses the secret with the same number, and also the secret named `extra`, if given.
    """
    sources = [format_secret_name(number), *([extra] if extra else [])]
    return {
        "name": format_service_name(number),
        "uid": FIRST_UID + number,
        "gid": FIRST_UID + number,
        "replicas": replicas,
        "references": [{"source": source} for source in sources],
    }


class Churn:
    """Makes random changes to the cluster, one at a time, and records their timings."""

    def __init__(
        self, cluster: RunningCluster, fleet: SimulatedFleet, options: Options, findings: Findings
    ) -> None:
        self._cluster = cluster
        self._fleet = fleet
        self._options = options
        self._findings = findings
        self._draw = random.Random(options.seed)
        self._counts: Counter[str] = Counter()
        self._drained: str | None = None
        self._started_s = time.monotonic()
        self._versions: Counter[str] = Counter()

    def run(self, until_s: float, report_progress: Callable[[str], None]) -> None:
        """Make random changes until the monotonic time `until_s`, then undo any drain."""
        actions = (
            [self._rotate] * 12 + [self._update] * 3 + [self._leave] * 2
            + [self._drain] * 2 + [self._rotate_everywhere]
        )  # fmt: skip
        while time.monotonic() < until_s:
            action = self._draw.choice(actions)
            action()
            self._counts[action.__name__.strip("_")] += 1
            self._findings.changes = dict(self._counts)
            report_progress(self._describe_progress())
        self._undrain()

    def _describe_progress(self) -> str:
        last = self._findings.rotations[-1] if self._findings.rotations else None
        suffix = f", last rotation {last.acked_s * 1_000:.0f} ms" if last else ""
        return f"{sum(self._counts.values())} changes{suffix}"

    # --- changes --------------------------------------------------------------------------------

    def _rotate(self) -> None:
        # Secret 0 belongs to the global service; the other services' secrets start at 1.
        self._rotate_secret(format_secret_name(1 + self._draw.randrange(self._options.services)))

    def _rotate_everywhere(self) -> None:
        self._rotate_secret(format_secret_name(0))

    def _rotate_secret(self, secret: str) -> None:
        self._versions[secret] += 1
        value = derive_value(self._options.seed, secret, 1 + self._versions[secret])
        manager = self._cluster.managers[0].pid
        calendar_s = time.time() - time.monotonic()
        cpu_before_s, started_s = read_cpu_s(manager), time.monotonic()
        response = self._cluster.ok("POST", f"/v1/secrets/{secret}/versions", value)
        version = int(response["version"])
        assert version == 1 + self._versions[secret], "a version that this run did not make"
        taken = self._fleet.wait_applied(secret, version, started_s, _TIMEOUT_S)
        self._findings.rotations.append(
            RotationTiming(
                at_s=started_s - self._started_s,
                secret=secret,
                version=version,
                agents=len(taken),
                written_s=max((latency.written_s for latency in taken.values()), default=0.0),
                acked_s=max((latency.acked_s for latency in taken.values()), default=0.0),
                manager_cpu_s=read_cpu_s(manager) - cpu_before_s,
                behind_s=self._longest_behind_s(
                    response.get("rollout"), taken, started_s + calendar_s
                ),
            )
        )

    def _longest_behind_s(
        self, rollout: str | None, taken: Mapping[str, Latency], started_s: float
    ) -> float:
        """Return the longest time that an agent took to acknowledge a rotation, in seconds.

        The rotation was requested at the Unix time `started_s`. `taken` maps each agent to its
        latency since then.

        `rollout` is the id of a rollout that updated the agents group by group, or None. Time spent
        waiting for earlier groups is not counted.
        """
        shown = self._cluster.ok("GET", f"/v1/rollouts/{rollout}")["targets"] if rollout else []
        released_s = {target["node"]: _parse_time(target["released_at"]) for target in shown}
        return compute_delay_s(
            {agent: started_s + latency.acked_s for agent, latency in taken.items()},
            released_s,
            started_s,
        )

    def _update(self) -> None:
        """Update a random service, randomly with or without an additional secret."""
        number = 1 + self._draw.randrange(self._options.services)
        extra = format_secret_name(self._options.services + 1) if self._draw.random() < 0.5 else ""
        draft = build_service_draft(number, self._options.replicas, extra)
        self._cluster.ok("PUT", f"/v1/services/{format_service_name(number)}", {"spec": draft})

    def _leave(self) -> None:
        """Stop some agents, rotate secrets for a few seconds, and restart those agents."""
        names = [name for name in self._fleet.running if name != self._drained]
        away = self._draw.sample(names, min(max(len(names) // 20, 1), 50, len(names) - 1))
        self._fleet.stop_agents(away)
        left_s = time.monotonic()
        while time.monotonic() - left_s < AWAY_S:
            self._rotate()
        started_s = time.monotonic()
        self._fleet.start_agents(away, _TIMEOUT_S)
        taken_s = time.monotonic() - started_s
        self._findings.returns.append(
            RestartTiming(started_s - self._started_s, len(away), taken_s)
        )

    def _drain(self) -> None:
        """Drain a random node of its tasks, after reactivating the node that was drained before."""
        self._undrain()
        self._drained = self._draw.choice(self._fleet.running)
        self._set_availability(self._drained, "drain")
        drained = self._drained
        wait_until(
            lambda: not self._fleet.list_services(drained), f"{drained} is empty", _TIMEOUT_S
        )

    def _undrain(self) -> None:
        if self._drained is not None:
            self._set_availability(self._drained, "active")
            self._drained = None

    def _set_availability(self, node: str, wanted: str) -> None:
        self._cluster.ok("PATCH", f"/v1/nodes/{node}", {"availability": wanted})


def build_global_draft() -> dict[str, Any]:
    """Return the spec of a service that runs on all nodes, and updates `GROUP` nodes at a time."""
    return {
        "name": EVERYWHERE,
        "uid": EVERYWHERE_UID,
        "gid": EVERYWHERE_UID,
        "global": True,
        "references": [{"source": format_secret_name(0)}],
        "update": {"parallelism": GROUP, "monitor_s": 0, "on_failure": "continue"},
    }


def _parse_time(moment: str | None) -> float | None:
    return None if moment is None else datetime.fromisoformat(moment).timestamp()
