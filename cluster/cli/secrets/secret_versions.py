"""The commands and flags that decide how a secret's versions come about, and how long they last.

The first half has the flags for generated values and schedules, which `secret create`, `rotate` and
`update` share. The second has `secret versions`, `rollback`, `update` and `prune`, and the flags
for a version's *terms*: its overlap, its expiry, and how many old values are kept.

One command can take several requests, since the API sets a secret, its schedule and its
restrictions separately. A refusal halfway would leave half a change, so such a command first has
the manager validate the whole, in a *preview*. Requests contain only what the flags name, so all
other settings stay as they are.
"""

import argparse
from argparse import Namespace
from collections.abc import Sequence
from typing import Final

from strongroom.cluster.cli.delivery.update_flags import has_step_flags
from strongroom.cluster.cli.secrets import secret_rotation
from strongroom.cluster.cli.shared import arguments
from strongroom.cluster.cli.shared.bulk import names_cell, with_others
from strongroom.cluster.client import cautions, output
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import rotations
from strongroom.cluster.protocol.api import secrets as api
from strongroom.cluster.protocol.api.declaration import ApiRequest

# Generated values: flags.


class _Generators(tuple[str, ...]):
    """The `choices` of `--generate`: help lists the kinds, but a format like {b:32} passes too."""

    __slots__ = ()

    def __contains__(self, text: object) -> bool:
        return super().__contains__(text) or (isinstance(text, str) and "{" in text)


KINDS: Final = ("password", "hex", "rsa", "ed25519", "ssh-ed25519")
SCHEDULE: Final = "schedule"
"""Means: the kind of value that the secret's schedule names."""


def add_generation(parser: arguments.Parser, default: str | None = None) -> None:
    """Add the flags for a generated value. `default`: the KIND if none is given."""
    by_schedule = default == SCHEDULE
    default_text = "as in the secret's schedule" if by_schedule else default
    parser.add_argument(
        "--generate",
        choices=_Generators((*KINDS, SCHEDULE) if by_schedule else KINDS),
        nargs="?" if default else None,
        const=default,
        metavar="KIND",
        help="let the manager generate the value: password, hex, rsa, ed25519, ssh-ed25519, or "
        "text with random parts, such as 'web:{b:32}'"
        + (f" (default: {default_text})" if default else "")
        + "; no command ever prints the value",
    )
    parser.add_argument(
        "--length",
        type=arguments.positive,
        metavar="N",
        help="length of the generated value: characters for password and hex, bits for rsa",
    )


def add_schedule(parser: arguments.Parser) -> None:
    """Add the flags of a schedule."""
    parser.add_argument(
        "--rotate-every",
        type=arguments.duration,
        metavar="TIME",
        help="rotate the secret automatically at this interval, such as 24h or 30d; --generate "
        "sets the kind of value",
    )
    parser.add_argument(
        "--hook",
        metavar="NAME",
        help="the hook that changes the credential in the external system, from `hook ls`",
    )


def add_schedule_change(parser: arguments.Parser) -> None:
    """Add the flags that change or end a schedule."""
    add_generation(parser)
    add_schedule(parser)
    parser.add_switch(
        "--no-rotate-every",
        help="remove the rotation schedule; `secret rotate --generate` still calls the hook",
    )
    parser.add_switch("--no-hook", help="remove the hook")


def add_give_up(parser: arguments.Parser) -> None:
    """Add the flag that cancels a rotation."""
    parser.add_switch(
        "--give-up",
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
            "--rotate-every and --hook need --generate password, hex or another KIND, for the "
            "later values"
        )
    if args.generate is not None and args.file is not None and not has_schedule(args):
        return "give a file or --generate, not both"
    return "--length needs --generate" if args.length and args.generate is None else ""


def generate(args: Namespace) -> api.SecretCreated:
    """Create a secret whose first value the manager generates."""
    body = api.GeneratedSecret(
        generator=args.generate,
        labels=dict(args.label),
        terms=terms_of(args),
        length=args.length,
        **({"confine": args.confine} if args.confine else {}),  # older managers refuse the field
    ).without_nulls()
    created = connect(args).send(api.generate_secret(args.name, body=body))
    if args.format == "table" and not args.quiet:
        for line in cautions.of_private_key(args.name, args.generate):
            output.warn(line)
    return created


