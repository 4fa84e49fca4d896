"""`strongroom service`: defines which services get which secrets and configs, on which nodes.

`service logs` asks the manager that has the session of each node, and remembers which lines were
shown. Output passes through `printable`, so that it cannot send control sequences to the terminal.
"""

import argparse
import json
import sys
import time
from argparse import Namespace
from collections.abc import Iterator
from dataclasses import asdict
from typing import Final

from strongroom.cluster.cli.arguments import (
    Parser,
    Verbs,
    add_connection,
    add_signing_policy,
    add_waiting,
    count,
    verbs_of,
)
from strongroom.cluster.cli.bulk import add_filter, for_each, inspect, matching
from strongroom.cluster.cli.exposure import print_files
from strongroom.cluster.cli.rollout import follow
from strongroom.cluster.cli.service_spec import (
    add_change_flags,
    add_spec_flags,
    changed_spec,
    changes_spec,
    contradiction,
    draft_of,
    refuse_changes,
)
from strongroom.cluster.cli.signing_policy import policy_for_new, update_policy
from strongroom.cluster.cli.update_flags import add_health_flags
from strongroom.cluster.client.connection import Connection, Query, connect, path_of
from strongroom.cluster.client.output import (
    ExitCode,
    cell,
    complain,
    print_result,
    print_rows,
    say,
    warn,
)
from strongroom.cluster.protocol import answers
from strongroom.cluster.protocol.answers import Answer, nested, rows
from strongroom.cluster.protocol.dev_paths import get_dev_directory
from strongroom.cluster.protocol.errors import (
    ClusterError,
    PermissionDenied,
    StaleVersion,
    TooManyRequests,
    Unavailable,
)
from strongroom.cluster.protocol.printable import printable
from strongroom.cluster.protocol.service_ids import IdRange

