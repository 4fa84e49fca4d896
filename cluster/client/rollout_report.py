"""Describes a rollout's progress in words, for the command line and the web page."""

from typing import Final

from strongroom.cluster.protocol.api.rollouts import DoubtedTask, Rollout, RolloutProgress
from strongroom.cluster.protocol.api.usage import LeakWarnings
from strongroom.cluster.protocol.notices import RESTART_FAILED
from strongroom.cluster.protocol.plurals import counted
from strongroom.cluster.protocol.printable import quote_as_text
from strongroom.cluster.protocol.task_states import RESTART_UNDER_WAY, Doubt

HIDDEN_SERVICE: Final = "of another team"
NOT_PROVEN: Final = "not yet proven"
EARLIER_CAUSE: Final = "an earlier change has failed too, so first see `strongroom status`"
_NAMED: Final = 10
_OVER: Final = frozenset({"done", "gone", "back"})


def is_rollback(rollout: Rollout) -> bool:
    """Return whether a rollout takes a secret back to an older version.

    This includes going back before the newer version has reached all tasks. For the rollouts of
    0.9.0, which have no mark, the versions' numbers decide.
    """
    if rollout.get("is_rollback"):
        return True
    if rollout.get("what") != "rotate" or "before" not in rollout:
        return False
    return rollout["before"] is None or rollout["before"] > (rollout.get("version") or 0)


def get_own_state(rollout: Rollout) -> str:
    """Return a rollout's state without regard to programs that crashed after its end."""
    return rollout.get("ended_as") or rollout["state"]


def describe_reach(progress: RolloutProgress) -> str:
    """Return how many nodes have the change, such as "2 of 3 nodes"."""
    tasks, tasks_reached = progress["total"], progress["reached"]
    total, reached = progress["nodes"], progress["nodes_reached"]
    if not total:
        return "no node"
    nodes = f"{reached} of {counted(total, 'node', separator='')}"
    # A node counts once all its tasks have the change, so "0 nodes" alone would hide those that do.
    if reached < min(total, tasks_reached):
        return f"{nodes} ({tasks_reached} of {tasks} tasks)"
    return nodes


def describe_elapsed(progress: RolloutProgress) -> str:
    """Return how long a rollout has taken, such as "26 ms"."""
    elapsed_s = progress.get("elapsed_s")
    if elapsed_s is None:
        return "an unknown time"
    return f"{elapsed_s * 1000:.0f} ms" if elapsed_s < 1 else f"{elapsed_s:.1f} s"


def describe_no_tasks(progress: RolloutProgress) -> str:
    """Return the message for a change that is stored, but whose rollout has no task to update."""
    if progress.get("what") == "rotate" and progress.get("targets"):
        # A task that replaces one of them gets the version, but is not part of the rollout.
        see = f"see `strongroom secret where {progress['name']}`"
        return f"stored; its tasks ended or moved before they had it, {see}"
    return "stored; no running task uses it yet"


def list_missing(progress: RolloutProgress) -> list[str]:
    """Return the nodes that have not applied the change, each with the error it reported."""
    named: dict[str, str] = {}
    for target in progress["targets"]:
        if target.get("state") not in _OVER:
            node = f"{target.get('node')} (service {target.get('service') or HIDDEN_SERVICE})"
            error = target.get("error")
            named[node] = f"{node}: {quote_as_text(error)}" if error else node
    missing = _shortened(list(named.values()))
    if count := progress.get("taking_up"):
        missing.append(f"{count} of them only until a restart or notification has succeeded")
    return missing


def describe_reason(rollout: Rollout) -> str:
    """Return why a rollout has stopped, or "". The reason quotes the errors of its nodes."""
    return quote_as_text(rollout.get("reason") or "")


def describe_failed_program(progress: RolloutProgress) -> str:
    """Return the cause and the remedy if a program's failure has paused a rollout.

    Returns "" if the rollout is not paused. Also returns "" if it has an update policy;
    `describe_pause` covers that case.
    """
    if progress.get("state") != "paused" or progress.get("policy"):
        return ""
    reason = describe_reason(progress)
    if repair := progress.get("repair"):
        return f"{reason}; {describe_revoked(progress.get('version'), repair)}"
    if progress.get("earlier_cause"):
        return f"{reason}; {EARLIER_CAUSE}"
    way_back = _advise_rollback(progress) or "rotate to a value that works"
    return f"{reason}; fix the program, or {way_back}"


def _advise_rollback(progress: RolloutProgress) -> str:
    if not (version := progress.get("rollback_version")):
        return ""
    return f"go back with `strongroom secret rollback {progress['name']} --to {version}`"


def name_tasks(tasks: list[DoubtedTask], *doubts: Doubt) -> str:
    """Name those of `tasks` that have one of `doubts`, as in "web on n1, web on n2"."""
    names = [
        f"{task['service'] or f'a service {HIDDEN_SERVICE}'} on {task['node']}"
        for task in tasks
        if task["doubt"] in doubts
    ]
    return ", ".join(_shortened(names))