def preview_creation(args: Namespace) -> ApiRequest[object]:
    """Return the request that validates a new secret together with its schedule."""
    from strongroom.cluster.protocol.api.previews import SecretPlan, preview_secret

    plan = SecretPlan(
        is_new=True,
        labels=dict(args.label),
        confine=args.confine,
        terms=terms_of(args),
        schedule=None if args.generate is None else _schedule_of(args),
    )
    return preview_secret(args.name, body=plan)


def schedule_new(
    args: Namespace, connection: Connection, created: api.SecretCreated
) -> output.ExitCode:
    """Set the schedule of a secret that was just created.

    With a hook and a generated value, also rotates it at once, because the third party does not
    know the first value.
    """
    line = f"secret {args.name} created, version 1"
    try:
        scheduled = set_schedule(args, connection)
    except errors.ClusterError as error:
        output.print_result(args, created, line, name=created.get("name"))
        advice = f"`strongroom secret update {args.name} --generate KIND --rotate-every TIME`"
        if args.hook is not None:
            advice = f"{advice[:-1]} --hook NAME`"
            if args.file is None:
                advice += (
                    f", then tell the third party with `strongroom secret rotate {args.name} "
                    "--generate`"
                )
        return output.complain(
            f"secret {args.name} was created, but its schedule was refused: {error.message}; "
            f"set one with {advice}"
        )
    if args.hook is None or args.file is not None:
        for caution in cautions.of_lockouts(scheduled):
            output.warn(caution)
        output.print_result(args, {**created, **scheduled}, line, name=created.get("name"))
        return output.ExitCode.DONE
    if args.format == "table" and not args.quiet:
        output.say(line)
    code = secret_rotation.start(
        args, connection, rotations.RotationDraft(), {**created, **scheduled}
    )
    if code in {output.ExitCode.FAILED, output.ExitCode.STILL_WAITING}:
        output.warn(
            f"secret {args.name} stays; after a failed rotation, fix the cause and run "
            f"`strongroom secret rotate {args.name} --generate`"
        )
    return code


def set_schedule(args: Namespace, connection: Connection) -> rotations.ScheduleChanged:
    """Set the schedule from the flags."""
    return connection.send(rotations.schedule_secret(args.name, body=_schedule_of(args)))


def _schedule_of(args: Namespace) -> rotations.ScheduleDraft:
    hook = "" if "no_hook" in args and args.no_hook else args.hook
    return rotations.ScheduleDraft(
        every_s=args.rotate_every, hook=hook, generator=args.generate, length=args.length
    ).without_nulls()


def update_schedule(args: Namespace, connection: Connection) -> rotations.ScheduleChanged | None:
    """Change the schedule from the flags of `secret update`; return None if none concerns it."""
    if args.no_rotate_every:
        return connection.send(rotations.unschedule_secret(args.name, hook=args.no_hook))
    if not _schedule_of(args).to_json():
        return None
    scheduled = set_schedule(args, connection)
    for line in cautions.of_lockouts(scheduled):
        output.warn(line)
    return scheduled


def _describe_remaining_hook(args: Namespace, scheduled: rotations.ScheduleChanged | None) -> str:
    """Return a note on the hook that stays after its schedule was ended, or ""."""
    schedule = scheduled.get("schedule") if scheduled is not None else None
    hook = schedule.get("hook") if args.no_rotate_every and schedule is not None else None
    return f"; rotations still call hook {hook} (remove it with --no-hook)" if hook else ""


def warn_if_exposed(response: api.PrimarySet) -> None:
    """Warn if the version that became primary has a value that an evicted node had."""
    for line in cautions.of_exposed_value(response):
        output.warn(line)


def warn_of_hook(response: api.SecretRotated) -> None:
    """Warn if a version was set by hand, which no hook passes on to the third party."""
    for line in (*cautions.of_skipped_hook(response), *cautions.of_read_once(response)):
        output.warn(line)


def rotate(args: Namespace) -> output.ExitCode:
    """Rotate to a value that the manager generates."""
    if args.file is not None:
        return output.complain("give a file or --generate, not both", output.ExitCode.USAGE)
    if args.expires:
        return output.complain(
            "--expires cannot be combined with --generate; set it afterwards with `strongroom "
            f"secret update {args.name} --expires`",
            output.ExitCode.USAGE,
        )
    if has_step_flags(args):
        return output.complain(
            "--generate cannot be combined with rollout flags such as --canary; set them for the "
            "service with `strongroom service update NAME --update-canary N`",
            output.ExitCode.USAGE,
        )
    body = rotations.RotationDraft(overlap_s=args.overlap, on_failure=args.on_failure)
    if args.generate != SCHEDULE:
        body = rotations.RotationDraft(generator=args.generate, length=args.length).over(body)
    return secret_rotation.start(args, connect(args), body.without_nulls())


