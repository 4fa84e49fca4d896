"""`strongroom secret`: manages secrets. Values are read from files or standard input, and no
command prints them."""

from argparse import Namespace

from strongroom.cluster.cli import secret_rotation, secret_versions
from strongroom.cluster.cli.arguments import (
    Parser,
    Verbs,
    add_confinement,
    add_connection,
    add_label_change,
    add_labels,
    add_signing_policy,
    add_waiting,
    refuse_flag,
    verbs_of,
)
from strongroom.cluster.cli.bulk import (
    add_filter,
    change_labels,
    for_each,
    inspect_each,
    label_filters,
    matches,
    names_cell,
    remove_each,
)
from strongroom.cluster.cli.exposure import add_where
from strongroom.cluster.cli.features import add_feature_verbs
from strongroom.cluster.cli.secret_access import add_access
from strongroom.cluster.cli.secret_versions import (
    SCHEDULE,
    add_generation,
    add_give_up,
    add_schedule,
    add_terms,
    add_version_verbs,
    terms_of,
)
from strongroom.cluster.cli.update_flags import add_policy_flags
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.output import (
    Columns,
    ExitCode,
    cell,
    complain,
    print_json,
    print_result,
    print_rows,
    say,
    warn,
)
from strongroom.cluster.protocol.api import secrets as api
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.errors import NotFound


def _primary(secret: api.Secret) -> api.Version | None:
    return next((one for one in secret["versions"] if one.get("state") == "primary"), None)


