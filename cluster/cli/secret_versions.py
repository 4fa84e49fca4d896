"""Versions of a secret: generated values, schedules, and how long versions are kept.

Holds `strongroom secret versions`, `rollback`, `update` and `prune`, and flags that other verbs
share. Requests contain only what the flags name; the manager validates the combination.
"""

import argparse
from argparse import Namespace
from collections.abc import Sequence
from typing import Final

from strongroom.cluster.cli import secret_rotation
from strongroom.cluster.cli.arguments import (
    Parser,
    Verbs,
    add_connection,
    add_signing_policy,
    add_waiting,
    count,
    duration,
    positive,
)
from strongroom.cluster.cli.update_flags import policy_of
from strongroom.cluster.client.connection import Connection, connect, path_of
from strongroom.cluster.client.output import (
    ExitCode,
    cell,
    complain,
    print_json,
    print_result,
    print_rows,
    say,
    warn,
)
from strongroom.cluster.protocol import answers
from strongroom.cluster.protocol.answers import Answer
from strongroom.cluster.protocol.errors import ClusterError, Conflict, SecretNotFound
from strongroom.cluster.protocol.ids import FORMER_MANAGER

# Generated values: flags.


class _Generators(tuple[str, ...]):
    """The kinds of generated values, for `choices`; also contains every format, such as {b:32}."""

    __slots__ = ()

    def __contains__(self, text: object) -> bool:
        return super().__contains__(text) or (isinstance(text, str) and "{" in text)


KINDS: Final = ("password", "hex", "rsa", "ed25519")
SCHEDULE: Final = "schedule"
"""Means: the kind of value that the secret's schedule names."""


def add_generation(parser: Parser, default: str | None = None) -> None:
    """Add the flags for a generated value. `default`: the KIND if none is given."""
    by_schedule = default == SCHEDULE
    said = "as in the secret's schedule" if by_schedule else default
    parser.add_argument(
        "--generate",
        choices=_Generators((*KINDS, SCHEDULE) if by_schedule else KINDS),
        nargs="?" if default else None,
        const=default,
        metavar="KIND",
        help="let the manager generate the value: password, hex, rsa, ed25519, or text with random "
        "parts, such as 'web:{b:32}'"
        + (f" (default: {said})" if default else "")
        + "; no command ever prints the value",
    )
    parser.add_argument(
        "--length",
        type=positive,
        metavar="N",
        help="length of the generated value: characters for password and hex, bits for rsa",
    )


def add_schedule(parser: Parser) -> None:
    """Add the flags of a schedule."""
    parser.add_argument(
        "--rotate-every",
        type=duration,
        metavar="TIME",
        help="rotate the secret automatically at this interval, such as 24h or 30d; --generate "
        "sets the kind of value",
    )
    parser.add_argument(
        "--hook",
        metavar="NAME",
        help="the hook that changes the credential in the external system, from `hook ls`",
    )


def add_schedule_change(parser: Parser) -> None:
    """Add the flags that change or end a schedule."""
    add_generation(parser)
    add_schedule(parser)
    parser.add_argument(
        "--no-rotate-every",
        action="store_true",
        help="remove the rotation schedule; `secret rotate --generate` still calls the hook",
    )
    parser.add_argument("--no-hook", action="store_true", help="remove the hook")


def add_give_up(parser: Parser) -> None:
    """Add the flag that takes back a rotation."""
    parser.add_argument(
        "--give-up",
        action="store_true",
        help="cancel the rotation that is in progress; nodes keep or return to the old version, "
        "unless the new version is already confirmed",
    )


# Generated values: requests.


def has_schedule(args: Namespace) -> bool:
    """Return whether a flag sets a schedule."""
    return args.rotate_every is not None or args.hook is not None


def contradiction(args: Namespace) -> str:
    """Return the error in the combination of flags of `secret create`, or ""."""
    if has_schedule(args) and args.generate is None:
        return (
            "--rotate-every and --hook need --generate password, hex, rsa or ed25519, for the "
            "later values"
        )
    if args.generate is not None and args.file is not None and not has_schedule(args):
        return "give a file or --generate, not both"
    return "--length needs --generate" if args.length and args.generate is None else ""


def generate(args: Namespace) -> Answer:
    """Create a secret whose first value the manager generates; return its answer."""
    asked: Answer = {"generator": args.generate, "labels": dict(args.label)}
    asked |= {"terms": terms_of(args), **_length(args)}
    return connect(args).write("POST", path_of("secrets", args.name, "generated"), asked)


