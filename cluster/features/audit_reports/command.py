"""`strongroom audit`: shows, verifies and exports the audit log, and writes checkpoints.

The managers do the filtering, ordering and verifying. Old entries are moved from the store to
export files on one manager's disk. The command reads those files through that manager's admin
socket.
"""

import argparse
import json
import os
import sys
import time
from argparse import Namespace
from base64 import b64decode
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, TextIO

from strongroom.cluster.cli.shared import arguments
from strongroom.cluster.client.audit_entries import (
    describe_changes,
    describe_name_reuse,
    with_exact_detail,
)
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.context_files import Context, ContextFiles, read_settings
from strongroom.cluster.client.defaults import DEFAULT_ADMIN_SOCKET
from strongroom.cluster.client.layouts import Columns, print_rows
from strongroom.cluster.client.manager_names import ManagerNames
from strongroom.cluster.client.output import (
    ExitCode,
    cell,
    complain,
    is_for_people,
    note,
    print_json,
    say,
    show_progress,
    waiting_for,
    warn,
)
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import audit as api
from strongroom.cluster.protocol.credential_texts import to_search_term
from strongroom.cluster.protocol.parsing import duration_s, looks_like_date, moment
from strongroom.cluster.protocol.plurals import counted
from strongroom.cluster.protocol.text import decode_text

if TYPE_CHECKING:
    from strongroom.cluster.pki.audit_statement import AuditStatement
    from strongroom.cluster.protocol.api.managers import Manager

FOLLOW_S: Final = 1.0
ARCHIVES_TIMEOUT_S: Final = 3_600.0
"""The timeout for verifying all audit export files. Each file takes a few seconds."""

_ARCHIVES: Columns[api.Archive] = (
    ("FILE", lambda archive: archive.get("name")),
    ("VERDICT", lambda archive: archive.get("verdict")),
    ("NUMBER", lambda archive: archive.get("number")),
    ("UP TO", lambda archive: archive.get("up_to")),
    ("LINKS", lambda archive: archive.get("links")),
    ("FOLLOWS", lambda archive: archive.get("follows")),
    ("WHY", lambda archive: archive.get("why")),
)
_VERIFYING: Final = "the manager to verify the audit log"
_ALL: Final = "on a terminal, do not fold the routine entries of the managers"
_LONGEST_AGO_S: Final = 1000 * 365 * 86_400
"""Before any log began, but still within the range of a `datetime`."""
_FILTERS: Final = ("caller", "action", "resource", "request_id", "since", "until", "refused")


def add_commands(parser: arguments.Parser) -> None:
    """Add the verbs of `strongroom audit`."""
    verbs = arguments.Verbs(parser)

    tail = verbs.add_parser(
        "tail", help="show the newest audit entries, and optionally follow new ones"
    )
    tail.add_argument(
        "-n",
        "--lines",
        type=arguments.positive,
        default=20,
        metavar="N",
        help="number of entries to show (default: 20)",
    )
    tail.add_switch("-f", "--follow", help="keep running and print new entries")
    tail.add_switch("--all", help=_ALL)
    _add_filters(tail)
    arguments.set_api_handler(tail, _tail, admin_socket=True)

    query = verbs.add_parser(
        "query",
        help="search the audit log; shows the oldest match first",
        description="Searches the entries in the store. To read entries that were already "
        "archived, use `audit export --archive`. The search itself is recorded in the "
        "audit log.",
    )
    query.add_argument(
        "--limit",
        type=arguments.positive,
        metavar="N",
        help="show only the first N entries (default: all)",
    )
    query.add_switch("--all", help=_ALL)
    _add_filters(query)
    arguments.set_api_handler(query, _query, admin_socket=True)

    verify = verbs.add_parser(
        "verify",
        help="recompute every audit chain and compare the store with it",
        description="Exits with 0 if the audit chains and the store match, and with 1 if they do "
        "not; see docs/how-to/audit.md#integrity. With --checkpoint, also compares "
        "the chains with a signed checkpoint.",
    )
    _add_checkpoint_flags(verify)
    arguments.set_api_handler(verify, _verify, admin_socket=True)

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
    arguments.set_api_handler(export, _export)

    archives = verbs.add_parser(
        "archives",
        help="verify and list the export files of this machine's manager",
        description="Verifies every hash link in each file, and checks that the file continues "
        "the previous one and matches the checkpoint in the store. Exits with 1 if a "
        "file is damaged or missing.",
    )
    arguments.add_admin_socket(archives)
    arguments.add_format(archives)
    archives.add_switch("-q", "--quiet", help="print names only")
    archives.set_defaults(run=_archives)