# Versions: flags and verbs.

_NAMED = 3


def _state_cell(version: api.VersionUse) -> str:
    return f"{version['state']} (taken back)" if version.get("taken_back") else version["state"]


def _nodes_cell(version: api.VersionUse) -> list[str]:
    nodes = version["nodes"]
    more = len(nodes) - _NAMED
    return [*nodes[:_NAMED], f"and {more} more"] if more > 0 else nodes


_COLUMNS: output.Columns[api.VersionUse] = (
    ("VERSION", lambda version: version.get("number")),
    ("STATE", _state_cell),
    ("VALUE", lambda version: version.get("value")),
    ("CREATED", lambda version: version.get("created_at")),
    ("BY", lambda version: version.get("created_by")),
    ("RETIRES", lambda version: version.get("retire_at")),
    ("EXPIRES", lambda version: version.get("expires_at")),
    (
        "PINNED BY",
        lambda version: names_cell(version.get("pinned_by"), version.get("pinned_by_others")),
    ),
    ("NODES", _nodes_cell),
    ("REVOCATION", lambda version: version.get("revocation")),
)
_WHOLE_LISTS: output.Columns[api.VersionUse] = (
    ("PINNED BY", lambda row: with_others(row.get("pinned_by", ()), row.get("pinned_by_others"))),
    ("NODES", lambda version: version["nodes"]),
)


def add_terms(parser: arguments.Parser, *, keep: bool, never: bool = False) -> None:
    """Add the flags on how long versions are kept and valid.

    `keep`: add --keep. `never`: let --expires take "never".
    """
    if keep:
        parser.add_argument(
            "--keep",
            type=arguments.count,
            metavar="N",
            help="number of retired versions whose values are retained for a rollback, 0 to 50",
        )
    parser.add_argument(
        "--overlap",
        type=arguments.duration,
        metavar="TIME",
        help="how long the old version stays active after a rotation: 10m, 0s, ...; `rotate "
        "--overlap 0s` also ends an overlap that is in progress",
    )
    parser.add_argument(
        "--expires",
        type=expiry if never else _parse_new_expiry,
        metavar="WHEN",
        help="when the credential stops working: 30d, 2027-01-31 or 2027-01-31T18:00 (local time "
        f"or +01:00){', or never' if never else ''}; only causes a warning",
    )


def terms_of(args: Namespace) -> api.VersionTerms:
    """Return the values of these flags in the API's form."""
    keep = args.keep if "keep" in args else None
    decides = args.owner_decides if "owner_decides" in args else None
    terms = api.VersionTerms(overlap_s=args.overlap, keep=keep, owner_decides=decides)
    return terms.without_nulls().over(args.expires)


def expiry(text: str) -> api.VersionTerms:
    """Return the expiry in `30d`, `2027-01-31`, `2027-01-31T18:00:00Z` or `never`."""
    if text == "never":
        return api.VersionTerms(never_expires=True)
    if text[-1:].isalpha() and not text.endswith("Z"):
        return api.VersionTerms(expires_in_s=arguments.duration(text))
    if "-" in text:
        from strongroom.cluster.protocol.parsing import flag, moment

        return api.VersionTerms(expires_at=flag(moment)(text).isoformat())
    raise argparse.ArgumentTypeError(
        "takes an expiry such as 30d, 12h, 2027-01-31 or 2027-01-31T18:00:00Z"
    )