def schedule_new(args: Namespace, connection: Connection, created: Answer) -> ExitCode:
    """Set the schedule of a secret that was just created.

    With a hook and a generated value, also rotates it at once, because the third party does not
    know the first value.
    """
    line = f"secret {args.name} created, version 1"
    try:
        scheduled = set_schedule(args, connection)
    except ClusterError as error:
        print_result(args, created, line, "name")
        advice = f"`strongroom secret update {args.name} --generate KIND --rotate-every TIME`"
        if args.hook is not None:
            advice = f"{advice[:-1]} --hook NAME`"
            if args.file is None:
                advice += (
                    f", then tell the third party with `strongroom secret rotate {args.name} "
                    "--generate`"
                )
        return complain(
            f"secret {args.name} was created, but its schedule was refused: {error.message}; "
            f"set one with {advice}"
        )
    if args.hook is None or args.file is not None:
        print_result(args, {**created, **scheduled}, line, "name")
        return ExitCode.DONE
    if args.format == "table" and not args.quiet:
        say(line)
    return secret_rotation.start(args, connection, {}, {**created, **scheduled})


def set_schedule(args: Namespace, connection: Connection) -> Answer:
    """Set the schedule from the flags."""
    asked: Answer = {"every_s": args.rotate_every, "hook": args.hook, "generator": args.generate}
    asked = {key: value for key, value in asked.items() if value is not None}
    path = path_of("secrets", args.name, "schedule")
    return connection.write("PUT", path, {**asked, **_length(args)})


def update_schedule(args: Namespace, connection: Connection) -> Answer | None:
    """Change the schedule from the flags of `secret update`; return None if none concerns it."""
    if args.no_rotate_every:
        query = [("hook", "true")] if args.no_hook else []
        return connection.write("DELETE", path_of("secrets", args.name, "schedule"), query=query)
    if args.no_hook:
        args.hook = ""
    asked = (args.rotate_every, args.hook, args.generate, args.length)
    return set_schedule(args, connection) if any(one is not None for one in asked) else None


def kept_hook(args: Namespace, answer: Answer) -> str:
    """Return a note on the hook that stays after its schedule was ended, or ""."""
    schedule = answer.get("schedule")
    hook = schedule.get("hook") if args.no_rotate_every and isinstance(schedule, dict) else None
    return f"; rotations still call hook {hook} (remove it with --no-hook)" if hook else ""


def warn_if_exposed(answer: Answer) -> None:
    """Warn if the version that became primary has a value that an evicted node had."""
    if holder := answer.get("exposed_by"):
        known = f"node {holder} had when it was evicted"
        if holder == FORMER_MANAGER:
            known = "the cluster's old keys can decrypt"
        warn(
            f"secret {answer.get('name')} must still be rotated: this is the same value that "
            f"{known}; give it a new one"
        )


def warn_of_hook(answer: Answer) -> None:
    """Warn if a version was set by hand, which does not call the secret's hook."""
    if hook := answer.get("hook_not_called"):
        warn(
            f"hook {hook} was not called: check that the third party accepts this version; the "
            "one that it replaced is not revoked"
        )
    if answer.get("was_revoked"):
        warn(
            f"version {answer.get('version')} was revoked, so logins with it fail unless you set "
            f"it again at the third party; `strongroom secret rotate {answer.get('name')} "
            "--generate` makes a new one"
        )


def rotate(args: Namespace) -> ExitCode:
    """Rotate to a value that the manager generates."""
    if args.file is not None:
        return complain("give a file or --generate, not both", ExitCode.USAGE)
    if args.expires:
        return complain(
            "--expires cannot be combined with --generate; set it afterwards with `strongroom "
            f"secret update {args.name} --expires`",
            ExitCode.USAGE,
        )
    if policy_of(args).keys() - {"on_failure"}:
        return complain(
            "--generate cannot be combined with rollout flags such as --canary; set them for the "
            "service with `strongroom service update NAME --update-canary N`",
            ExitCode.USAGE,
        )
    asked: Answer = {**terms_of(args), **policy_of(args)}
    if args.generate != SCHEDULE:
        asked |= {"generator": args.generate, **_length(args)}
    return secret_rotation.start(args, connect(args), asked)


def _length(args: Namespace) -> Answer:
    return {} if args.length is None else {"length": args.length}


# Versions: flags and verbs.

_COLUMNS = (
    ("VERSION", "number"),
    ("STATE", "state"),
    ("VALUE", "value"),
    ("CREATED", "created_at"),
    ("BY", "created_by"),
    ("RETIRES", "retire_at"),
    ("EXPIRES", "expires_at"),
    ("PINNED BY", "pinned_by"),
    ("NODES", "nodes"),
)
_NAMED = 3