def _add_filters(verb: arguments.Parser) -> None:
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
        verb.add_argument(flag, type=_parse_time, metavar="TIME", help=help_text)
    verb.add_argument(
        "--caller",
        type=arguments.not_empty,
        metavar="WHO",
        help="only requests by this identity, given in full or by its last parts, such as "
        "operator/alice, or from this IP address; node/NAME also matches deliveries to that "
        "node, and its renewals",
    )
    verb.add_argument(
        "--action",
        type=arguments.not_empty,
        metavar="ACTION",
        help="only this action, such as secret.rotate, or those with a word such as `secret` or "
        "`rotate`; with --resource secret/NAME, `secret` also matches its hooks and rotations",
    )
    verb.add_argument(
        "--resource",
        type=arguments.not_empty,
        metavar="WHAT",
        help="only the history of this object, such as secret/db, node/n1 or join-token/ID; "
        "`secret` matches all secrets, and `db` all objects of that name; a whole token is "
        "replaced by its id",
    )
    verb.add_argument(
        "--request-id",
        type=arguments.not_empty,
        metavar="ID",
        help="only the request with this id, of which the beginning is enough",
    )
    verb.add_switch("--refused", help="only refused requests")


def _has_filter(args: Namespace) -> bool:
    return any(getattr(args, name) for name in _FILTERS)


def _parse_time(text: str) -> timedelta | datetime:
    """Parse a time flag: a `timedelta` for "this long ago", or a `datetime`."""
    if not looks_like_date(text):
        with suppress(errors.InvalidRequest):
            return timedelta(seconds=min(duration_s(text), _LONGEST_AGO_S))
    try:
        return moment(text).astimezone(UTC)
    except errors.InvalidRequest, OverflowError:
        raise argparse.ArgumentTypeError(
            "takes a time such as 30s, 1h30m, 7d, 2026-01-31, 2026-01-31T12:00 (local time) or "
            "2026-01-31T12:00Z"
        ) from None


def _resolve_times(args: Namespace, connection: Connection) -> tuple[str, str]:
    """Return `--since` and `--until` as ISO 8601 in UTC; empty if they were not given."""

    def resolve(time: timedelta | datetime | None) -> str:
        if isinstance(time, timedelta):
            time = connection.clock.now() - time
        return "" if time is None else time.astimezone(UTC).isoformat()

    return resolve(args.since), resolve(args.until)


def _prepare_names(args: Namespace) -> ManagerNames:
    def fetch() -> list[Manager]:
        from strongroom.cluster.protocol.api.managers import list_managers

        return connect(args).send(list_managers())["managers"]

    return ManagerNames(fetch)


def _fetch_pages(
    args: Namespace,
    connection: Connection,
    times: tuple[str, str],
    *,
    cursor: int | None = None,
    order: Literal["oldest", "newest"] = "oldest",
    limit: int = api.MAX_ENTRIES,
) -> Iterator[api.AuditPage]:
    """Fetch the audit entries that match the filter flags in `args`, and yield them by page.

    `times` is the (since, until) pair from `_resolve_times`. `cursor` continues an earlier listing,
    and `limit` is the maximum number of entries per page.
    """
    for name in ("caller", "action", "resource", "request_id"):
        text = getattr(args, name) or ""
        # A blank filter is sent as it is, and refused: it must not turn into "everything".
        setattr(args, name, to_search_term(name, text) or text)
    args.caller = _prepare_names(args).resolve_caller(args.caller)  # once, also for --follow
    while True:
        request = api.read_audit(
            caller=args.caller,
            action=args.action,
            resource=args.resource,
            request_id=args.request_id,
            since=times[0],
            until=times[1],
            refused=args.refused,
            order=order,
            limit=limit,
            cursor=cursor,
        )
        page = connection.send(request, timeout_s=TIMEOUT_S)
        yield page
        if (cursor := page.get("next")) is None:
            return