def add_version_verbs(verbs: arguments.Verbs) -> None:
    """Add the verbs on versions."""
    versions = verbs.add_parser(
        "versions", help="list a secret's versions and the nodes that have them"
    )
    versions.set_defaults(run=_list_versions)
    rollback = verbs.add_parser(
        "rollback",
        help="make an earlier version primary again on every node",
        description="Makes the previous primary version primary again, under its old number, and "
        "waits until the nodes have it. The current version is retired, and its value "
        "is retained. No hook is called, so logins with a version that a hook has revoked fail.",
    )
    rollback.add_argument(
        "--to", type=arguments.positive, metavar="N", help="roll back to this version"
    )
    rollback.set_defaults(run=_roll_back)
    arguments.add_waiting(rollback)
    update = verbs.add_parser(
        "update",
        help="change a secret's schedule, overlap, expiry, retention, confinement and signing "
        "policy",
        description="Changes no value; `secret rotate` does. Settings that you do not name are "
        "unchanged. --overlap sets the default for later rotations; 0s means no overlap. "
        "--expires applies to the primary version.",
    )
    update.set_defaults(run=_update)
    add_terms(update, keep=True, never=True)
    add_schedule_change(update)
    arguments.add_confinement(update, change=True)
    arguments.add_signing_policy(update, change=True)
    update.add_argument(
        "--owner-decides",
        action=argparse.BooleanOptionalAction,
        help="services that have the secret by the level `use` alone cannot pause or roll back "
        "its rotations; after an eviction they never can",
    )
    update.add_argument(
        "--abandon-revocation",
        type=arguments.positive,
        metavar="VERSION",
        help="stop trying to revoke this version, and stop reporting it; the external system "
        "still accepts it until you revoke it there yourself",
    )
    for verb in (versions, rollback, update):
        verb.add_argument("name", metavar="NAME", help="the secret's name")
        arguments.add_connection(verb)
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
    prune.add_switch("--all", help="prune every secret that you may use")
    prune.add_argument(
        "--keep",
        type=arguments.count,
        metavar="N",
        help="number of retired versions to retain (default: each secret's own --keep setting)",
    )
    arguments.set_api_handler(prune, _prune)


def _list_versions(args: Namespace) -> None:
    versions = connect(args).send(api.list_versions(args.name))["versions"]
    has_hook = any(version.get("revocation") for version in versions)
    output.print_rows(
        args, versions, _COLUMNS if has_hook else _COLUMNS[:-1], for_people=_WHOLE_LISTS
    )


def _roll_back(args: Namespace) -> int:
    from strongroom.cluster.cli.delivery.rollout import change_of, follow

    connection = connect(args)
    body = api.Rollback(version=args.to).without_nulls()
    response = connection.send(api.roll_back_secret(args.name, body=body))
    for line in cautions.of_rollback(response):
        output.warn(line)
    version, left = response["version"], response["from_version"]
    return follow(
        args, connection, change_of(response), f"version {version}, rolled back from {left},"
    )


def _validate_settings(args: Namespace) -> bool:
    """Return whether the flags change anything besides confinement and signing policy.

    If the update takes several requests, a preview validates the settings first. Raises the
    manager's refusal.
    """
    from strongroom.cluster.protocol.api.previews import SecretPlan, preview_secret

    schedule = _schedule_of(args)
    plan = SecretPlan(
        terms=terms_of(args),
        schedule=schedule if schedule.to_json() else None,
        ends_schedule=args.no_rotate_every,
        abandoned_version=args.abandon_revocation,
    )
    parts = (plan.terms.to_json(), plan.schedule or plan.ends_schedule, plan.abandoned_version)
    requests = sum(map(bool, parts))
    restricts = any((args.confine, args.confine_rm, args.signed_by, args.signed_by_rm))
    if requests + restricts > 1 and not args.dry_run:
        connect(args).preview(preview_secret(args.name, body=plan))
    return requests > 0


def _update_restrictions(args: Namespace, *, has_settings: bool) -> output.ExitCode | None:
    """Change the confinement and the signing policy.

    Returns the exit code if the command ends here, and None if other changes follow.
    """
    from strongroom.cluster.cli.delivery.restrictions import update_confinement
    from strongroom.cluster.cli.delivery.signing_policy import agree_to_policy, update_policy

    has_policy = bool(args.signed_by or args.signed_by_rm)
    confines = bool(args.confine or args.confine_rm)
    if args.dry_run and not (has_policy or confines):
        raise errors.InvalidRequest(
            "--dry-run goes only with --confine, --signed-by and their -rm flags"
        )
    if args.dry_run and confines and (has_policy or has_settings):
        raise errors.InvalidRequest(
            "--dry-run shows one change; give only --confine and --confine-rm"
        )
    if has_policy and not agree_to_policy(args, "secret", has_other_changes=has_settings):
        return output.ExitCode.DONE
    code = None
    if confines:
        code = update_confinement(args, has_other_changes=has_settings or has_policy)
    return update_policy(args, "secret", has_other_changes=has_settings) if has_policy else code