def add_terms(parser: Parser, *, keep: bool, never: bool = False) -> None:
    """Add the flags on how long versions are kept and valid.

    `keep`: add --keep. `never`: let --expires take "never".
    """
    if keep:
        parser.add_argument(
            "--keep",
            type=count,
            metavar="N",
            help="number of retired versions whose values are retained for a rollback, 0 to 50",
        )
    parser.add_argument(
        "--overlap",
        type=duration,
        metavar="TIME",
        help="how long the old version stays active after a rotation: 10m, 0s, ...; `rotate "
        "--overlap 0s` also ends an overlap that is in progress",
    )
    parser.add_argument(
        "--expires",
        type=expiry if never else _coming,
        metavar="WHEN",
        help="when the credential stops working: 30d, 2027-01-31 or 2027-01-31T18:00 (local time "
        f"or +01:00){', or never' if never else ''}; only causes a warning",
    )


def terms_of(args: Namespace) -> answers.Answer:
    """Return the values of these flags in the API's form."""
    terms: answers.Answer = dict(args.expires or {})
    if args.overlap is not None:
        terms["overlap_s"] = args.overlap
    if getattr(args, "keep", None) is not None:
        terms["keep"] = args.keep
    return terms


def terms_query(args: Namespace) -> list[tuple[str, str]]:
    """Return the same for a request whose body is a value."""
    return [(key, str(value)) for key, value in terms_of(args).items()]


def expiry(text: str) -> answers.Answer:
    """Return the expiry in `30d`, `2027-01-31`, `2027-01-31T18:00:00Z` or `never`."""
    if text == "never":
        return {"never_expires": True}
    if text[-1:].isalpha() and not text.endswith("Z"):
        return {"expires_in_s": duration(text)}
    if "-" in text:
        from strongroom.cluster.protocol.parsing import flag, moment

        return {"expires_at": flag(moment)(text).isoformat()}
    raise argparse.ArgumentTypeError(
        "takes an expiry such as 30d, 12h, 2027-01-31 or 2027-01-31T18:00:00Z"
    )


def add_version_verbs(verbs: Verbs) -> None:
    """Add the verbs on versions."""
    versions = verbs.add_parser(
        "versions", help="list a secret's versions and the nodes that have them"
    )
    versions.set_defaults(run=_versions)
    rollback = verbs.add_parser(
        "rollback",
        help="make an earlier version primary again on every node",
        description="Makes the previous primary version primary again, under its old number, and "
        "waits until the nodes have it. The current version is retired, and its value "
        "is retained.",
    )
    rollback.add_argument("--to", type=positive, metavar="N", help="roll back to this version")
    rollback.set_defaults(run=_roll_back)
    add_waiting(rollback)
    update = verbs.add_parser(
        "update",
        help="change a secret's schedule, overlap, expiry, retention and signing policy",
        description="Settings that you do not name are unchanged. --overlap sets the default for "
        "later rotations; 0s means no overlap. --expires applies to the primary "
        "version.",
    )
    update.set_defaults(run=_update)
    add_terms(update, keep=True, never=True)
    add_schedule_change(update)
    add_signing_policy(update, change=True)
    update.add_argument(
        "--abandon-revocation",
        type=positive,
        metavar="VERSION",
        help="stop trying to revoke this version, and stop reporting it; the external system "
        "still accepts it until you revoke it there yourself",
    )
    for verb in (versions, rollback, update):
        verb.add_argument("name", metavar="NAME", help="the secret's name")
        add_connection(verb)
    prune = verbs.add_parser(
        "prune",
        help="destroy the values of retired versions beyond the retention limit",
        description="A rollback to a destroyed version is impossible. Versions that are in use, "
        "that an unfinished rollout could return to, or that a hook must still revoke, are never "
        "destroyed.",
    )
    prune.add_argument(
        "names", metavar="NAME", nargs="*", help="the secrets to prune; or use --all"
    )
    prune.add_argument("--all", action="store_true", help="prune every secret that you may use")
    prune.add_argument(
        "--keep",
        type=count,
        metavar="N",
        help="number of retired versions to retain (default: each secret's own --keep setting)",
    )
    add_connection(prune)
    prune.set_defaults(run=_prune)