def _warn_of_reused_name(pages: Iterable[api.AuditPage]) -> Iterator[api.AuditPage]:
    """Yield `pages`, and warn once if they are about two secrets with one name."""
    has_warned = False
    for page in pages:
        if not has_warned and (reused_at := page.get("name_reused_at")):
            has_warned = True
            warn(describe_name_reuse(reused_at))
        yield page


def _fetch_entries(args: Namespace, connection: Connection) -> Iterator[api.AuditLogEntry]:
    times, has_warned = _resolve_times(args, connection), False
    for page in _warn_of_reused_name(_fetch_pages(args, connection, times)):
        checkpoint = page.get("checkpoint")
        # Some of the requested entries may be in export files only. Both times are UTC.
        if not has_warned and checkpoint and times[0][:_SECOND] < checkpoint["at"][:_SECOND]:
            has_warned = True
            warn(
                f"checkpoint {_checkpoint_line(checkpoint)}: see `strongroom audit archives` there "
                "or, if that manager is gone, on another one"
            )
        yield from page["entries"]


_SECOND: Final = len("2026-01-01T00:00:00")


def _tail(args: Namespace) -> None:
    connection, names = connect(args), _prepare_names(args)
    times = _resolve_times(args, connection)
    last: list[api.AuditLogEntry] = []
    up_to = 0
    limit = min(args.lines, api.MAX_ENTRIES)
    pages = _fetch_pages(args, connection, times, order="newest", limit=limit)
    for page in _warn_of_reused_name(pages):
        up_to = max(up_to, page.get("up_to", 0))
        last += page["entries"]
        if len(last) >= args.lines:
            break
    _print_legend(args)
    _print_entries(args, reversed(last[: args.lines]), names)
    while args.follow:
        time.sleep(FOLLOW_S)
        for page in _fetch_pages(args, connection, times, cursor=up_to):
            _print_entries(args, page["entries"], names)
            up_to = max(up_to, page.get("up_to", 0))


def _query(args: Namespace) -> None:
    connection, names = connect(args), _prepare_names(args)
    entries = islice(_fetch_entries(args, connection), args.limit)
    if (first := next(entries, None)) is not None:
        _print_legend(args)
        _print_entries(args, chain([first], entries), names)
    elif mistake := _explain_wrong_filter(args):
        warn(f"no entry matches; {mistake}")
    else:
        advice = "for examples of callers and actions, see `strongroom audit tail`"
        if "." in args.action and not (args.resource or args.caller):
            advice = (
                f"check the action's name: `--action {args.action.partition('.')[0]}` lists more"
            )
        if args.request_id:
            advice = "refusals, reads, backups and joins have no request id; search by --caller"
        if args.refused:
            advice = f"a refusal can take about 15 seconds to appear; {advice}"
        note(f"no entry matches; {advice}")


def _explain_wrong_filter(args: Namespace) -> str:
    """Return the correction for a filter that matches no entry of any log, or ""."""
    if args.resource.startswith("token/"):
        return "the kind of a token is join-token, as in join-token/ID"
    if args.action.removeprefix("node.") in {"evict", "drain"} or args.action == "node.activate":
        return "an eviction has the action node.remove, and a drain or its end node.update"
    return ""


def _print_legend(args: Namespace) -> None:
    if is_for_people(args):
        from strongroom.cluster.features.audit_reports.terminal_lines import print_legend

        print_legend()


def _print_entries(
    args: Namespace, entries: Iterable[api.AuditLogEntry], names: ManagerNames
) -> None:
    if is_for_people(args):
        from strongroom.cluster.features.audit_reports.terminal_lines import print_entries

        print_entries(entries, names, folds=not (args.all or _has_filter(args)))
        return
    for entry in entries:
        if args.format == "json":
            say(json.dumps(entry))
        elif args.quiet:
            say(cell(entry.get("position")))
        else:
            say("  ".join(_columns(with_exact_detail(entry))))


def _columns(entry: api.AuditLogEntry) -> list[str]:
    caller = cell(entry.get("caller"))
    if caller.startswith("spiffe://"):
        caller = caller.removeprefix("spiffe://").partition("/")[2]
    times = entry.get("count", 1)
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
    if entry.get("address"):
        columns.append(f"from {entry['address']}")
    return [*columns, *describe_changes(entry)]


