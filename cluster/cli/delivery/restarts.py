"""Waits until the programs that a change restarted have proved that they work.

A delivered file is not yet a success: the restarted program may crash on it a few seconds later.
The managers judge each task, and a command polls until no restart is in doubt. A timeout here is
only a warning, because the change is delivered and nothing is known to have failed.
"""

import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from strongroom.cluster.client.connection import PAUSE_S, Connection
from strongroom.cluster.client.output import waiting_for, warn
from strongroom.cluster.client.rollout_report import get_own_state, list_doubts
from strongroom.cluster.protocol.api.rollouts import DoubtedTask, RolloutProgress, inspect_rollout
from strongroom.cluster.protocol.api.services import list_tasks
from strongroom.cluster.protocol.errors import ClusterError, NotFound
from strongroom.cluster.protocol.task_states import RESTART_UNDER_WAY, Doubt

WATCH_S: Final = 50.0
"""The limit without `--timeout`. It covers a program's slow stop, and its successor's proof."""
CHECK_S: Final = 10.0
"""How long a rollback that restarts a program waits for the first result of its health check."""
RETRY_S: Final = 35.0
"""How long a crashed program has to recover, if it may have started before a hook restored its
password. That covers the pause before its next start, and its proof.
"""
POLL_S: Final = 0.5


class RestartWatch:
    """Watches the restarts of one command. Creating it starts the command's timeout."""

    def __init__(
        self,
        args: Namespace,
        connection: Connection,
        *,
        is_rollback: bool = False,
        awaits_retry: bool = False,
    ) -> None:
        self._retry_s = RETRY_S if awaits_retry else 0.0
        self.is_rollback = is_rollback
        self._connection = connection
        self._now_s = connection.clock.monotonic_s
        end_s = connection.begin_wait(args)
        self._end_s = end_s if args.timeout_given else None

    def follow(self, progress: RolloutProgress) -> None:
        """Wait for the programs of a rollout that has ended, and update `progress` in place."""

        def fetch() -> list[DoubtedTask]:
            try:
                latest = self._connection.send(inspect_rollout(progress["id"]))
            except NotFound:  # only the last few rollouts are retained
                progress.pop("not_notified", None)
                return list(self._fetch_again(progress["doubts"]))
            progress.pop("not_notified", None)
            progress.pop("reason_codes", None)
            progress.pop("ended_as", None)
            progress.update(latest)
            return latest.get("doubts", [])

        if "doubts" in progress and get_own_state(progress) in {
            "finished",
            "rolled_back",
            "running",
        }:
            progress["doubts"] = self.wait(progress["doubts"], fetch)

    def wait(
        self, tasks: list[DoubtedTask], fetch: Callable[[], list[DoubtedTask]]
    ) -> list[DoubtedTask]:
        """Poll `fetch` until a program of `tasks` has crashed, or none may still crash.

        Warns of the doubts that remain, and returns them.
        """
        began_s = self._now_s()
        # Other changes wait for health checks in their rollout.
        awaits_checks = self.is_rollback and _is_open(tasks, awaits_checks=False)
        while self._may_change(tasks, self._now_s() - began_s, awaits_checks=awaits_checks):
            self._end_s = self._end_s or began_s + WATCH_S
            if self._now_s() >= self._end_s:
                break
            self._connection.wait_limit.begin(self._end_s - self._now_s(), is_final=False)
            with waiting_for("the programs to prove that they work"):
                time.sleep(PAUSE_S if self._now_s() - began_s < POLL_S else POLL_S)
            with suppress(ClusterError, TimeoutError):  # an outage removes no doubt
                tasks = fetch()
        if not _has_crash(tasks):
            for line in list_doubts(tasks, awaits_checks=awaits_checks):
                warn(line)
        return tasks

    def _may_change(
        self, tasks: list[DoubtedTask], waited_s: float, *, awaits_checks: bool
    ) -> bool:
        if _has_crash(tasks):
            return waited_s < self._retry_s
        return _is_open(tasks, awaits_checks=awaits_checks and waited_s < CHECK_S)

    def _fetch_again(self, tasks: list[DoubtedTask]) -> Iterator[DoubtedTask]:
        """Yield the present doubts about `tasks`. Those of hidden services stay as they were."""
        yield from (task for task in tasks if not task["service"])
        places = {(task["service"], task["node"]) for task in tasks if task["service"]}
        for service in sorted({service for service, _ in places}):
            for task in self._connection.send(list_tasks(service))["tasks"]:
                if (service, task["node"]) in places and (doubt := task.get("doubt")):
                    yield {"service": service, "node": task["node"], "doubt": doubt}


def _is_open(tasks: list[DoubtedTask], *, awaits_checks: bool) -> bool:
    awaited = RESTART_UNDER_WAY | {Doubt.CHECK_PENDING} if awaits_checks else RESTART_UNDER_WAY
    return any(task["doubt"] in awaited for task in tasks)


def _has_crash(tasks: list[DoubtedTask]) -> bool:
    return any(task["doubt"] == Doubt.RESTART_FAILED for task in tasks)