def _versions(args: Namespace) -> int:
    versions = answers.rows(
        connect(args).get(path_of("secrets", args.name, "versions")), "versions"
    )
    rows = versions if args.format == "json" else [{**one, **_short(one)} for one in versions]
    has_hook = any(one.get("revocation") for one in versions)
    columns = (*_COLUMNS, ("REVOCATION", "revocation")) if has_hook else _COLUMNS
    print_rows(args, rows, columns, key="number")
    return ExitCode.DONE


def _short(version: answers.Answer) -> answers.Answer:
    """Return the fields of a version that the table shows differently."""
    nodes = answers.texts(version, "nodes")
    more = len(nodes) - _NAMED
    state = answers.text(version, "state")
    return {
        **answers.counted(version, "pinned_by"),
        "nodes": [*nodes[:_NAMED], f"and {more} more"] if more > 0 else list(nodes),
        "state": f"{state} (taken back)" if version.get("taken_back") else state,
    }


def _roll_back(args: Namespace) -> int:
    from strongroom.cluster.cli.rollout import follow

    connection = connect(args)
    asked = {} if args.to is None else {"version": args.to}
    answer = connection.write("POST", path_of("secrets", args.name, "rollback"), asked)
    warn_of_hook(answer)
    warn_if_exposed(answer)
    version, left = answers.number(answer, "version"), answers.number(answer, "from_version")
    return follow(args, connection, answer, f"version {version}, rolled back from {left},")


def _update(args: Namespace) -> int:
    terms, path = terms_of(args), path_of("secrets", args.name)
    if args.rotate_every and terms.get("overlap_s", 0) >= args.rotate_every:
        return complain("the overlap must be shorter than --rotate-every", ExitCode.USAGE)
    if args.signed_by or args.signed_by_rm or args.dry_run:
        from strongroom.cluster.cli.signing_policy import update_policy

        values = (args.rotate_every, args.hook, args.generate, args.length, args.abandon_revocation)
        flags = (terms, args.no_rotate_every, args.no_hook, *(one is not None for one in values))
        if (code := update_policy(args, "secret", has_other_changes=any(flags))) is not None:
            return code
    connection = connect(args)
    answer: answers.Answer = {"name": args.name}
    is_late = False
    if terms:
        try:
            answer = connection.write("PATCH", path, terms)
        except Conflict:
            # The new overlap may fit only the new schedule.
            is_late = True
    abandoned = _abandon_revocation(args, connection)
    scheduled = update_schedule(args, connection)
    if is_late or not (terms or scheduled or abandoned):
        answer = connection.write("PATCH", path, terms)
    answer |= {**abandoned, **(scheduled or {})}
    kept = kept_hook(args, answer)
    print_result(args, answer, f"secret {args.name} updated{kept}", "name")
    secret_rotation.warn_of_owed(args, answer)
    return ExitCode.DONE


def _abandon_revocation(args: Namespace, connection: Connection) -> answers.Answer:
    version = args.abandon_revocation
    if version is None:
        return {}
    answer = connection.write("DELETE", path_of("secrets", args.name, "revocations", str(version)))
    warn(f"version {version} will not be revoked: check that the third party refuses it")
    return answer


def _prune(args: Namespace) -> int:
    if bool(args.names) is bool(args.all):
        return complain("give either the names of secrets or --all", ExitCode.USAGE)
    connection = connect(args)
    pruned = [
        answer
        for name in (_all_names(connection) if args.all else args.names)
        if (answer := _prune_one(connection, name, args)) is not None
    ]
    if args.format == "json":
        print_json(pruned)
    elif args.all and not args.quiet and not any(one.get("destroyed") for one in pruned):
        say("nothing to destroy")
    return ExitCode.DONE


def _prune_one(connection: Connection, name: str, args: Namespace) -> answers.Answer | None:
    asked = {} if args.keep is None else {"keep": args.keep}
    try:
        answer = connection.write("POST", path_of("secrets", name, "prune"), asked)
    except SecretNotFound:
        if args.all:
            return None  # removed since it was listed
        raise
    destroyed = answer.get("destroyed")
    if args.format == "json":
        return answer
    if args.quiet:
        say(name)
    elif destroyed:
        say(f"secret {name}: destroyed {cell(destroyed)}, kept {cell(answer.get('kept'))}")
    elif not args.all:
        say(f"secret {name}: nothing to destroy, kept {cell(answer.get('kept'))}")
    return answer


def _all_names(connection: Connection) -> Sequence[str]:
    return [answers.text(one, "name") for one in connection.rows("/v1/secrets", "secrets")]


def _coming(text: str) -> answers.Answer:
    if text == "never":
        raise argparse.ArgumentTypeError("never is the default; leave the flag out")
    return expiry(text)
