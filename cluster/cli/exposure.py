"""`secret where`, `node exposure` and `node evict`: which nodes may have received which secrets.

The tables show the managers' receipts, which are written before a value is sent. That a node has
dropped a file is only the node's own report.
"""

import time
from argparse import Namespace
from collections.abc import Sequence
from typing import Final

from strongroom.cluster.cli.arguments import (
    Verbs,
    add_connection,
    add_connection_or_admin_socket,
    add_waiting,
    positive,
)
from strongroom.cluster.client.connection import PAUSE_S, Connection, connect, path_of
from strongroom.cluster.client.output import (
    Column,
    ExitCode,
    cell,
    complain,
    print_json,
    print_rows,
    print_table,
    say,
    warn,
)
from strongroom.cluster.protocol import answers
from strongroom.cluster.protocol.errors import IntegrityError, Unavailable

WIPE_S: Final = 4.0
"""How long to wait for the node's wipe. A manager waits 2 s for the report, then records it."""
_ROTATING: Final = "rotating"
_MUST_ROTATE: Final = "must be rotated"

_WHERE: Final = (
    ("VERSION", "version"),
    ("STATE", "version_state"),
    ("NODE", "node"),
    ("NODE STATE", "node_state"),
    ("SERVICE", "service"),
    ("SINCE", "since"),
    ("ACKNOWLEDGED", "acked_at"),
    ("DROPPED", "dropped_at"),
)
_EXPOSURE: Final = (
    ("SECRET", "secret"),
    ("VERSION", "version"),
    ("STATE", "version_state"),
    ("IN USE", "live"),
    ("SERVICE", "service"),
    ("SINCE", "since"),
    ("ACKNOWLEDGED", "acked_at"),
    ("DROPPED", "dropped_at"),
)
_REPORT: Final = (
    ("SECRET", "secret"),
    ("IN USE", "versions"),
    ("OUTCOME", "outcome"),
    ("NEXT", "detail"),
)


def add_where(verbs: Verbs) -> None:
    """Add `secret where`."""
    where = verbs.add_parser(
        "where",
        help="show which nodes may have received a secret, and when",
        description="Shows every node that may have received the secret, even if the secret has "
        "been removed. A delivery is recorded before the value is sent. The column "
        "DROPPED is what the node itself reported.",
    )
    where.add_argument("name", metavar="NAME", help="the secret's name")
    where.add_argument("--version", type=positive, metavar="N", help="show only this version")
    add_connection(where)
    where.set_defaults(run=_where)


def add_node_verbs(verbs: Verbs) -> None:
    """Add `node exposure` and `node evict`."""
    exposure = verbs.add_parser(
        "exposure",
        help="show the secrets that a node may have received",
        description="Also shows which of these secrets are still in use. Works for evicted nodes "
        "too.",
    )
    exposure.add_argument("name", metavar="NAME", help="the node's name or id")
    add_connection_or_admin_socket(exposure)
    exposure.set_defaults(run=_exposure)

    evict = verbs.add_parser(
        "evict",
        help="remove a node; with --rotate also rotate its secrets",
        description="Removes the node, like `node rm`. --rotate also rotates the secrets that the "
        "node may have received. Secrets with a rotation schedule are rotated "
        "immediately, without an overlap, and the command waits until their hooks "
        "have revoked the old versions. Other secrets and pinned versions are flagged "
        "in `secret ls` and `status` until you replace them. You can run the command "
        "again for a node that is already evicted.",
    )
    evict.add_argument("name", metavar="NAME", help="the node's name or id")
    evict.add_argument(
        "--rotate",
        action="store_true",
        help="rotate the node's secrets that have a schedule, and flag the others for rotation",
    )
    add_waiting(evict)
    add_connection_or_admin_socket(evict)
    evict.set_defaults(run=_evict)


def print_files(
    args: Namespace, rows: Sequence[answers.Answer], columns: Sequence[Column], key: str = "name"
) -> None:
    """Print a list of files on nodes, with the containers that read them if there are any."""
    has_volumes = args.format != "json" and any(row.get("volumes") for row in rows)
    if has_volumes:
        rows = [{**row, "containers": _containers(row)} for row in rows]
        columns = (*columns, ("CONTAINERS", "containers"))
    print_rows(args, rows, columns, key)
    if has_volumes:
        for message in dict.fromkeys(one for row in rows for one in _volume_errors(row)):
            warn(message)


def _volumes(row: answers.Answer) -> Sequence[answers.Answer]:
    # A waiting task has none, nor has an answer of an older manager.
    return answers.rows(row, "volumes") if row.get("volumes") else ()


def _volume_errors(row: answers.Answer) -> list[str]:
    """Return the errors of a row's volumes that the row does not show itself."""
    return [
        f"volume {cell(one.get('name'))} on node {cell(row.get('node'))}: {cell(one['error'])}"
        for one in _volumes(row)
        if one.get("error") and str(one["error"]) not in str(row.get("error"))
    ]


