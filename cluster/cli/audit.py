"""`strongroom audit`: shows, verifies and exports the audit log, and writes checkpoints.

Managers filter, order and verify the entries, and compare the store with a checkpoint. Entries that
were exported from the store are on the disk of one manager, and are read over its admin socket.
"""

import argparse
import json
import os
import sys
import time
from argparse import Namespace
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, TextIO
from urllib.parse import quote

from strongroom.cluster.cli.arguments import (
    Parser,
    Verbs,
    add_admin_socket,
    add_connection,
    add_connection_or_admin_socket,
    positive,
    verbs_of,
)
from strongroom.cluster.client.connection import Connection, Query, connect
from strongroom.cluster.client.context_files import Context, ContextFiles, read_settings
from strongroom.cluster.client.defaults import DEFAULT_ADMIN_SOCKET
from strongroom.cluster.client.output import (
    ExitCode,
    cell,
    complain,
    print_json,
    print_rows,
    say,
    warn,
)
from strongroom.cluster.client.summaries import with_names
from strongroom.cluster.protocol import answers
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    InvalidRequest,
    NotFound,
    PermissionDenied,
)
from strongroom.cluster.protocol.parsing import duration_s, looks_like_date, moment
from strongroom.cluster.protocol.written_files import decoded

FOLLOW_S: Final = 1.0
PAGE: Final = 1_000

