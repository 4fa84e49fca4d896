"""Decides whether a failing program is the fault of a command that had nothing to store.

A deployment script has several steps, and stops at the first that fails. If every step failed for a
crashed program, the step with the correction would never run. So one change gets the blame: the
first whose rollout the failure has paused, an update that crashed before that one, or else the last
that changed the task's files.

Source: docs/design/internals.md#watching-a-restart.
"""

from argparse import Namespace
from collections.abc import Collection
from contextlib import suppress
from functools import cache

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.protocol.api.rollouts import Rollout, inspect_rollout
from strongroom.cluster.protocol.api.services import Service, Task, inspect_service
from strongroom.cluster.protocol.errors import NotFound
from strongroom.cluster.protocol.task_states import Doubt


class Blame:
    """Judges one import or `service update`. `rollouts` are the cluster's, the newest first."""

    def __init__(self, args: Namespace, connection: Connection, rollouts: list[Rollout]) -> None:
        self._rollouts = rollouts
        self._fetch_service = cache(lambda name: connection.send(inspect_service(name)))
        self._fetch_progress = cache(lambda rollout: connection.send(inspect_rollout(rollout)))
        flags = vars(args)  # an import has none of these
        adding = ("secret", "config", "secret_add", "config_add")
        self._attached = {file.source for flag in adding for file in flags.get(flag) or ()}
        self._may_detach = any(map(flags.get, ("secret", "config", "secret_rm", "config_rm")))
        self._is_update = "secret_add" in flags
        self._imports_into = flags.get("service")

    def is_own(self, name: str, task: Task, imported: Collection[str]) -> bool:
        """Return whether the command is to blame if a task of the service `name` fails.

        `imported` names the task's secrets whose values the command asks for.
        """
        service = self._fetch_service(name)
        changed_at = max((file["since"] or "" for file in task["references"]), default="")
        newest = {file["source"] for file in task["references"] if file["since"] == changed_at}
        first = self.find_first_failure(name, task)
        if first is not None and first["what"] == "rotate":
            return first["name"] in imported
        added, has_removed = _compare_files(service)
        # Removing a file, or changing its mode, gives no file a new time.
        is_rotated = changed_at > service["updated_at"] and (
            not newest & added or self._was_rotated(newest, since=service["updated_at"])
        )
        if first is None and is_rotated:
            return not newest.isdisjoint(imported)
        if added:
            attached = imported if name == self._imports_into else self._attached
            return not added.isdisjoint(attached)
        if has_removed:
            return self._may_detach
        # The last update changed no file, and what earlier updates changed is no longer known.
        return self._is_update or (first is None and not newest.isdisjoint(imported))

    def find_first_failure(self, name: str, task: Task) -> Rollout | None:
        """Return the first rollout that a task's present failure has paused, if any.

        A failing program also pauses every later rollout, however good its change is.
        """
        objects = {("service", name), *(("rotate", file["source"]) for file in task["references"])}
        changes = [rollout for rollout in self._rollouts if _identify(rollout) in objects]
        # A second wrong value supersedes the rollout of the first, but continues its failure.
        paused = {_identify(rollout) for rollout in changes if rollout["state"] == "paused"}
        first = None
        for rollout in changes if paused else ():
            state = self._fetch_state(rollout, name, task)
            if state == "done" and (rollout["policy"] or rollout["what"] == "rotate"):
                break  # the task passed this rollout, so older failures are over
            if state == "failed" and _identify(rollout) in paused:
                first = rollout
        if first is not None and self._fetch_earlier_cause(first) == "service":
            # An update without a policy has ended before its crash, but the managers know of it.
            return next((rollout for rollout in changes if rollout["what"] == "service"), first)
        return first

    def is_corrected(self, name: str, task: Task, paused: Rollout) -> bool:
        """Return whether a stopped program has got a new value for a secret that failed with it.

        An import of several values pauses all their rollouts, although only one may be wrong.
        """
        return task.get("doubt") == Doubt.NOT_RUN and any(
            self._fetch_state(rollout, name, task) == "failed"
            for rollout in self._rollouts
            if rollout["superseded_by"] and _identify(rollout) != _identify(paused)
            if (rollout["finished_at"] or "") >= paused["started_at"]
        )

    def _was_rotated(self, secrets: set[str], *, since: str) -> bool:
        later = (rollout for rollout in self._rollouts if rollout["started_at"] > since)
        return any(rollout["what"] == "rotate" and rollout["name"] in secrets for rollout in later)

    def _fetch_earlier_cause(self, rollout: Rollout) -> str:
        # A superseded rollout is not paused, so ask for the one that continues it.
        same = (other for other in self._rollouts if _identify(other) == _identify(rollout))
        with suppress(NotFound):
            return self._fetch_progress(next(same)["id"]).get("earlier_cause", "")
        return ""

    def _fetch_state(self, rollout: Rollout, name: str, task: Task) -> str:
        with suppress(NotFound):
            progress = self._fetch_progress(rollout["id"])
            for target in progress["targets"]:
                if (target["service"], target["node"]) == (name, task["node"]):
                    # A crash after a rollout's end has paused nothing.
                    is_late = progress.get("ended_as") == "finished" and target["state"] == "failed"
                    return "done" if is_late else target["state"]
        return ""


def _identify(rollout: Rollout) -> tuple[str, str]:
    return rollout["what"], rollout["name"]


def _compare_files(service: Service) -> tuple[set[str], bool]:
    """Return the sources that the last update added or altered, and whether it removed a file."""
    present = service["spec"]["references"]
    former = (service["previous_spec"] or service["spec"])["references"]
    return {file["source"] for file in present if file not in former}, len(present) < len(former)
