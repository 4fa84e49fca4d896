"""Starts a rotation to a generated value, waits for it, and reports what was observed.

Holds `strongroom secret rotate --generate`, `--give-up` and `secret rotation`. A rotation is
durable before the wait starts, so after a timeout it continues. A command reports only on the
rotation that carries out its own request, never on the one that it is queued behind.
"""

import time
from argparse import Namespace
from collections.abc import Iterator
from typing import Final

from strongroom.cluster.client.connection import PAUSE_S, Connection, connect, path_of
from strongroom.cluster.client.output import (
    ExitCode,
    cell,
    clear_progress,
    complain,
    print_json,
    print_object,
    print_result,
    say,
    show_progress,
    warn,
)
from strongroom.cluster.protocol.answers import Answer, nested, number, rows, text, texts
from strongroom.cluster.protocol.errors import ClusterError, Unavailable

POLL_S: Final = 10.0
POLL_MARGIN_S: Final = 10.0
_QUEUED: Final = "queued"
_UNDER_WAY: Final = frozenset({"due", "failing", "waiting"})
"""The states of revocations that end without an operator and without an overlap."""


def start(
    args: Namespace, connection: Connection, request: Answer, created: Answer | None = None
) -> ExitCode:
    """Start a rotation and wait until its new version is in place.

    `created`: the response to the creation by the same command, for its JSON output.
    """
    started = connection.write("POST", path_of("secrets", args.name, "rotation"), request)
    answer = {**(created or {}), **started}
    is_queued = started.get("queued") is True
    if is_queued:
        warn(f"the rotation of {args.name} is queued {_describe_queue(args, started)}")
    if args.detach:
        state = "is queued" if is_queued else "has started"
        print_result(args, answer, f"the rotation of {args.name} {state}; {_see(args)}", "name")
        return ExitCode.DONE
    try:
        progress = _wait(args, connection, started)
    except KeyboardInterrupt:
        why = f"interrupted; the rotation continues, {_see(args)}"
        return complain(why, ExitCode.INTERRUPTED)
    clear_progress()
    rotation = _own_rotation(progress, started)
    if rotation is not None and _waits_for_rollout(args, connection, rotation):
        return _follow_rollout(args, connection, answer, rotation)
    if args.format == "json":
        print_json({**answer, **_revocation_fields(progress), "rotation": rotation})
    if rotation is None:
        return _complain_of_absence(args, progress, started)
    return _report(args, connection, started, progress, rotation)


def give_up(args: Namespace) -> ExitCode:
    """Cancel the rotation that is in progress."""
    answer = connect(args).write("DELETE", path_of("secrets", args.name, "rotation"))
    state = "is cancelled" if answer.get("step") == "failed" else "is being taken back"
    print_result(args, answer, f"the rotation of {args.name} {state}; {_see(args)}", "name")
    if answer.get("step") == "failed":
        warn_of_owed(args, answer)
    return ExitCode.DONE


def show(args: Namespace) -> int:
    """Show the schedule, the newest rotation and the revocations."""
    print_object(args, connect(args).get(path_of("secrets", args.name, "rotation")))
    return ExitCode.DONE


def warn_of_owed(args: Namespace, answer: Answer) -> None:
    """Warn if a change leaves revocations that a reader might think it had ended."""
    if owed := answer.get("revocations_owed"):
        warn(f"version {cell(owed)} must still be revoked; {_see(args)}")
    if hooks := answer.get("former_hooks"):
        warn(
            f"rotations no longer call hook {cell(hooks)}: its third party gets no new value, and "
            "accepts the present one until it is revoked"
        )


def _see(args: Namespace) -> str:
    return f"see `strongroom secret rotation {args.name}`"


def _describe_queue(args: Namespace, started: Answer) -> str:
    step = started.get("step")
    behind = "the overlap of the last one" if step == "retire" else f"one in step {step}"
    return (
        f"behind {behind}; to rotate now and end every overlap, run `strongroom secret rotate "
        f"{args.name} --generate --overlap 0s`"
    )