def _update(args: Namespace) -> int:
    """Send one request for each part that the flags change: restrictions, terms and schedule."""
    terms = terms_of(args)
    has_terms, update = bool(terms.to_json()), api.update_secret(args.name, body=terms)
    if args.rotate_every and (terms.overlap_s or 0) >= args.rotate_every:
        return output.complain(
            "the overlap must be shorter than --rotate-every", output.ExitCode.USAGE
        )
    has_settings = _validate_settings(args)
    if (code := _update_restrictions(args, has_settings=has_settings)) is not None:
        if code == output.ExitCode.DONE and not args.dry_run:
            _warn_of_unchanged_value(args, None)
        return code
    connection = connect(args)
    response: api.SecretUpdated = {"name": args.name}
    must_retry = False
    if has_terms:
        try:
            response = connection.send(update)
        except errors.Conflict:
            # The new overlap may fit only the new schedule, so try again after that is set.
            must_retry = True
    abandoned = _abandon_revocation(args, connection)
    scheduled = update_schedule(args, connection)
    if must_retry or not (has_terms or scheduled or abandoned):
        response = connection.send(update)
    line = f"secret {args.name} updated{_describe_remaining_hook(args, scheduled)}"
    output.print_result(
        args,
        {**response, **(abandoned or {}), **(scheduled or {})},
        line,
        name=response.get("name"),
    )
    if scheduled is not None:
        secret_rotation.warn_of_owed(
            args, scheduled.get("revocations_owed"), scheduled.get("former_hooks")
        )
    _warn_of_unchanged_value(args, scheduled.get("schedule") if scheduled is not None else None)
    return output.ExitCode.DONE


def _warn_of_unchanged_value(args: Namespace, schedule: rotations.Schedule | None) -> None:
    """Say what replaces the value: in other tools, `update` stores a new one."""
    rotate = f"strongroom secret rotate {args.name}"
    if schedule is None:
        output.warn(
            f"`secret update` changes no value; for a new one, use `{rotate}`, with --generate if "
            "the secret has a hook"
        )
        return
    when = "when a node that had it is evicted"
    if schedule["next_at"]:
        when = f"at {schedule['next_at']}, or earlier {when}"
    output.warn(
        f"`secret update` changes no value; a generated one replaces it {when}; to replace it "
        f"now, run `{rotate} --generate`"
    )


def _abandon_revocation(
    args: Namespace, connection: Connection
) -> rotations.RevocationAbandoned | None:
    version = args.abandon_revocation
    if version is None:
        return None
    response = connection.send(rotations.abandon_revocation(args.name, version))
    output.warn(f"version {version} will not be revoked: check that the third party refuses it")
    return response


def _prune(args: Namespace) -> int:
    if bool(args.names) is bool(args.all):
        return output.complain("give either the names of secrets or --all", output.ExitCode.USAGE)
    connection = connect(args)
    pruned = [
        response
        for name in (_fetch_all_names(connection) if args.all else args.names)
        if (response := _prune_one(connection, name, args)) is not None
    ]
    if args.format == "json":
        output.print_json(pruned)
    elif args.all and not args.quiet and not any(result.get("destroyed") for result in pruned):
        output.say("nothing to destroy")
    return output.ExitCode.DONE


def _prune_one(connection: Connection, name: str, args: Namespace) -> api.SecretPruned | None:
    body = api.Prune(keep=args.keep).without_nulls()
    try:
        response = connection.send(api.prune_secret(name, body=body))
    except errors.SecretNotFound:
        if args.all:
            return None  # removed since it was listed
        raise
    destroyed = response.get("destroyed")
    if args.format == "json":
        return response
    listed = _describe_versions if output.is_for_people(args) else output.cell
    if args.quiet:
        output.say(name)
    elif destroyed:
        output.say(f"secret {name}: destroyed {listed(destroyed)}, kept {listed(response['kept'])}")
    elif not args.all:
        output.say(f"secret {name}: nothing to destroy, kept {listed(response['kept'])}")
    return response


def _describe_versions(numbers: Sequence[int]) -> str:
    """Return version numbers so that they do not read as counts."""
    return f"version{'s' * (len(numbers) > 1)} {output.cell(numbers)}" if numbers else "none"


def _fetch_all_names(connection: Connection) -> Sequence[str]:
    return [
        secret["name"]
        for page in connection.pages(api.list_secrets())
        for secret in page["secrets"]
    ]


def _parse_new_expiry(text: str) -> api.VersionTerms:
    """Do as `expiry` for a new version, for which `never` is refused."""
    if text == "never":
        raise argparse.ArgumentTypeError("never is the default; leave the flag out")
    return expiry(text)
