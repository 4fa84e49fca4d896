"""`strongroom service ps`: the tasks of services, with their files and blocked containers."""

from argparse import Namespace
from collections.abc import Iterator, Sequence
from typing import Final, NotRequired, TypedDict

from strongroom.cluster.cli.delivery.exposure import print_files
from strongroom.cluster.cli.shared.bulk import for_each
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.layouts import Columns
from strongroom.cluster.client.output import cell, is_for_people, print_json, say
from strongroom.cluster.client.task_report import describe_state
from strongroom.cluster.protocol.api import services as api
from strongroom.cluster.protocol.printable import quote_as_text
from strongroom.cluster.protocol.task_states import LEAST_LOADED


class _TaskWithBlocked(api.Task):
    """A task, together with the containers that cannot start until the task's files arrive."""

    held: NotRequired[list[api.HeldContainer]]


class _Row(TypedDict, total=False):
    """A row of the `service ps` table, which normally describes one file of one task.

    A task without files gets a row too. Tasks that have no node share a single row.
    """

    service: str
    node: str | None
    node_state: str | None
    desired_state: str | None
    state: str
    source: str | None
    target: str | None
    version_desired: int | None
    version_mounted: int | None
    since: str | None
    health: str | None
    error: str | None
    reason: str | None
    volumes: list[api.Volume]


def _quote_reason(row: _Row) -> str:
    """Return why a task has moved, which may quote its node, or our advice if it has no node."""
    reason = row.get("reason") or ""
    return quote_as_text(reason) if row.get("node") else reason


_COLUMNS: Final[Columns[_Row]] = (
    ("SERVICE", lambda row: row.get("service")),
    ("NODE", lambda row: row.get("node")),
    ("NODE STATE", lambda row: row.get("node_state")),
    ("DESIRED", lambda row: row.get("desired_state")),
    ("SECRET", lambda row: row.get("source")),
    ("TARGET", lambda row: row.get("target")),
    ("VERSION", lambda row: row.get("version_desired")),
    ("MOUNTED", lambda row: row.get("version_mounted")),
    ("SINCE", lambda row: row.get("since")),
    ("HEALTH", lambda row: row.get("health")),
    ("ERROR", lambda row: row.get("error")),
    ("REASON", _quote_reason),
)


def show_tasks(args: Namespace) -> int:
    """Print the tasks of one or more services."""
    connection = connect(args)
    found: list[tuple[str, api.TaskList]] = []
    code = for_each(
        connection,
        args.names,
        lambda name: found.append((name, connection.send(api.list_tasks(name)))),
    )
    has_several = len(args.names) > 1
    if args.quiet:
        for task in (task for _, response in found for task in response["tasks"]):
            say(cell(task.get("node")))
    elif args.format == "json":
        print_json(
            [
                {"service": name, **task} if has_several else task
                for name, response in found
                for task in _all_tasks(response)
            ]
        )
    else:
        rows = [row for name, response in found for row in _rows(name, response)]
        columns = _COLUMNS if has_several else _COLUMNS[1:]
        if is_for_people(args):
            # People take the desired state "running" for an observation.
            columns = [
                ("STATE", _get_state) if column[0] == "DESIRED" else column for column in columns
            ]
        print_files(
            args,
            rows,
            columns,
            lambda row: (row.get("node"), row.get("volumes"), row.get("error")),
            last=[("STATE", _get_state)],
            for_people=(
                ("NODE", _describe_node),
                ("NODE STATE", lambda _row: None),
                ("REASON", _describe_reason),
            ),
            exact=False,
        )
    return code


def _get_state(row: _Row) -> str | None:
    return row.get("state") or row.get("desired_state")


def _describe_reason(row: _Row) -> str:
    # The usual case explains nothing, and beside an error it would seem its cause.
    return "" if row.get("reason") == LEAST_LOADED else _quote_reason(row)


def _describe_node(row: _Row) -> str | None:
    """Return a table cell for a node, such as "node1" or "node1 (down)".

    Including the state saves a column on a terminal. The state "ready" is not shown.
    """
    node, state = row.get("node"), row.get("node_state")
    return node if state in {None, "ready"} else f"{node} ({state})"


def _all_tasks(response: api.TaskList) -> list[api.Task]:
    """Return the current and ended tasks that `service ps` shows.

    A container may be waiting on a node where the service has no task. That node gets a placeholder
    task, so that the container appears in the table.
    """
    by_node: dict[str, list[api.HeldContainer]] = {}
    for container in response.get("held") or ():
        by_node.setdefault(container["node_id"], []).append(container)
    placed = {task.get("node_id") for task in response["tasks"]}
    others = [
        _not_placed(blocked[0]) for node_id, blocked in by_node.items() if node_id not in placed
    ]
    tasks = [
        _add_blocked(task, by_node.get(task["node_id"], []))
        for task in (*response["tasks"], *others)
    ]
    return [*tasks, *response["ended"]]


def _not_placed(blocked: api.HeldContainer) -> _TaskWithBlocked:
    """Return a placeholder task that makes a waiting container appear in `service ps`.

    `blocked` is the container. It waits because the service has no task on its node.
    """
    return {
        "node": blocked["node"],
        "node_id": blocked["node_id"],
        "node_state": "ready",
        "desired_state": "not placed",
        "reason": "",
        "since": None,
        "spec_number": None,
        "health": "",
        "health_detail": "",
        "health_since": None,
        "references": [],
        "held": [],
        "error": "",
    }


def _add_blocked(task: api.Task, blocked: list[api.HeldContainer]) -> api.Task:
    if not blocked:
        return task
    names = list(
        dict.fromkeys(container["container"] for container in blocked if container.get("container"))
    )
    if len(names) > 1:
        subject = f"containers {', '.join(names)} are"
    else:
        subject = f"container {names[0]} is" if names else f"volume {blocked[0].get('volume')} is"
    error = task.get("error")
    then = f"{error}; {subject} held" if error else f"{subject} held: {blocked[0].get('reason')}"
    with_blocked: _TaskWithBlocked = {**task, "held": blocked, "error": then}
    return with_blocked


def _rows(service: str, response: api.TaskList) -> Iterator[_Row]:
    """Yield the `service ps` rows of each task, plus a last row if some tasks have no node."""
    for task in _all_tasks(response):
        yield from _task_rows(service, task)
    if reason := response.get("waiting"):
        yield {"service": service, "desired_state": "waiting", "reason": reason}


def _task_rows(service: str, task: api.Task) -> Sequence[_Row]:
    detail = task.get("health_detail")
    row: _Row = {
        "service": service,
        "node": task.get("node"),
        "node_state": task.get("node_state"),
        "desired_state": task.get("desired_state"),
        "state": describe_state(task)[0],
        "since": task.get("since"),
        "health": f"{task.get('health')}: {detail}" if detail else task.get("health"),
        "error": task.get("error"),
        "reason": task.get("reason"),
        "volumes": task.get("volumes", []),
    }
    return [_with_file(row, file) for file in task["references"]] or [row]


def _with_file(row: _Row, file: api.TaskFile) -> _Row:
    return {
        **row,
        # A config and a secret may share a name.
        "source": f"{file.get('source')} (config)" if file.get("config") else file.get("source"),
        "target": file.get("target"),
        "version_desired": file.get("version_desired"),
        "version_mounted": file.get("version_mounted"),
        "since": file.get("since"),
    }