def list_doubts(tasks: list[DoubtedTask], *, awaits_checks: bool) -> list[str]:
    """Return warnings about programs that have not crashed, but are not known to work."""
    pending = (Doubt.CHECK_PENDING,) if awaits_checks else ()
    named = {
        NOT_PROVEN: name_tasks(tasks, *RESTART_UNDER_WAY, *pending),
        "the health check fails": name_tasks(tasks, Doubt.CHECK_FAILED),
        "nothing has run with this value since a program failed, so the last good one stays": (
            name_tasks(tasks, Doubt.NOT_RUN)
        ),
    }
    return [f"{what}: {names}; see `strongroom status`" for what, names in named.items() if names]


def describe_crash(progress: RolloutProgress, *, went_back: bool) -> str:
    """Return the cause and the repair if a program crashed after its rollout passed it, or "".

    `went_back` says that the change was itself a rollback.
    """
    if not (names := name_tasks(progress.get("doubts", []), Doubt.RESTART_FAILED)):
        return ""
    return f"{names}: {RESTART_FAILED}; {advise_repair(progress, went_back=went_back)}"


def advise_repair(progress: RolloutProgress, *, went_back: bool) -> str:
    """Return what to do about a program that fails with a change whose rollout has ended."""
    repair = "give it a value that works"
    if command := progress.get("repair") or progress.get("way_forward"):
        repair += f" with `{command}`"
    repair = _advise_rollback(progress) or repair
    if went_back:
        return f"the rollback took effect, so do not repeat it; fix the program, or {repair}"
    if progress["what"] == "service" and not progress.get("before_unfit"):
        repair = f"go back with `strongroom service rollback {progress['name']}`"
    return f"fix the program, or {repair}"


def describe_pause(progress: RolloutProgress, reason: str | None) -> str:
    """Describe how far a paused rollout got and why it paused: "on 2 of 3 nodes: REASON".

    Only nodes where the change works are counted. If a task has failed, the text also names the
    remaining nodes that got the change. Their programs may be reading a wrong value.
    """
    text = f"on {describe_reach(progress)}: {reason}"
    targets = progress["targets"]
    if any(target.get("state") == "failed" for target in targets):
        sent = (target for target in targets if target.get("state") in {"failed", "released"})
        nodes = ", ".join(_shortened(sorted({target["node"] for target in sent})))
        text += f"; the change was already sent to {nodes}, and the pause does not undo it"
    return f"{text}; {progress['unrevoked']}" if "unrevoked" in progress else text


def describe_revoked(version: int | None, repair: str) -> str:
    """Return a warning that logins fail because a version of a secret has been revoked.

    `repair` is the command that gives the secret a working value. The warning suggests it.
    """
    return (
        f"version {version} was revoked, so logins with it fail; to replace it with a value that "
        f"works, run `{repair}`"
    )


def is_way_back_safe(progress: RolloutProgress) -> bool:
    """Return whether a rollout can be rolled back without restoring a bad version.

    A version is bad if it was exposed to a thief, was replaced urgently or has been revoked.
    """
    is_unfit = progress.get("before_exposed") or progress.get("before_revoked")
    return bool(progress.get("can_go_back")) and not (is_unfit or progress.get("before_unfit"))


def describe_exposed_before(progress: RolloutProgress) -> str:
    """Return why a rollout cannot be rolled back to a version known to a thief, or ""."""
    if not progress.get("before_exposed"):
        return ""
    return (
        f"it cannot be rolled back, because an evicted node or a former manager had the value of "
        f"version {progress.get('before')}"
    )


def describe_leaked_pins(name: str, response: LeakWarnings) -> str:
    """Return which services still pin a version of secret `name` after an urgent rotation."""
    services = [f"service {service}" for service in response.get("pinned_by", ())]
    if others := response.get("pinned_by_others"):
        services.append(f"{others} of other teams' services")
    if not services:
        return ""
    return (
        f"a leaked version of secret {name} is still pinned by {', '.join(_shortened(services))}; "
        "remove each pin, see docs/how-to/rotate.md#after-a-leak"
    )


def describe_left_behind(progress: RolloutProgress) -> str:
    """Return a warning that names the nodes whose programs may still use an old value, or ""."""
    if not (nodes := progress.get("left_behind")):
        return ""
    return (
        f"programs on {', '.join(_shortened(nodes))} may still use an old value: their tasks moved "
        f"while the nodes were down; see `strongroom secret where {progress['name']}`"
    )


def list_not_notified(progress: RolloutProgress) -> list[str]:
    """Return a warning for each task whose programs have not been notified of a change yet.

    Until they are notified, for example by a signal or a restart, they may use the old value.
    """
    return _shortened(
        [
            f"a notification is outstanding on {task['node']} "
            f"(service {task['service'] or HIDDEN_SERVICE}): {quote_as_text(task['reason'])}"
            for task in progress.get("not_notified", ())
        ]
    )


def _shortened(listed: list[str]) -> list[str]:
    more = len(listed) - _NAMED
    return [*listed[:_NAMED], f"and {more} more"] if more > 0 else listed