def _containers(row: answers.Answer) -> str:
    return ", ".join(f"{one.get('name')} ({_readers(one)})" for one in _volumes(row))


def _readers(volume: answers.Answer) -> str:
    """Return a volume's containers. One with a stale or covered file is in its error instead."""
    none = "none reads it" if volume.get("error") else "none runs"
    return " ".join(answers.texts(volume, "containers")) or none


def _where(args: Namespace) -> int:
    query = [("version", str(args.version))] if args.version is not None else []
    answer = connect(args).get(path_of("secrets", args.name, "where"), query)
    if args.format == "json":
        print_json(answer)
        return ExitCode.DONE
    rows = answers.rows(answer, "receipts")
    if args.quiet:
        for node in dict.fromkeys(cell(row.get("node")) for row in rows):
            say(node)
        return ExitCode.DONE
    print_files(args, rows, _WHERE)
    _warn_about(answer, rows)
    return ExitCode.DONE


def _warn_about(answer: answers.Answer, rows: list[answers.Answer]) -> None:
    name = cell(answer.get("name"))
    if not rows:
        warn(f"no node was ever issued secret {name}")
    left_out = answers.number(answer, "left_out", 0)
    if left_out:
        warn(f"{left_out} older rows are not shown; select a version with --version N")
    if answer.get("removed") is True:
        warn(f"secret {name} was removed; these rows are kept for a limited time")
    if answer.get("must_rotate"):
        warn(f"secret {name} {answer['must_rotate']}")


def _exposure(args: Namespace) -> int:
    answer = connect(args).get(path_of("nodes", args.name, "exposure"))
    rows = answers.rows(answer, "receipts")
    if args.format == "json":
        print_json(answer)
    elif args.quiet:
        secrets = (row for row in rows if not row.get("config"))
        for secret in dict.fromkeys(cell(row.get("secret")) for row in secrets):
            say(secret)
    else:
        say(f"node         {cell(answer.get('name'))} ({cell(answer.get('id'))})")
        evicted_at = answer.get("evicted_at")
        say(f"state        {cell(answer.get('state'))}{f', {evicted_at}' if evicted_at else ''}")
        say(f"received     {_versions(answer, 'versions')}, {cell(answer.get('live'))} in use")
        say(f"still holds  {cell(answer.get('held'))} by its own report")
        for other in answers.texts(answer, "same_name"):
            say(f"same name    {other}")
        say("")
        print_files(args, [{**_named(row), "live": _in_use(row)} for row in rows], _EXPOSURE)
    return ExitCode.DONE


def _named(row: answers.Answer) -> answers.Answer:
    """Return a row for the table, with configs marked: a config and a secret may share a name."""
    return {**row, "secret": f"{cell(row.get('secret'))} (config)"} if row.get("config") else row


def _in_use(row: answers.Answer) -> str:
    """Return the cell IN USE; "no" only where nothing is left for the third party to revoke."""
    if row.get("live"):
        return "yes"
    if row.get("revocation_owed"):
        return "unrevoked"
    return "unknown" if _is_removed_secret(row) else "no"


def _is_removed_secret(row: answers.Answer) -> bool:
    return row.get("version_state") == "removed" and not row.get("config")


def _warn_of_removed(exposure: answers.Answer) -> None:
    rows = answers.rows(exposure, "receipts")
    if names := sorted({cell(row.get("secret")) for row in rows if _is_removed_secret(row)}):
        warn(
            f"the node had secrets that have since been removed: {', '.join(names)}; removing a "
            "secret does not revoke it, so check that the external systems refuse these values"
        )


def _evict(args: Namespace) -> int:
    connection = connect(args)
    answer = connection.write(
        "POST", path_of("nodes", args.name, "evict"), {"rotate": bool(args.rotate)}
    )
    code, exposure = ExitCode.DONE, None
    try:
        exposure = None if args.detach else _wait_for_wipe(connection, answer)
        if args.rotate and not args.detach:
            code, answer = _wait_for_rotations(args, connection, answer)
    except IntegrityError as error:
        code = complain(f"the eviction's progress is not known: {error.message}")
    _print_eviction(args, answer, exposure)
    if exposure is not None:
        _warn_of_removed(exposure)
    if answer.get("damaged"):
        return complain(
            f"a record of kind {', '.join(answers.texts(answer, 'damaged'))} is damaged, so "
            "secrets of the node may still work; repeat this command after the repair, see "
            "docs/how-to/audit.md#integrity"
        )
    return code


def _wait_for_wipe(connection: Connection, answer: answers.Answer) -> answers.Answer | None:
    """Return the node's exposure after its agent reported the wipe, or after `WIPE_S`."""
    end_s = connection.clock.monotonic_s() + WIPE_S
    while True:
        exposure = _exposure_of(connection, answer)
        held = exposure is None or answers.number(exposure, "held", 0) > 0
        if not held or connection.clock.monotonic_s() >= end_s:
            return exposure
        time.sleep(PAUSE_S)