_COLUMNS = (
    ("NAME", "name"),
    ("TASKS", "tasks"),
    ("SECRETS", "secrets"),
    ("CONSTRAINTS", "constraints"),
    ("SPEC", "spec_number"),
    ("UPDATED", "updated_at"),
)
_TASK_COLUMNS = (
    ("NODE", "node"),
    ("NODE STATE", "node_state"),
    ("DESIRED", "desired_state"),
    ("SECRET", "source"),
    ("TARGET", "target"),
    ("VERSION", "version_desired"),
    ("MOUNTED", "version_mounted"),
    ("SINCE", "since"),
    ("HEALTH", "health"),
    ("ERROR", "error"),
    ("REASON", "reason"),
)
_NO_TASK: Final[answers.Answer] = {
    "node_state": "ready",
    "desired_state": "not placed",
    "reason": "",
    "since": None,
    "spec_number": None,
    "health": "",
    "health_detail": "",
    "health_since": None,
    "references": [],
}
"""The other fields of a row for a node that has held containers of a service, but no task."""
_NAME_COLUMNS = (
    ("NAME", "name"),
    ("LABELS", "labels"),
    ("REMOVED", "removed_at"),
    ("TAKEN BY", "taken_by"),
)
_UPDATE_ATTEMPTS = 3


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom service`."""
    verbs = verbs_of(parser)

    create = verbs.add_parser(
        "create", help="create a service and wait until its files are on the nodes"
    )
    update = verbs.add_parser(
        "update",
        help="change a service; settings that you do not name are unchanged",
        description="--secret, --config, --constraint, --placement-pref and --label replace the "
        "whole list; the flags ending in -add and -rm change single entries.",
    )
    for verb, run in ((create, _create), (update, _update)):
        verb.add_argument("name", metavar="NAME", help="the service's name")
        add_spec_flags(verb)
        verb.set_defaults(run=run)
    add_health_flags(create, change=False)
    create.add_argument(
        "--volume",
        action="store_true",
        help="for containers: report all missing secrets at once, and print the volume definition "
        "for the compose file",
    )
    add_change_flags(update)
    add_signing_policy(create, change=False)
    add_signing_policy(update, change=True)
    update.add_argument(
        "--rollback",
        action="store_true",
        help="restore the service's previous spec; the same as `service rollback`",
    )

    rollback = verbs.add_parser("rollback", help="restore the service's previous spec")
    rollback.add_argument("name", metavar="NAME", help="the service's name")
    rollback.set_defaults(run=_roll_back)
    for verb in (create, update, rollback):
        add_waiting(verb)
        add_connection(verb)

    for name, run, help_text in (
        ("inspect", _inspect, "show a service's spec and the previous one"),
        ("ps", _tasks, "list a service's tasks (one per node), with their files and health"),
    ):
        verb = verbs.add_parser(name, help=help_text)
        verb.add_argument("names", metavar="NAME", nargs="+", help="one or more service names")
        add_connection(verb)
        verb.set_defaults(run=run)

    ids = verbs.add_parser("ids", help="show or set the range for the uids and gids of services")
    ids.add_argument(
        "range",
        nargs="?",
        metavar="FIRST-LAST",
        help="the new range; existing services keep their ids",
    )
    add_connection(ids)
    ids.set_defaults(run=_ids)

    rm = verbs.add_parser("rm", help="remove a service and its files on every node")
    rm.add_argument("names", metavar="NAME", nargs="+", help="one or more service names")
    rm.add_argument(
        "--give-up-name",
        action="store_true",
        help="release the name for any deployer; by default it stays reserved, see `service names`",
    )
    add_connection(rm)
    rm.set_defaults(run=_remove)

    names = verbs.add_parser(
        "names",
        help="list or release the reserved names of removed services",
        description="Certificates contain a service's name, so the name stays reserved after the "
        "service is removed. Only operators whose scope includes the service's labels "
        "can create a service with that name again.",
    )
    names.add_argument(
        "--give-up",
        metavar="NAME",
        nargs="+",
        default=[],
        help="release these names, so that any deployer can use them",
    )
    add_connection(names)
    names.set_defaults(run=_names)

    add_logs(verbs)
    ls = verbs.add_parser("ls", help="list services")
    add_filter(ls, "services")
    add_connection(ls)
    ls.set_defaults(run=_list)


def _create(args: Namespace) -> int:
    draft = draft_of(args)
    connection = connect(args)
    if args.volume:
        from strongroom.cluster.cli.compose import explain_volume, require_sources

        require_sources(connection, answers.rows(draft, "references") if args.secret else ())
    with policy_for_new(args, "service"):
        answer = connection.write("POST", "/v1/services", draft)
    code = follow(args, connection, answer, f"service {args.name}", service=args.name)
    if args.volume and args.format == "table" and not args.quiet:
        explain_volume(connection, args.name)
    is_delivered = code == ExitCode.DONE and not args.detach
    if is_delivered and get_dev_directory() and args.format == "table" and not args.quiet:
        from strongroom.cluster.cli.dev import print_service_files

        print_service_files(args.name)
    return code


def _update(args: Namespace) -> int:
    if args.rollback:
        refuse_changes(args)
        return _roll_back(args)
    if wrong := contradiction(args):
        return complain(wrong, ExitCode.USAGE)
    if args.signed_by or args.signed_by_rm or args.dry_run:
        code = update_policy(args, "service", has_other_changes=changes_spec(args))
        if code is not None:
            return code
    connection = connect(args)
    for _attempt in range(_UPDATE_ATTEMPTS - 1):
        try:
            answer = _update_once(connection, args)
        except StaleVersion:
            # The spec changed after it was read: apply the change to the new spec.
            continue
        break
    else:
        answer = _update_once(connection, args)
    if answer.get("unchanged") is True:
        line = f"nothing to change: service {args.name} has this spec already"
        print_result(args, answer, line, "name")
        return ExitCode.DONE
    return follow(args, connection, answer, _spec(answer), service=args.name)


def _update_once(connection: Connection, args: Namespace) -> answers.Answer:
    service = connection.get(path_of("services", args.name))
    spec = changed_spec(args.name, answers.nested(service, "spec"), args)
    update = {"spec": spec, "expected_spec_number": answers.number(service, "spec_number")}
    path = f"{path_of('services', args.name)}?skip_same=true"
    return connection.write("PUT", path, update)


def _roll_back(args: Namespace) -> int:
    connection = connect(args)
    answer = connection.write("POST", path_of("services", args.name, "rollback"))
    return follow(args, connection, answer, _spec(answer), service=args.name)


def _spec(answer: answers.Answer) -> str:
    return f"spec {answers.number(answer, 'spec_number')}"


def _list(args: Namespace) -> int:
    services = matching(args.filter, connect(args).rows("/v1/services", "services"), "spec")
    rows = services if args.format == "json" else [{**row, **_summary(row)} for row in services]
    columns = list(_COLUMNS)
    if any(row.get("configs") for row in rows):
        columns.insert(columns.index(("SECRETS", "secrets")) + 1, ("CONFIGS", "configs"))
    print_rows(args, rows, columns)
    return ExitCode.DONE


def _inspect(args: Namespace) -> int:
    return inspect(args, connect(args), args.names, lambda name: path_of("services", name))


def _tasks(args: Namespace) -> int:
    connection = connect(args)
    found: list[answers.Answer] = []

    def look(name: str) -> None:
        answer = connection.get(path_of("services", name, "tasks"))
        tasks = answers.rows(answer, "tasks")
        if not args.quiet:
            tasks = [*_with_held(tasks, answer), *answers.rows(answer, "ended")]
        rows = tasks
        if args.format != "json" and not args.quiet:
            rows = [*_by_reference(tasks), *_waiting(answer)]
        found.extend({"service": name, **row} if len(args.names) > 1 else row for row in rows)

    code = for_each(args.names, look)
    columns = (("SERVICE", "service"), *_TASK_COLUMNS) if len(args.names) > 1 else _TASK_COLUMNS
    print_files(args, found, columns, key="node")
    return code


def _remove(args: Namespace) -> int:
    query = [("keep_name", "false")] if args.give_up_name else []
    connection = connect(args)

    def remove(name: str) -> None:
        answer = connection.write("DELETE", path_of("services", name), query=query)
        print_result(args, answer, f"service {name} removed", "name")

    return for_each(args.names, remove)


def _ids(args: Namespace) -> int:
    wanted = IdRange.parse(args.range) if args.range is not None else None
    connection = connect(args)
    if wanted is None:
        answer = connection.get("/v1/service-ids")
    else:
        answer = connection.write("PUT", "/v1/service-ids", asdict(wanted))
    ids = f"{answers.number(answer, 'first')}-{answers.number(answer, 'last')}"
    print_result(args, answer, f"services have uids and gids from {ids}", "first")
    return ExitCode.DONE


def _names(args: Namespace) -> int:
    connection = connect(args)
    if not args.give_up:
        print_rows(args, connection.rows("/v1/service-names", "names"), _NAME_COLUMNS)
        return ExitCode.DONE
    for name in args.give_up:
        answer = connection.write("DELETE", path_of("service-names", name))
        print_result(args, answer, f"name {name} is free for any deployer", "name")
    return ExitCode.DONE


def _summary(service: answers.Answer) -> answers.Answer:
    """Return the fields of a service that the table shows differently."""
    spec = answers.nested(service, "spec")
    references = answers.rows(spec, "references")
    desired = "global" if spec.get("global") else service.get("tasks_desired")
    failing = f" ({service['tasks_failing']} failing)" if service.get("tasks_failing") else ""
    return {
        "tasks": f"{service.get('tasks_running')}/{desired}{failing}",
        "secrets": [one.get("source") for one in references if not one.get("config")],
        "configs": [one.get("source") for one in references if one.get("config")],
        "constraints": spec.get("constraints"),
    }


def _by_reference(tasks: list[answers.Answer]) -> list[answers.Answer]:
    """Return a row for each reference of each task, and one for a task without references."""
    return [
        {**task, **one, **_named(one), "health": _health(task)}
        for task in tasks
        for one in (answers.rows(task, "references") or [{}])
    ]


def _with_held(tasks: list[answers.Answer], answer: answers.Answer) -> list[answers.Answer]:
    """Return the tasks with their held containers, and a row for each other node that has some."""
    by_node: dict[object, list[answers.Answer]] = {}
    for one in answers.rows(answer, "held") if answer.get("held") else ():
        by_node.setdefault(one.get("node_id"), []).append(one)
    placed = {task.get("node_id") for task in tasks}
    others: list[answers.Answer] = [
        {"node": held[0].get("node"), "node_id": node_id, **_NO_TASK}
        for node_id, held in by_node.items()
        if node_id not in placed
    ]
    return [_add_held(row, by_node.get(row.get("node_id"), [])) for row in (*tasks, *others)]


def _add_held(row: answers.Answer, held: list[answers.Answer]) -> answers.Answer:
    if not held:
        return row
    names = list(dict.fromkeys(str(one["container"]) for one in held if one.get("container")))
    if len(names) > 1:
        subject = f"containers {', '.join(names)} are"
    else:
        subject = f"container {names[0]} is" if names else f"volume {held[0].get('volume')} is"
    error = row.get("error")
    then = f"{error}; {subject} held" if error else f"{subject} held: {held[0].get('reason')}"
    return {**row, "held": held, "error": then}


def _waiting(answer: answers.Answer) -> list[answers.Answer]:
    """Return a row for the tasks without a node, if there are any."""
    reason = answer.get("waiting")
    return [{"desired_state": "waiting", "reason": reason}] if reason else []


def _named(one: answers.Answer) -> answers.Answer:
    """Return the source with a mark for configs: a config and a secret may share a name."""
    return {"source": f"{one.get('source')} (config)"} if one.get("config") else {}


def _health(task: answers.Answer) -> object:
    """Return the result of the service's check, with the reason if there is one."""
    detail = task.get("health_detail")
    return f"{task.get('health')}: {detail}" if detail else task.get("health")


TAIL: Final = 100
MAX_LINES: Final = 1_000
POLL_S: Final = 1.0
"""The time between two requests of `--follow`."""
GIVE_UP_S: Final = 60.0


def add_logs(verbs: Verbs) -> None:
    """Add `service logs`."""
    verb = verbs.add_parser(
        "logs",
        help="show the recent output of a service",
        description="The service must run under `strongroom-agent exec`, and must have been "
        "created or updated with --logs. Nodes hold the lines in memory only, and "
        "only while the service's programs run.",
    )
    verb.add_argument("name", metavar="NAME", help="the service's name")
    verb.add_argument(
        "-f", "--follow", action="store_true", help="keep running and print new lines"
    )
    verb.add_argument(
        "-n",
        "--tail",
        type=_tail,
        default=TAIL,
        metavar="N",
        help=f"number of past lines from each node, at most {MAX_LINES} (default: {TAIL})",
    )
    verb.add_argument(
        "-t", "--timestamps", action="store_true", help="show each line's time, by the node's clock"
    )
    verb.add_argument(
        "--node",
        action="append",
        default=[],
        metavar="NAME",
        help="only lines from this node; repeatable",
    )
    add_connection(verb)
    verb.set_defaults(run=_logs)


def _tail(text: str) -> int:
    number = count(text)
    if number > MAX_LINES:
        raise argparse.ArgumentTypeError(f"takes at most {MAX_LINES} lines")
    return number


def _logs(args: Namespace) -> int:
    log = _Log(args)
    for line in log.followed() if args.follow else log.look():
        _show(args, line)
    return ExitCode.DONE


class _Log:
    """Reads a service's output, and remembers what was shown."""

    def __init__(self, args: Namespace) -> None:
        self._args = args
        self._cursors: dict[str, float] = {}
        self._complained: dict[str, str] = {}

    def followed(self) -> Iterator[Answer]:
        """Yield lines without end; keep trying if managers fail or are busy."""
        lost_at: float | None = None
        while True:
            connection = connect(self._args)
            try:
                yield from self.look(connection)
                lost_at = None
            except TooManyRequests:
                lost_at = None
            except (Unavailable, TimeoutError):
                now_s = connection.clock.monotonic_s()
                lost_at = now_s if lost_at is None else lost_at
                if not self._cursors or now_s - lost_at >= GIVE_UP_S:
                    raise
            time.sleep(POLL_S)

    def look(self, connection: Connection | None = None) -> Iterator[Answer]:
        """Yield the new lines of every node that can be reached."""
        connection = connection or connect(self._args)
        path = path_of("services", self._args.name, "logs")
        answer = connection.get(path, self._query())
        lines = self._taken(answer)
        for address, nodes in sorted(_elsewhere(answer).items()):
            if not address:
                self._complain(nodes, "it is not connected to any manager")
                continue
            try:
                lines += self._taken(connection.get_of(address, path, self._query()))
            except PermissionDenied:
                raise
            except (ClusterError, TimeoutError) as error:
                self._complain(nodes, f"its manager at {address} does not answer: {error}")
        yield from sorted(lines, key=lambda line: str(line.get("at")))

    def _query(self) -> Query:
        query = [("tail", str(MAX_LINES if self._cursors else self._args.tail))]
        query += [("after", f"{node}:{cursor!r}") for node, cursor in self._cursors.items()]
        return query + [("node", name) for name in self._args.node]

    def _taken(self, answer: Answer) -> list[Answer]:
        for node, cursor in nested(answer, "cursors").items():
            if isinstance(cursor, int | float):
                self._cursors[node] = float(cursor)
        for one in rows(answer, "silent"):
            self._complain([cell(one.get("node"))], cell(one.get("reason")))
        return rows(answer, "lines")

    def _complain(self, nodes: list[str], reason: str) -> None:
        """Warn once that a node's output is missing, with the reason."""
        for node in nodes:
            if self._complained.get(node) != reason:
                self._complained[node] = reason
                warn(f"no output from {node}: {reason}")


def _elsewhere(answer: Answer) -> dict[str, list[str]]:
    """Return the nodes whose sessions other managers have, by the manager's address."""
    found: dict[str, list[str]] = {}
    for one in rows(answer, "elsewhere"):
        found.setdefault(str(one.get("manager") or ""), []).append(cell(one.get("node")))
    return found


def _show(args: Namespace, line: Answer) -> None:
    if args.format == "json":
        say(json.dumps(line))
        return
    text = printable(str(line.get("text")))
    at = f"{cell(line.get('at'))} " if args.timestamps else ""
    shown = f"{at}{args.name}@{cell(line.get('node'))} | {text}"
    if args.quiet:
        shown = text
    if line.get("stream") == "stderr":
        sys.stderr.write(f"{printable(shown)}\n")
        sys.stderr.flush()
    else:
        say(shown)