_COLUMNS: Columns[api.Secret] = (
    ("NAME", lambda secret: secret.get("name")),
    ("VERSION", lambda secret: (primary := _primary(secret)) and primary.get("number")),
    ("SIZE", lambda secret: (primary := _primary(secret)) and primary.get("size")),
    ("USED BY", lambda secret: names_cell(secret.get("used_by"), secret.get("used_by_others"))),
    ("LABELS", lambda secret: secret.get("labels")),
    ("EXPIRES", lambda secret: secret.get("expires_at")),
    ("UPDATED", lambda secret: secret.get("updated_at")),
)
_CONFINED: Columns[api.Secret] = (("CONFINED TO", lambda secret: secret.get("confined_to")),)


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom secret`."""
    verbs = verbs_of(parser)
    _add_create(verbs)
    add_feature_verbs("secret", verbs)

    ls = verbs.add_parser("ls", help="list secrets")
    add_filter(ls, "secrets")
    add_connection(ls)
    ls.set_defaults(run=_list)

    inspect = verbs.add_parser("inspect", help="show a secret's versions and what uses it")
    inspect.add_argument("names", metavar="NAME", nargs="+", help="one or more secret names")
    inspect.add_argument(
        "--public-key",
        action="store_true",
        help="print only the public half of the current version of a generated key",
    )
    add_connection(inspect)
    inspect.set_defaults(run=_inspect)

    add_where(verbs)
    add_access(verbs)

    rotate = verbs.add_parser(
        "rotate",
        help="give a secret a new value on every node that uses it",
        description="Stores the value as a new version, makes it primary, and waits until the "
        f"nodes have it. {_VALUE_HELP}",
    )
    rotate.add_argument("name", metavar="NAME", help="the secret's name")
    rotate.add_argument(
        "file", metavar="FILE", nargs="?", help="file with the value; - or omitted: standard input"
    )
    add_terms(rotate, keep=False)
    add_generation(rotate, SCHEDULE)
    add_give_up(rotate)
    add_policy_flags(rotate, suffix=" (default: the services' update policy)")
    add_waiting(rotate)
    add_connection(rotate)
    rotate.set_defaults(run=_rotate)

    rotation = verbs.add_parser(
        "rotation",
        help="show a secret's rotation schedule, last rotation and pending revocations",
    )
    rotation.add_argument("name", metavar="NAME", help="the secret's name")
    add_connection(rotation)
    rotation.set_defaults(run=secret_rotation.show)

    add_version_verbs(verbs)

    label = verbs.add_parser("label", help="set and remove labels")
    label.add_argument("name", metavar="NAME", help="the secret's name")
    add_label_change(label, "secret")
    add_connection(label)
    label.set_defaults(run=_label)

    rm = verbs.add_parser("rm", help="remove secrets that no service refers to")
    rm.add_argument("names", metavar="NAME", nargs="+", help="one or more secret names")
    add_connection(rm)
    rm.set_defaults(run=_remove)


def _add_create(verbs: Verbs) -> None:
    create = verbs.add_parser("create", help="store a new secret", description=_VALUE_HELP)
    create.add_argument("name", metavar="NAME", help="a name for the new secret")
    create.add_argument(
        "file", metavar="FILE", nargs="?", help="file with the value; - or omitted: standard input"
    )
    add_labels(create)
    add_terms(create, keep=True)
    add_generation(create, "password")
    add_schedule(create)
    add_signing_policy(create, change=False)
    add_confinement(create, change=False)
    refuse_flag(
        create,
        "--template-driver",
        "secrets cannot be templates; use `strongroom config create --template` to insert secrets "
        "into a file",
    )
    add_waiting(create)
    add_connection(create)
    create.set_defaults(run=_create)


_VALUE_HELP = "The value is read from FILE or from standard input, never from an argument."


def _create(args: Namespace) -> int:
    from strongroom.cluster.cli.signing_policy import policy_for_new

    wrong = secret_versions.contradiction(args)
    if wrong:
        return complain(wrong, ExitCode.USAGE)
    if args.confine:
        from strongroom.cluster.cli.restrictions import require_confinement

        require_confinement(connect(args))
    is_generated = args.generate is not None and args.file is None
    given = None if is_generated else _request_with_value(args)
    preview = secret_versions.preview_creation(args)
    if secret_versions.has_schedule(args) and not args.signed_by:
        connect(args).preview(preview)
    with policy_for_new(args, "secret", preview):
        if given is None:
            response = secret_versions.generate(args)
        else:
            response = connect(args).send(given)
            secret_versions.warn_if_exposed(response)
    if secret_versions.has_schedule(args):
        return secret_versions.schedule_new(args, connect(args), response)
    print_result(
        args, response, f"secret {args.name} created, version 1", name=response.get("name")
    )
    return ExitCode.DONE


def _request_with_value(args: Namespace) -> ApiRequest[api.SecretCreated]:
    from strongroom.cluster.client.credentials import read_secret_value

    value = read_secret_value(args.file)
    terms = terms_of(args)
    return api.create_secret(
        body=value,
        name=args.name,
        label=[f"{key}={item}" for key, item in args.label],
        expires_in_s=terms.expires_in_s,
        expires_at=terms.expires_at,
        overlap_s=terms.overlap_s,
        keep=terms.keep,
        confine=args.confine,
    )


def _list(args: Namespace) -> int:
    secrets = [
        one
        for page in connect(args).pages(api.list_secrets(label=label_filters(args.filter)))
        for one in page["secrets"]
        if matches(args.filter, one.get("name"), one.get("labels"))
    ]
    has_confined = any(secret.get("confined_to") for secret in secrets)
    print_rows(args, secrets, (*_COLUMNS, *_CONFINED) if has_confined else _COLUMNS)
    for row in secrets if args.format == "table" and not args.quiet else ():
        if row.get("must_rotate"):
            warn(f"secret {row.get('name')} {row['must_rotate']}")
        rotation = row.get("rotation")
        if rotation is not None and rotation.get("failing"):
            name = row.get("name")
            warn(
                f"the rotation of secret {name} fails: {rotation.get('error')}; see "
                f"`strongroom secret rotation {name}`"
            )
    return ExitCode.DONE


def _inspect(args: Namespace) -> int:
    if args.public_key:
        return _print_public_keys(args)
    return inspect_each(args, args.names, api.inspect_secret)


def _print_public_keys(args: Namespace) -> int:
    connection = connect(args)
    keys: list[dict[str, str]] = []

    def fetch_public_key(name: str) -> None:
        versions = connection.send(api.list_versions(name))["versions"]
        found = next((one.get("public_key") for one in versions if one["state"] == "primary"), "")
        if not found:
            raise NotFound(
                f"no public key of secret {name} is stored: only keys that a manager generated "
                "after `strongroom upgrade finish` have one; for other keys, see "
                "docs/how-to/export.md#the-public-half-of-a-key"
            )
        keys.append({"name": name, "public_key": found})

    code = for_each(args.names, fetch_public_key)
    if args.format == "json":
        print_json(keys if len(args.names) > 1 else keys[0])
    else:
        for line in (line for key in keys for line in key["public_key"].splitlines()):
            say(line)
    return code


def _rotate(args: Namespace) -> int:
    from strongroom.cluster.cli.rollout import change_of, follow
    from strongroom.cluster.client.credentials import read_secret_value

    if args.give_up:
        return secret_rotation.give_up(args)
    if args.generate is not None:
        return secret_versions.rotate(args)
    value = read_secret_value(args.file)
    connection = connect(args)
    terms = terms_of(args)
    request = api.rotate_secret(
        args.name,
        body=value,
        expires_in_s=terms.expires_in_s,
        expires_at=terms.expires_at,
        overlap_s=terms.overlap_s,
        parallelism=args.parallelism,
        delay_s=args.delay,
        canary=args.canary,
        monitor_s=args.monitor,
        patience_s=args.patience,
        on_failure=args.on_failure,
    )
    response = connection.send(request)
    secret_versions.warn_of_hook(response)
    secret_versions.warn_if_exposed(response)
    return follow(args, connection, change_of(response), f"version {response['version']}")


def _label(args: Namespace) -> int:
    return change_labels(args, "secret", lambda body: api.label_secret(args.name, body=body))


def _remove(args: Namespace) -> int:
    return remove_each(args, "secret", api.remove_secret, _warn_of_unrevoked)


def _warn_of_unrevoked(removed: api.SecretRemoved) -> None:
    if versions := removed.get("not_revoked"):
        warn(
            f"version {cell(versions)} of secret {removed['name']} was not revoked by its hook: "
            "the third party may accept it until you revoke it there"
        )