def _wait(args: Namespace, connection: Connection, started: Answer) -> Answer:
    """Return the last state seen of the rotation and the revocations; empty if none was."""
    clock = connection.clock
    end_s = clock.monotonic_s() + args.timeout
    requested = started.get("requested_operation")
    query = [("operation", requested)] if isinstance(requested, str) else []
    progress: Answer = {}
    while True:
        wait_s = min(max(end_s - clock.monotonic_s(), 0.0), POLL_S)
        try:
            progress = connection.get(
                path_of("secrets", args.name, "rotation"),
                [("wait", f"{wait_s:.3f}"), *query],
                timeout_s=wait_s + POLL_MARGIN_S,
            )
        except Unavailable:
            pass
        else:
            if _is_over(progress, started):
                return progress
        if clock.monotonic_s() >= end_s:
            return progress
        own = _own_rotation(progress, started) or {"step": _QUEUED}
        show_progress(f"{args.name}: {own.get('step')} {own.get('error') or ''}")
        time.sleep(PAUSE_S)


def _own_rotation(progress: Answer, started: Answer) -> Answer | None:
    """Return the rotation in `progress` if it carries out the request and has started."""
    if progress.get("rotation") is None:
        return None
    rotation = nested(progress, "rotation")
    is_named = rotation.get("operation") == started.get("operation")
    # A queued request is answered with the id of the rotation before it.
    is_own = is_named is not (started.get("queued") is True)
    return rotation if is_own and rotation.get("step") != _QUEUED else None


def _is_queued(progress: Answer, started: Answer) -> bool:
    if progress.get("rotation") is None:
        return False
    is_behind = started.get("queued") is True and _own_rotation(progress, started) is None
    return is_behind or nested(progress, "rotation").get("step") == _QUEUED


def _is_over(progress: Answer, started: Answer) -> bool:
    """Return whether there is nothing left that the command waits for."""
    rotation = _own_rotation(progress, started)
    if rotation is None:
        return not _is_queued(progress, started)
    if rotation.get("settled") is not True:
        return False
    if rotation.get("step") == "failed":
        return True
    awaited = _UNDER_WAY if started.get("urgent") else {"due"}
    return not any(one.get("state") in awaited for one in _owed(progress, rotation))


def _owed(progress: Answer, rotation: Answer) -> list[Answer]:
    """Return the revocations of versions before the rotation's."""
    owed = rows(progress, "revocations") if "revocations" in progress else []
    return [one for one in owed if number(one, "version") < number(rotation, "version")]


def _revocation_fields(progress: Answer) -> Answer:
    keys = ("revocations", "revoked", "other_passwords")
    return {key: progress[key] for key in keys if key in progress}


def _waits_for_rollout(args: Namespace, connection: Connection, rotation: Answer) -> bool:
    """Return whether the rotation's rollout goes out in groups or has stopped: the rollout tells
    why, and what to do."""
    is_over = rotation.get("settled") is True and rotation.get("step") != "failed"
    if is_over or not isinstance(rotation.get("rollout"), str):
        return False
    try:
        found = connection.get(path_of("rollouts", text(rotation, "rollout")))
    except ClusterError:
        return False
    if found.get("policy") is None or found.get("state") in {"finished", "superseded"}:
        return False
    return found.get("state") != "running" or not (args.timeout_given or rotation.get("hook"))


def _follow_rollout(
    args: Namespace, connection: Connection, answer: Answer, rotation: Answer
) -> ExitCode:
    from strongroom.cluster.cli import rollout

    begun = {**answer, "rollout": rotation["rollout"], "rotation": rotation}
    return rollout.follow(args, connection, begun, f"version {rotation.get('version')}")


def _complain_of_absence(args: Namespace, progress: Answer, started: Answer) -> ExitCode:
    if not progress:
        why = f"no manager reports the state of the rotation; it continues, {_see(args)}"
        return complain(why, ExitCode.STILL_WAITING)
    if _is_queued(progress, started):
        why = (
            f"the rotation of {args.name} is still queued after {args.timeout:g} s, and the value "
            f"is not replaced; it starts after the one before it, {_see(args)}"
        )
        return complain(why, ExitCode.STILL_WAITING)
    return complain(
        f"the result of the rotation is not known, because a later one followed it; {_see(args)}"
    )