def _verify(args: Namespace) -> int:
    file = None if args.checkpoint is None else _load(args.checkpoint)
    if args.offline:
        return _show_checkpoint(args, file)
    with waiting_for(_VERIFYING):
        if file is None:
            verdict = connect(args).send(api.verify_audit(), timeout_s=TIMEOUT_S)
        else:
            verdict = _compare_checkpoint(args, file)
    whole = verdict.get("whole") is True
    if args.format == "json":
        print_json(verdict)
    elif args.quiet:
        say("whole" if whole else "broken")
    elif is_for_people(args):
        from strongroom.cluster.features.audit_reports.terminal_lines import print_verdict

        compared = "" if file is None else _describe_comparison(verdict)
        print_verdict(verdict, compared, _prepare_names(args))
    else:
        chains = verdict["chains"]
        say(f"chains       {len(chains)} with {counted(verdict['links'], 'link', separator='')}")
        say(f"records      {cell(verdict.get('records'))} compared with them")
        say(f"checkpoint   {_checkpoint_line(verdict.get('checkpoint'))}")
        if file is not None:
            say(f"compared     {_describe_comparison(verdict)}")
        revision = cell(verdict.get("revision"))
        say(f"verdict      {'whole' if whole else 'NOT WHOLE'}, at revision {revision}")
        for wrong in verdict["wrong"]:
            say(f"wrong        {cell(wrong.get('kind'))}: {cell(wrong.get('what'))}")
    if whole:
        return ExitCode.DONE
    if file is not None:
        return complain(
            "the store does not match its audit log; see "
            "docs/how-to/audit.md#a-checkpoint-does-not-verify"
        )
    return complain("the store does not match its audit log; see docs/how-to/audit.md#integrity")


def _checkpoint_line(checkpoint: api.AuditCheckpoint | None) -> str:
    if checkpoint is None:
        return "none, the store still has all entries"
    return (
        f"{cell(checkpoint.get('number'))} of {cell(checkpoint.get('at'))}; older entries are in "
        f"{cell(checkpoint.get('export'))} on manager {cell(checkpoint.get('exported_by'))}"
    )


def _export(args: Namespace) -> None:
    if args.archive is None:
        connection = connect(args)
        entries: Iterator[object] = _fetch_entries(args, connection)
    else:
        if _has_filter(args):
            raise errors.InvalidRequest(
                "--archive exports a whole file; run it again without filters, and search its "
                "lines with grep or jq"
            )
        from strongroom.cluster.client import admin_socket

        entries = admin_socket.lines(args.archives_at, api.read_archive(args.archive))
    number = 0
    with new_file(args.file) as file:
        for entry in entries:
            file.write(json.dumps(entry) + "\n")
            number += 1
            if args.file != "-" and number % api.MAX_ENTRIES == 0:
                show_progress(f"{number} entries written")
    if args.file != "-":
        note(f"{counted(number, 'entry')} written to {args.file}")
    if args.file != "-" and args.archive is None:
        # After the last page, so that the checkpoint covers all entries in the file.
        _write_checkpoint(connection, f"{args.file}{SUFFIX}")


def _archives(args: Namespace) -> int:
    from strongroom.cluster.client import admin_socket

    with waiting_for("the manager to verify every export file"):
        response = admin_socket.send(args.admin_socket, api.verify_archives(), ARCHIVES_TIMEOUT_S)
    rows = response["archives"]
    print_rows(args, rows, _ARCHIVES, exact=True)
    if not rows:
        note("this manager has no export files")
    if response.get("whole") is not True:
        return complain("an export file is damaged or missing; see docs/how-to/audit.md#integrity")
    return ExitCode.DONE


# Signed checkpoints. This machine verifies the signature, and trusts only the context's
# authorities for it; see `_compare_checkpoint` for the exception.

TIMEOUT_S: Final = 300.0
"""The timeout for audit requests, which may verify up to 100,000 audit records."""
SUFFIX: Final = ".checkpoint"
_MOST_BYTES: Final = 256 * 1024


def _add_checkpoint(verbs: arguments.Verbs) -> None:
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
    arguments.set_api_handler(verb, _checkpoint)


