"""`secret inspect` on a terminal: answers the usual questions about a secret on one screen.

The answers come from the requests of the detailed views, which every manager serves. If one of
those fails, its answer is left out, and the rest is still shown. A pipe gets the secret's own
fields, from one request.
"""

from argparse import Namespace
from collections.abc import Iterator, Sequence
from typing import Final

from strongroom.cluster.cli.shared.bulk import for_each, list_users, with_others
from strongroom.cluster.client import readable
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.terminal import Span, Tone, tone_of, write_line, write_wrapped
from strongroom.cluster.client.terminal_fields import print_fields
from strongroom.cluster.client.terminal_table import describe
from strongroom.cluster.protocol.api import secrets
from strongroom.cluster.protocol.api.access import list_secret_access
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.api.rollouts import list_rollouts
from strongroom.cluster.protocol.api.rotations import Schedule, inspect_rotation
from strongroom.cluster.protocol.api.usage import Usage, is_in_use
from strongroom.cluster.protocol.errors import IntegrityError, NotFound, PermissionDenied
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.protocol.parsing import format_duration
from strongroom.cluster.protocol.plurals import counted
from strongroom.cluster.protocol.printable import quote_as_text
from strongroom.cluster.protocol.rotation_steps import describe_step

_NAMED: Final = 6
_NEWEST_VERSIONS: Final = 3
_UNFINISHED_OR_FAILED: Final = {"running", "paused", "rolling_back", "failed"}
_IN_SENTENCES: Final = {
    *("name", "versions", "keep", "must_rotate", "schedule", "generated_as", "rotation"),
    *Usage.__annotations__,
}

type _Line = str | Span


def show_each(args: Namespace) -> int:
    """Print the overview of each secret in `args.names`, and return the exit code."""
    connection = connect(args)
    shown: list[str] = []

    def show_one(name: str) -> None:
        secret = connection.send(secrets.inspect_secret(name))
        if shown:
            write_line()
        _show(connection, secret)
        shown.append(secret["name"])

    with connection.staying_open():
        code = for_each(connection, args.names, show_one)
    if shown:
        name = "NAME" if shown[1:] else shown[0]
        write_line()
        views = (f"`strongroom secret {view} {name}`" for view in ("versions", "rotation"))
        write_wrapped(Span(f"More: {', '.join(views)},", Tone.FAINT))
        views = (f"`strongroom secret {view} {name}`" for view in ("where", "access"))
        write_wrapped(Span(", ".join(views), Tone.FAINT), first=" " * len("More: "))
    return code


def _show(connection: Connection, secret: secrets.Secret) -> None:
    listed = _fetch_optional(connection, secrets.list_versions(secret["name"]))
    uses = listed["versions"] if listed else []
    primary = next((stored for stored in secret["versions"] if stored["state"] == "primary"), None)
    version = "no primary version"
    if primary:
        version = f"version {primary['number']} (created {_format(primary['created_at'])})"
    users = join_first(list_users(secret), _NAMED) or "no service"
    write_wrapped(Span(f"{secret['name']}:", Tone.STRONG), f"{version}, used by {users}")
    for line in (
        *([Span(f"It {secret['must_rotate']}.", Tone.BAD)] if secret.get("must_rotate") else []),
        *_describe_delivery(secret, uses),
        *_describe_rollout(connection, secret),
        *_describe_rotation(secret),
        *_describe_backlog(connection, secret, uses),
        _describe_retained(secret),
        _describe_access(connection, secret),
    ):
        write_wrapped(line)
    write_line()
    rest = {key: value for key, value in secret.items() if key not in _IN_SENTENCES}
    newest = reversed(secret["versions"][-_NEWEST_VERSIONS:])
    heading = "newest_versions" if len(secret["versions"]) > _NEWEST_VERSIONS else "versions"
    print_fields({**rest, heading: [_tabulate(stored) for stored in newest]})


def _fetch_optional[R](connection: Connection, request: ApiRequest[R]) -> R | None:
    try:
        return connection.send(request)
    except IntegrityError, NotFound, PermissionDenied:
        return None


def _describe_delivery(
    secret: secrets.Secret, uses: Sequence[secrets.VersionUse]
) -> Iterator[_Line]:
    """Yield which nodes report the primary version, and which have others or are pinned to one."""
    for use in reversed(uses):
        number, nodes = use["number"], use["nodes"]
        pins = with_others(use["pinned_by"], use.get("pinned_by_others"))
        pinned = f", pinned by {join_first(pins, _NAMED)}" if pins else ""
        where = f"{counted(len(nodes), 'node')} ({join_first(nodes, _NAMED)})"
        if use["state"] != "primary":
            if nodes or pins:
                place = f"still on {where}" if nodes else "on no node"
                yield Span(f"Version {number} is {place}{pinned}.", Tone.WARN)
        elif nodes:
            yield f"Version {number} is on {where}{pinned}."
        elif is_in_use(secret):
            yield Span(f"No node reports version {number}.", Tone.WARN)