def _report(
    args: Namespace, connection: Connection, started: Answer, progress: Answer, rotation: Answer
) -> ExitCode:
    error = rotation.get("error")
    if rotation.get("step") == "failed":
        is_unchanged = not rotation.get("rollout")
        then = f"version {rotation.get('previous')} was not replaced, " if is_unchanged else ""
        return complain(f"the rotation of {args.name} failed: {error}; {then}{_see(args)}")
    if rotation.get("settled") is not True:
        why = f"; last error: {error}" if error else ""
        return complain(
            f"the rotation of {args.name} is in step {rotation.get('step')} after "
            f"{args.timeout:g} s{why}; it continues, {_see(args)}",
            ExitCode.STILL_WAITING,
        )
    # Revocations can be done between the request and the start of its rotation.
    since = str(started.get("requested_at") or rotation.get("started_at"))
    revoked = _revoked_since(progress, since)
    failure = _describe_rollout_failure(connection, rotation)
    if args.format != "json":
        where = "primary" if failure else _describe_delivery(connection, args.name)
        lines = _describe_result(where, progress, rotation, revoked)
        for line in [args.name] if args.quiet else lines:
            say(line)
    for line in _describe_remains(progress, rotation, revoked):
        warn(line)
    code = complain(failure, ExitCode.STOPPED) if failure else ExitCode.DONE
    if started.get("urgent") and not _is_over(progress, started):
        why = f"an old version is not revoked after {args.timeout:g} s; the attempts continue"
        return complain(f"{why}, {_see(args)}", ExitCode.STILL_WAITING)
    return code


def _describe_rollout_failure(connection: Connection, rotation: Answer) -> str:
    """Return why the rotation's rollout ended with failed tasks, or ""."""
    rollout = rotation.get("rollout")
    if not isinstance(rollout, str):
        return ""
    try:
        found = connection.get(path_of("rollouts", rollout))
    except ClusterError:
        return ""
    if found.get("state") != "failed":
        return ""
    return (
        f"the rollout of version {rotation.get('version')} ended as failed: {found.get('reason')}; "
        f"see `strongroom rollout inspect {rollout}`"
    )


def _describe_delivery(connection: Connection, name: str) -> str:
    is_used = _is_used(connection, name)
    return "in place on every node that is up" if is_used else "stored; no service uses it yet"


def _describe_result(
    where: str, progress: Answer, rotation: Answer, revoked: list[Answer]
) -> Iterator[str]:
    yield f"version {number(rotation, 'version')} is {where}{_describe_login(rotation)}"
    for one in revoked:
        seen = "the server refuses it" if one.get("checked") else _not_checked(one)
        yield f"version {one.get('version')} is revoked; {seen}"
    for one in _owed(progress, rotation):
        if one.get("state") == "overlap":
            yield f"version {one.get('version')} is in its overlap until {one.get('due_at')}"


def _describe_login(rotation: Answer) -> str:
    if not rotation.get("hook"):
        return ""
    login: Answer = {"reason": "managers record logins only after `strongroom upgrade finish`"}
    if rotation.get("login") is not None:
        login = nested(rotation, "login")
    if login.get("checked"):
        return ", and a login with it succeeded"
    return f", and hook {rotation['hook']} confirmed it; {_not_checked(login)}"


def _not_checked(check: Answer) -> str:
    return f"login not checked: {check.get('reason')}"


def _describe_remains(progress: Answer, rotation: Answer, revoked: list[Answer]) -> Iterator[str]:
    """Yield what can still get into the account besides the new version and an overlap."""
    for one in _owed(progress, rotation):
        if one.get("state") != "overlap":
            yield f"version {one.get('version')} must still be revoked: {one.get('reason')}"
    for one in revoked:
        if one.get("open_sessions"):
            yield (
                f"open sessions that may have logged in with version {one.get('version')}: "
                f"{one['open_sessions']}; a revocation does not close them"
            )
    for other in texts(progress, "other_passwords") if "other_passwords" in progress else ():
        yield f"the account accepts other passwords: {other}"


def _revoked_since(progress: Answer, since: str) -> list[Answer]:
    """Return the revocations that were done since a time."""
    revoked = rows(progress, "revoked") if "revoked" in progress else []
    return [one for one in revoked if text(one, "at") >= since]


def _is_used(connection: Connection, name: str) -> bool:
    """Return whether a service refers to the secret, as far as this operator may know."""
    try:
        secret = connection.get(path_of("secrets", name))
    except ClusterError:
        return True
    return bool(secret.get("used_by") or secret.get("used_by_others"))