def _add_checkpoint_flags(verify: arguments.Parser) -> None:
    """Add the flags of `audit verify` for checkpoint files."""
    verify.add_argument(
        "--checkpoint",
        metavar="FILE",
        help="also compare with this file from `audit checkpoint` or `audit export`",
    )
    verify.add_switch(
        "--offline",
        help="only check the signature of the --checkpoint file, without contacting a manager",
    )


def _compare_checkpoint(args: Namespace, file: bytes) -> api.AuditVerdict:
    """Ask a manager to compare the audit log with a signed checkpoint.

    `file` is the checkpoint file's content. Its signature is verified locally first, which can
    raise the errors of `verify_statement`.

    A restore may have replaced the CA since the checkpoint was signed. Only the manager still has
    the old CA. So the signature is also accepted if the manager verifies it with that CA.
    """
    connection, request = connect(args), api.verify_against_checkpoint(body=file)
    try:
        _verify_signature(connection.context, file)
    except errors.PermissionDenied:
        verdict = connection.verify_file(request, timeout_s=TIMEOUT_S)
        if verdict["compared"].get("former_authority") is not True:
            raise
        return verdict
    return connection.verify_file(request, timeout_s=TIMEOUT_S)


def _show_checkpoint(args: Namespace, file: bytes | None) -> int:
    """Print the content of a verified checkpoint, for `--offline`."""
    if file is None:
        raise errors.InvalidRequest(
            "--offline checks a signed checkpoint; name one with --checkpoint"
        )
    statement = _verify_signature(ContextFiles(read_settings()).chosen(args.context), file)
    if args.format == "json":
        import msgspec

        print_json(msgspec.to_builtins(statement))
    elif args.quiet:
        say(cell(statement.revision))
    else:
        say(f"signed by    manager {cell(statement.manager_id)}")
        say(f"cluster      {cell(statement.cluster_id)}")
        say(f"revision     {statement.revision}")
        for head in statement.chains:
            say(f"chain        {cell(head.chain)} up to link {head.last_link}")
    return ExitCode.DONE


def _describe_comparison(verdict: api.AuditVerdict) -> str:
    """Return one line that describes the signed checkpoint used in a verification."""
    found = verdict["compared"]
    words = (
        f"with {counted(found['chains'], 'chain')}, signed by manager "
        f"{cell(found.get('manager_id'))} at {cell(found.get('at'))}"
    )
    if found.get("former_authority") is True:
        words += " under a replaced authority"
    count = len(found.get("forgotten", ()))
    return f"{words}; {count} of them ended and were deleted since" if count else words


def _write_checkpoint(connection: Connection, name: str) -> None:
    """Fetch a signed checkpoint, and write it to a new file called `name`.

    The name `-` means standard output.
    """
    with waiting_for(_VERIFYING):
        response = connection.send(api.sign_checkpoint(), timeout_s=TIMEOUT_S)
    content = json.dumps(response) + "\n"
    _verify_signature(connection.context, content.encode())
    with new_file(name) as file:
        file.write(content)
    if name != "-":
        note(f"signed checkpoint written to {name}")


@contextmanager
def new_file(name: str) -> Iterator[TextIO]:
    """Create a file with mode 0600, and yield it for writing. `-` means standard output.

    The file is synced to disk when the `with` block ends, or deleted if the block raises.
    """
    if name == "-":
        yield sys.stdout
        return
    path = Path(name)
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except FileExistsError:
        raise errors.AlreadyExists(f"{name} exists already; name a new file") from None
    try:
        with os.fdopen(descriptor, "w", encoding="ascii") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
    except BaseException:
        path.unlink()
        raise


def _checkpoint(args: Namespace) -> None:
    _write_checkpoint(connect(args), args.output)


def _load(name: str) -> bytes:
    try:
        with Path(name).open("rb") as file:
            # An editor may have added a byte-order mark.
            return decode_text(file.read(_MOST_BYTES + 1), name).encode()
    except FileNotFoundError:
        raise errors.NotFound(f"there is no file {name}") from None


def _verify_signature(context: Context, file: bytes) -> AuditStatement:
    # `cryptography` loads slowly, and most audit commands do not need it.
    from strongroom.cluster.pki.audit_statement import verify_statement

    return verify_statement(file, [b64decode(der) for der in context.control], context.trust_domain)