def _describe_rollout(connection: Connection, secret: secrets.Secret) -> Iterator[_Line]:
    """Yield the state of the secret's newest rollout, unless that has ended well."""
    listed = _fetch_optional(connection, list_rollouts()) if is_in_use(secret) else None
    own = (
        rollout
        for rollout in (listed["rollouts"] if listed else ())
        if (rollout["what"], rollout["name"]) == ("rotate", secret["name"])
        and rollout["started_at"] >= secret["created_at"]  # else, of a removed namesake
    )
    if (newest := next(own, None)) and (state := newest["state"]) in _UNFINISHED_OR_FAILED:
        yield Span(
            f"The rollout of version {newest['version']} "
            f"{'has' if state == 'failed' else 'is'} {state.replace('_', ' ')}; see "
            f"`strongroom rollout inspect {newest['id']}`",
            tone_of(state),
        )


def _describe_rotation(secret: secrets.Secret) -> Iterator[_Line]:
    if schedule := secret.get("schedule"):
        yield _describe_schedule(schedule)
    elif made := secret.get("generated_as"):
        yield f"Rotates on request ({_describe_generation(made)}); it has no schedule."
    else:
        yield "Rotates when you give it a new value; it has no schedule."
    if rotation := secret.get("rotation"):
        if rotation.get("failing"):
            error = quote_as_text(rotation.get("error", ""))
            yield Span(f"Its last rotation fails: {error}", Tone.BAD)
        elif not rotation["done"]:
            yield Span(f"A rotation is {describe_step(rotation['step'])}.", Tone.WARN)


def _describe_generation(made: secrets.Generation) -> str:
    return made["generator"] + (f", length {made['length']}" if made["length"] else "")


def _describe_schedule(schedule: Schedule) -> str:
    every_s, hook = schedule["every_s"], schedule["hook"]
    when = f"every {format_duration(every_s)}" if every_s else "on request"
    text = f"Rotates {when} ({_describe_generation(schedule)})"
    text += f" by the hook {hook}" if hook else ""
    if schedule["next_at"]:
        return f"{text}, next {_format(schedule['next_at'])}."
    return f"{text}, but the schedule is suspended." if every_s else f"{text}."


def _describe_backlog(
    connection: Connection, secret: secrets.Secret, uses: Sequence[secrets.VersionUse]
) -> Iterator[_Line]:
    """Yield what the managers still have to do: a queued rotation, and revocations."""
    has_rotated = secret.get("schedule") or secret.get("rotation")
    if not has_rotated and not any(use.get("revocation") == "owed" for use in uses):
        return
    status = _fetch_optional(connection, inspect_rotation(secret["name"]))
    if status is None:
        return
    if status.get("queued"):
        yield Span("A requested rotation is queued.", Tone.WARN)
    pending = status.get("revocations", [])
    for revocation in pending[:_NEWEST_VERSIONS]:
        reason = readable.format_times_and_names(revocation["reason"])
        yield Span(f"Version {revocation['version']} must still be revoked: {reason}", Tone.WARN)
    if more := pending[_NEWEST_VERSIONS:]:
        yield Span(f"{counted(len(more), 'more version')} must still be revoked.", Tone.WARN)


def _describe_retained(secret: secrets.Secret) -> str:
    older = (stored for stored in reversed(secret["versions"]) if stored["state"] != "primary")
    numbers = [str(stored["number"]) for stored in older if stored["value"] == "kept"]
    limit = f"it keeps up to {counted(secret['keep'], 'retired version')}"
    return f"Older values stored: {join_first(numbers, _NAMED) or 'none'} ({limit})."


def _describe_access(connection: Connection, secret: secrets.Secret) -> str:
    # Others may be refused, and the audit log would record an attempt that they did not make.
    may_ask = connection.context.role in {"admin", "auditor"}
    report = _fetch_optional(connection, list_secret_access(secret["name"])) if may_ask else None
    if report is None:
        return "May be used by admins, and by deployers and teams whose rights cover its labels."
    names = (
        f"group {way['name']}" if way["kind"] == "group" else way["name"]
        for way in report["access"]
    )
    return f"May be used by {join_first([*dict.fromkeys(names)], _NAMED) or 'no operator'}."


def _tabulate(version: secrets.Version) -> dict[str, object]:
    omitted = {"number", "value", "imported", "retire_at"}
    return {
        "version": version["number"],
        **{key: value for key, value in version.items() if key not in omitted},
        "retires": version.get("retire_at"),
        "destroyed": version.get("value") == "destroyed",
    }


def _format(value: object) -> str:
    return ", ".join(describe("", value))