def _exposure_of(connection: Connection, answer: answers.Answer) -> answers.Answer | None:
    try:
        return connection.get(path_of("nodes", answers.text(answer, "id"), "exposure"))
    except Unavailable:
        # The node is evicted already, so a short outage of the managers is no failure.
        return None


def _wait_for_rotations(
    args: Namespace, connection: Connection, answer: answers.Answer
) -> tuple[ExitCode, answers.Answer]:
    """Wait until no version that the node had works any more, or only an operator can end that.

    Returns the eviction's report with what is known by then.
    """
    report = {cell(row.get("secret")): row for row in answers.rows(answer, "secrets")}
    started = {name for name, row in report.items() if row.get("outcome") == _ROTATING}
    waiting = set(started)
    end_s = connection.clock.monotonic_s() + args.timeout
    while waiting:
        exposure = _exposure_of(connection, answer)
        if exposure is not None:
            outcomes = _present_outcomes(exposure)
            waiting = {one for one in started if outcomes.get(one, {}).get("outcome") == _ROTATING}
            report |= {one: _updated(report[one], outcomes.get(one, {})) for one in started}
        if not waiting or connection.clock.monotonic_s() >= end_s:
            break
        time.sleep(PAUSE_S)
    left = {name for name in started if report[name].get("outcome") == _MUST_ROTATE}
    answer = {
        **answer,
        "rotating": answers.number(answer, "rotating", 0) - len(left),
        "must_rotate": answers.number(answer, "must_rotate", 0) + len(left),
        "secrets": list(report.values()),
    }
    if failed := sorted(name for name in left if report[name].get("is_primary")):
        why = f"not rotated: {', '.join(failed)}; see `strongroom secret rotation {failed[0]}`"
        return complain(why), answer
    if waiting:
        why = (
            f"still rotating after {args.timeout:g} s: {', '.join(sorted(waiting))}; the "
            f"rotations continue, see `strongroom secret rotation {min(waiting)}`"
        )
        return complain(why, ExitCode.STILL_WAITING), answer
    return ExitCode.DONE, answer


def _present_outcomes(exposure: answers.Answer) -> dict[str, answers.Answer]:
    """Return the outcome of each secret by its name."""
    if "secrets" in exposure:
        return {cell(row.get("secret")): row for row in answers.rows(exposure, "secrets")}
    # An older manager tells only whether the node had the primary version.
    return {
        cell(row.get("secret")): {"outcome": _ROTATING}
        for row in answers.rows(exposure, "receipts")
        if row.get("version_state") == "primary" and not row.get("config")
    }


def _updated(row: answers.Answer, present: answers.Answer) -> answers.Answer:
    """Return a row of the report for a secret that was rotating."""
    if present.get("outcome") in {_ROTATING, _MUST_ROTATE}:
        return {**row, **present}
    detail = present.get("detail")
    return {**row, "is_primary": False, "detail": f"done: {detail}" if detail else "done"}


def _print_eviction(
    args: Namespace, answer: answers.Answer, exposure: answers.Answer | None
) -> None:
    name = cell(answer.get("name"))
    if args.format == "json":
        print_json({**answer, "exposure": exposure})
        return
    if args.quiet:
        say(name)
        return
    say(f"node {name} is evicted: it gets no more secrets and cannot reconnect")
    if exposure is not None:
        held = answers.number(exposure, "held", 0)
        say(_wiped(held))
    if args.rotate:
        _print_report(answer)
    elif exposure is not None and answers.number(exposure, "live", 0):
        say(
            f"it may have received {_versions(exposure, 'live')} still in use; see `strongroom "
            f"node exposure {name}`, or rotate them with `strongroom node evict {name} --rotate`"
        )


def _wiped(held: int) -> str:
    if held == 0:
        return "its agent reported that it wiped all files"
    return (
        f"its agent has not reported a wipe: it may keep {_plural(held, 'file')} until it contacts "
        "a manager, or until their lease ends"
    )


def _print_report(answer: answers.Answer) -> None:
    rows = answers.rows(answer, "secrets")
    say(
        f"rotating {cell(answer.get('rotating'))}, must be rotated "
        f"{cell(answer.get('must_rotate'))}, nothing to do {cell(answer.get('settled'))} "
        f"(operation {cell(answer.get('operation'))})"
    )
    if rows:
        say("")
        print_table(
            [heading for heading, _ in _REPORT],
            [[cell(row.get(key)) for _, key in _REPORT] for row in rows],
        )


def _versions(answer: answers.Answer, key: str) -> str:
    return _plural(answers.number(answer, key, 0), "version")


def _plural(number: int, what: str) -> str:
    return f"{number} {what}" if number == 1 else f"{number} {what}s"