_ARCHIVES: Final = (
    ("FILE", "name"),
    ("VERDICT", "verdict"),
    ("NUMBER", "number"),
    ("UP TO", "up_to"),
    ("LINKS", "links"),
    ("FOLLOWS", "follows"),
    ("WHY", "why"),
)
_VERIFICATION: Final = "/v1/audit/verification"
_FILTERS: Final = ("caller", "action", "resource", "request_id")


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom audit`."""
    verbs = verbs_of(parser)

    tail = verbs.add_parser(
        "tail", help="show the newest audit entries, and optionally follow new ones"
    )
    tail.add_argument(
        "-n",
        "--lines",
        type=positive,
        default=20,
        metavar="N",
        help="number of entries to show (default: 20)",
    )
    tail.add_argument(
        "-f", "--follow", action="store_true", help="keep running and print new entries"
    )
    _add_filters(tail)
    add_connection_or_admin_socket(tail)
    tail.set_defaults(run=_tail)

    query = verbs.add_parser(
        "query",
        help="search the audit log; shows the oldest match first",
        description="Searches the entries in the store. To read entries that were already "
        "archived, use `audit export --archive`. The search itself is recorded in the "
        "audit log.",
    )
    query.add_argument("--limit", type=positive, metavar="N", help="show only the first N entries")
    _add_filters(query)
    add_connection_or_admin_socket(query)
    query.set_defaults(run=_query)

    verify = verbs.add_parser(
        "verify",
        help="recompute every audit chain and compare the store with it",
        description="Exits with 0 if the audit chains and the store match, and with 1 if they do "
        "not; see docs/how-to/audit.md#integrity. With --checkpoint, also compares "
        "the chains with a signed checkpoint.",
    )
    _add_checkpoint_flags(verify)
    add_connection_or_admin_socket(verify)
    verify.set_defaults(run=_verify)

    _add_checkpoint(verbs)

    export = verbs.add_parser(
        "export",
        help="write entries as JSON lines to a new file",
        description="Writes the audit entries in the store to FILE, and a signed checkpoint of "
        "the audit chains to FILE.checkpoint. With --archive, writes the entries of "
        "one archived export file of this machine's manager instead.",
    )
    export.add_argument(
        "file",
        metavar="FILE",
        help="the file to write, which must not exist; - is standard output, without a checkpoint",
    )
    export.add_argument(
        "--archive",
        metavar="NAME",
        help="write the entries of this export file, as listed by `audit archives`",
    )
    # Not named `admin_socket`: `connect` would read the entries in the store over that socket.
    export.add_argument(
        "--admin-socket",
        dest="archives_at",
        metavar="PATH",
        default=DEFAULT_ADMIN_SOCKET,
        help=f"with --archive, the local manager's admin socket (default: {DEFAULT_ADMIN_SOCKET})",
    )
    _add_filters(export)
    add_connection(export)
    export.set_defaults(run=_export)

    archives = verbs.add_parser(
        "archives",
        help="verify and list the export files of this machine's manager",
        description="Verifies every hash link in each file, and checks that the file continues "
        "the previous one and matches the checkpoint in the store. Exits with 1 if a "
        "file is damaged or missing.",
    )
    add_admin_socket(archives)
    archives.add_argument(
        "--format",
        choices=("table", "json"),
        default="table",
        help="output format (default: table)",
    )
    archives.add_argument("-q", "--quiet", action="store_true", help="print names only")
    archives.set_defaults(run=_archives)


def _add_filters(verb: Parser) -> None:
    for flag, help_text in (
        (
            "--since",
            (
                "only entries since this time: 1h30m, 7d, 2026-01-31T12:00 (local time, or with an "
                "offset such as +01:00)"
            ),
        ),
        ("--until", "only entries before this time; same formats as --since"),
    ):
        verb.add_argument(flag, type=_moment, metavar="TIME", help=help_text)
    verb.add_argument(
        "--caller",
        metavar="WHO",
        help="only requests by this identity, given in full or by its last parts, such as "
        "operator/alice; node/NAME also matches deliveries to that node",
    )
    verb.add_argument(
        "--action",
        metavar="ACTION",
        help="only this action, such as secret.rotate; `secret` matches all actions on secrets",
    )
    verb.add_argument(
        "--resource",
        metavar="WHAT",
        help="only this object and its deliveries, such as secret/db; `secret` matches all secrets",
    )
    verb.add_argument("--request-id", metavar="ID", help="only the request with this id")
    verb.add_argument("--refused", action="store_true", help="only refused requests")


def _moment(text: str) -> "timedelta | datetime":
    """Return a time before now as `timedelta`, or a point in time."""
    if not looks_like_date(text):
        with suppress(InvalidRequest):
            return timedelta(seconds=duration_s(text))
    try:
        return moment(text)
    except InvalidRequest:
        raise argparse.ArgumentTypeError(
            "takes a time such as 30s, 1h30m, 7d, 2026-01-31, 2026-01-31T12:00 (local time) or "
            "2026-01-31T12:00Z"
        ) from None


def _filters(args: Namespace, connection: Connection) -> list[tuple[str, str]]:
    query = [(name, value) for name in _FILTERS if (value := getattr(args, name))]
    for name in ("since", "until"):
        moment = getattr(args, name)
        if isinstance(moment, timedelta):
            moment = connection.clock.now() - moment
        if moment is not None:
            query.append((name, moment.astimezone(UTC).isoformat()))
    return [*query, ("refused", "true")] if args.refused else query


def _pages(
    connection: Connection, query: Query, cursor: int | None = None
) -> Iterator[answers.Answer]:
    """Yield all pages."""
    while True:
        behind = [] if cursor is None else [("cursor", str(cursor))]
        page = connection.get("/v1/audit", [*query, *behind], timeout_s=TIMEOUT_S)
        yield page
        if page.get("next") is None:
            return
        cursor = answers.number(page, "next", 0)


def _entries(connection: Connection, query: Query) -> Iterator[answers.Answer]:
    told = False
    for page in _pages(connection, query):
        if not told and _reaches_behind(page, dict(query).get("since")):
            told = True
            warn(f"checkpoint {_checkpoint_line(page)}: see `strongroom audit archives` there")
        yield from answers.rows(page, "entries")


_SECOND: Final = len("2026-01-01T00:00:00")


def _reaches_behind(page: answers.Answer, since: str | None) -> bool:
    """Return whether entries that were asked for are in export files only."""
    if not isinstance(page.get("checkpoint"), dict):
        return False
    at = answers.text(answers.nested(page, "checkpoint"), "at")
    return since is None or since[:_SECOND] < at[:_SECOND]  # both are UTC


def _tail(args: Namespace) -> int:
    connection = connect(args)
    query = _filters(args, connection)
    last: list[answers.Answer] = []
    up_to = 0
    limited = [*query, ("order", "newest"), ("limit", str(min(args.lines, PAGE)))]
    for page in _pages(connection, limited):
        up_to = max(up_to, answers.number(page, "up_to", 0))
        last += answers.rows(page, "entries")
        if len(last) >= args.lines:
            break
    for entry in reversed(last[: args.lines]):
        _print_entry(args, entry)
    while args.follow:
        time.sleep(FOLLOW_S)
        for page in _pages(connection, query, up_to):
            for entry in answers.rows(page, "entries"):
                _print_entry(args, entry)
            up_to = max(up_to, answers.number(page, "up_to", 0))
    return ExitCode.DONE


def _query(args: Namespace) -> int:
    connection = connect(args)
    number = 0
    for number, entry in enumerate(_entries(connection, _filters(args, connection)), 1):
        _print_entry(args, entry)
        if number == args.limit:
            break
    if not number:
        warn("no entry matches; `strongroom audit tail` shows how they are written")
    return ExitCode.DONE


def _print_entry(args: Namespace, entry: answers.Answer) -> None:
    if args.format == "json":
        say(json.dumps(entry))
    elif args.quiet:
        say(cell(entry.get("position")))
    else:
        say("  ".join(_columns(with_names(entry))))


def _columns(entry: answers.Answer) -> list[str]:
    caller = cell(entry.get("caller"))
    if caller.startswith("spiffe://"):
        caller = caller.removeprefix("spiffe://").partition("/")[2]
    times = answers.number(entry, "count", 1)
    columns = [
        cell(entry.get("at")),
        "allowed" if entry.get("allowed") is True else "REFUSED",
        caller,
        cell(entry.get("action")),
        cell(entry.get("resource")),
    ]
    if times > 1:
        columns.append(f"x{times}")
    if entry.get("detail"):
        columns.append(f"({entry['detail']})")
    if entry.get("request_id"):
        columns.append(f"[{entry['request_id']}]")
    return columns


def _verify(args: Namespace) -> int:
    file = None if args.checkpoint is None else _load(args.checkpoint)
    if args.offline:
        return _show_checkpoint(args, file)
    if file is None:
        verdict = connect(args).get(_VERIFICATION, timeout_s=TIMEOUT_S)
    else:
        verdict = _compare_checkpoint(args, file)
    whole = verdict.get("whole") is True
    if args.format == "json":
        print_json(verdict)
    elif args.quiet:
        say("whole" if whole else "broken")
    else:
        chains = answers.rows(verdict, "chains")
        say(f"chains       {len(chains)} with {cell(verdict.get('links'))} links")
        say(f"records      {cell(verdict.get('records'))} compared with them")
        say(f"checkpoint   {_checkpoint_line(verdict)}")
        if file is not None:
            say(f"compared     {_compared(verdict)}")
        say(f"verdict      {'whole' if whole else 'NOT WHOLE'}, at revision {_revision(verdict)}")
        for wrong in answers.rows(verdict, "wrong"):
            say(f"wrong        {cell(wrong.get('kind'))}: {cell(wrong.get('what'))}")
    if whole:
        return ExitCode.DONE
    return complain("the store does not match its audit log; see docs/how-to/audit.md#integrity")


def _revision(verdict: answers.Answer) -> str:
    return cell(verdict.get("revision"))


def _checkpoint_line(verdict: answers.Answer) -> str:
    if not isinstance(verdict.get("checkpoint"), dict):
        return "none, nothing was exported yet"
    checkpoint = answers.nested(verdict, "checkpoint")
    return (
        f"{cell(checkpoint.get('number'))} of {cell(checkpoint.get('at'))}; older entries are in "
        f"{cell(checkpoint.get('export'))} on manager {cell(checkpoint.get('exported_by'))}"
    )


def _export(args: Namespace) -> int:
    if args.archive is None:
        connection = connect(args)
        entries = _entries(connection, _filters(args, connection))
    else:
        if any(getattr(args, name) for name in (*_FILTERS, "since", "until", "refused")):
            raise InvalidRequest("--archive exports a whole file; run it again without filters")
        path = f"/admin/audit/archives/{quote(args.archive, safe='')}"
        from strongroom.cluster.client import admin_socket

        entries = admin_socket.lines(args.archives_at, path)
    number = 0
    with new_file(args.file) as file:
        for entry in entries:
            file.write(json.dumps(entry) + "\n")
            number += 1
    if args.file != "-":
        warn(f"{number} entries written to {args.file}")
    if args.file != "-" and args.archive is None:
        # After the last page, so that the checkpoint covers all entries in the file.
        _write_checkpoint(connection, f"{args.file}{SUFFIX}")
    return ExitCode.DONE


def _archives(args: Namespace) -> int:
    from strongroom.cluster.client import admin_socket

    answer = admin_socket.call(args.admin_socket, "GET", "/admin/audit/archives")
    rows = answers.rows(answer, "archives")
    print_rows(args, rows, _ARCHIVES)
    if not rows:
        warn("this manager has exported nothing yet")
    if answer.get("whole") is not True:
        return complain("an export file is damaged or missing; see docs/how-to/audit.md#integrity")
    return ExitCode.DONE


# Signed checkpoints. This machine verifies the signature, and trusts only the context's
# authorities for it; see `_compare_checkpoint` for the exception.

TIMEOUT_S: Final = 300.0
"""The manager verifies every link since the last checkpoint, at most 100,000."""
SUFFIX: Final = ".checkpoint"
_MOST_BYTES: Final = 256 * 1024


def _add_checkpoint(verbs: Verbs) -> None:
    """Add `audit checkpoint`."""
    verb = verbs.add_parser(
        "checkpoint",
        help="write a signed checkpoint of every audit chain",
        description="The manager verifies every chain first. Keep the file outside the cluster. "
        "Later, `strongroom audit verify --checkpoint FILE` compares the cluster with it.",
    )
    verb.add_argument(
        "--output",
        metavar="FILE",
        default="-",
        help="write to this new file (default: standard output)",
    )
    add_connection(verb)
    verb.set_defaults(run=_checkpoint)


def _add_checkpoint_flags(verify: Parser) -> None:
    """Add the flags of `audit verify` for checkpoint files."""
    verify.add_argument(
        "--checkpoint",
        metavar="FILE",
        help="also compare with this file from `audit checkpoint` or `audit export`",
    )
    verify.add_argument(
        "--offline",
        action="store_true",
        help="only check the signature of the --checkpoint file, without contacting a manager",
    )


def _compare_checkpoint(args: Namespace, file: bytes) -> answers.Answer:
    """Return the manager's verdict on a checkpoint. Raises the errors of `verify_statement`.

    A context lacks the authorities from before `backup restore --new-authorities`, so only the
    manager can check a signature of that time.
    """
    connection = connect(args)
    try:
        _prove(connection.context, file)
    except PermissionDenied:
        verdict = connection.verify_file(_VERIFICATION, file, timeout_s=TIMEOUT_S)
        if answers.nested(verdict, "compared").get("former_authority") is not True:
            raise
        return verdict
    return connection.verify_file(_VERIFICATION, file, timeout_s=TIMEOUT_S)


def _show_checkpoint(args: Namespace, file: bytes | None) -> int:
    """Print the content of a verified checkpoint, for `--offline`."""
    if file is None:
        raise InvalidRequest("--offline checks a signed checkpoint; name one with --checkpoint")
    _prove(ContextFiles(read_settings()).chosen(args.context), file)
    payload = answers.parse(b64decode(answers.text(answers.parse(file), "payload")))
    if args.format == "json":
        print_json(payload)
    elif args.quiet:
        say(cell(payload.get("revision")))
    else:
        say(f"signed by    manager {cell(payload.get('manager_id'))}")
        say(f"cluster      {cell(payload.get('cluster_id'))}")
        say(f"revision     {cell(payload.get('revision'))}")
        for head in answers.rows(payload, "chains"):
            say(f"chain        {cell(head.get('chain'))} up to link {cell(head.get('last_link'))}")
    return ExitCode.DONE


def _compared(verdict: answers.Answer) -> str:
    """Return a line on the checkpoint that a verdict was compared with."""
    found = answers.nested(verdict, "compared")
    words = (
        f"with {cell(found.get('chains'))} chains, signed by manager "
        f"{cell(found.get('manager_id'))} at {cell(found.get('at'))}"
    )
    if found.get("former_authority") is True:
        words += " under a replaced authority"
    forgotten = found.get("forgotten")
    count = len(forgotten) if isinstance(forgotten, list) else 0
    return f"{words}; {count} of them ended and were deleted since" if count else words


def _write_checkpoint(connection: Connection, name: str) -> None:
    """Write a new signed checkpoint to a new file; - is standard output."""
    answer = connection.get("/v1/audit/checkpoint", timeout_s=TIMEOUT_S)
    content = json.dumps(answer) + "\n"
    _prove(connection.context, content.encode())
    with new_file(name) as file:
        file.write(content)
    if name != "-":
        warn(f"signed checkpoint written to {name}")


@contextmanager
def new_file(name: str) -> Iterator[TextIO]:
    """Open a new file of mode 0600: durable at the end of the block, deleted after an error."""
    if name == "-":
        yield sys.stdout
        return
    path = Path(name)
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except FileExistsError:
        raise AlreadyExists(f"{name} exists already; name a new file") from None
    try:
        with os.fdopen(descriptor, "w", encoding="ascii") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
    except BaseException:
        path.unlink()
        raise


def _checkpoint(args: Namespace) -> int:
    _write_checkpoint(connect(args), args.output)
    return ExitCode.DONE


def _load(name: str) -> bytes:
    try:
        with Path(name).open("rb") as file:
            # An editor may have added a byte-order mark.
            return decoded(file.read(_MOST_BYTES + 1)).encode()
    except FileNotFoundError:
        raise NotFound(f"there is no file {name}") from None


def _prove(context: Context, file: bytes) -> None:
    # `cryptography` loads slowly, and most audit commands do not need it.
    from strongroom.cluster.pki.audit_statement import verify_statement

    verify_statement(file, [b64decode(der) for der in context.control], context.trust_domain)
