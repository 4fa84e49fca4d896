"""`strongroom secret`: manages secrets. Values are read from files or standard input, and no
command prints them."""

from argparse import Namespace

from strongroom.cluster.cli import secret_rotation, secret_versions
from strongroom.cluster.cli.arguments import (
    Parser,
    Verbs,
    add_connection,
    add_label_change,
    add_labels,
    add_signing_policy,
    add_waiting,
    refuse_flag,
    verbs_of,
)
from strongroom.cluster.cli.bulk import add_filter, inspect, labels_query, matching
from strongroom.cluster.cli.exposure import add_where
from strongroom.cluster.cli.secret_versions import (
    SCHEDULE,
    add_generation,
    add_give_up,
    add_schedule,
    add_terms,
    add_version_verbs,
    terms_query,
)
from strongroom.cluster.cli.update_flags import add_policy_flags, policy_query
from strongroom.cluster.client.connection import connect, path_of
from strongroom.cluster.client.output import (
    ExitCode,
    complain,
    print_result,
    print_rows,
    warn,
)
from strongroom.cluster.protocol import answers

_COLUMNS = (
    ("NAME", "name"),
    ("VERSION", "primary"),
    ("SIZE", "size"),
    ("USED BY", "used_by"),
    ("LABELS", "labels"),
    ("EXPIRES", "expires_at"),
    ("UPDATED", "updated_at"),
)


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom secret`."""
    verbs = verbs_of(parser)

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
    refuse_flag(
        create,
        "--template-driver",
        "secrets cannot be templates; use `strongroom config create --template` to insert secrets "
        "into a file",
    )
    add_waiting(create)
    add_connection(create)
    create.set_defaults(run=_create)

    _add_import(verbs)

    ls = verbs.add_parser("ls", help="list secrets")
    add_filter(ls, "secrets")
    add_connection(ls)
    ls.set_defaults(run=_list)

    shown = verbs.add_parser("inspect", help="show a secret's versions and what uses it")
    shown.add_argument("names", metavar="NAME", nargs="+", help="one or more secret names")
    add_connection(shown)
    shown.set_defaults(run=_inspect)

    add_where(verbs)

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


def _add_import(verbs: Verbs) -> None:
    imported = verbs.add_parser(
        "import",
        help="import secrets from a .env file, a directory, Kubernetes or Vault",
        description="Imports a .env file (read as docker compose reads it), the files in a "
        "directory, Kubernetes Secrets in YAML, or the output of `vault kv get "
        "-format=json`. Before anything is stored, the input is validated and "
        "compared with the secrets that you can see. A name that another team uses is "
        "detected only when it is stored: that value is skipped, and the exit code is "
        "1. Run the command again to complete an interrupted import.",
    )
    imported.add_argument(
        "file", metavar="FILE", help="the file or directory to import; - is standard input"
    )
    imported.add_argument(
        "keys",
        metavar="KEY",
        nargs="*",
        help="import only these entries, named as in the file; for Kubernetes, SECRET-KEY",
    )
    imported.add_argument(
        "--from",
        dest="form",
        choices=("env", "kubernetes", "vault"),
        help="the file's format (default: detected from its content)",
    )
    imported.add_argument(
        "--dry-run",
        action="store_true",
        help="only show what would be imported; does not check your permissions, or names that "
        "other teams use",
    )
    imported.add_argument(
        "--rotate", action="store_true", help="rotate existing secrets to the values in the file"
    )
    imported.add_argument(
        "--prefix", default="", metavar="TEXT", help="add this prefix to the name of each secret"
    )
    imported.add_argument(
        "--keep-names",
        action="store_true",
        help="keep names such as DB_PASSWORD instead of converting them to db-password",
    )
    add_labels(imported, help_text="set a label on new secrets")
    add_connection(imported)
    imported.set_defaults(run=_import)


def _import(args: Namespace) -> int:
    from strongroom.cluster.cli.importing import run

    return run(args)


_VALUE_HELP = "The value is read from FILE or from standard input, never from an argument."


def _create(args: Namespace) -> int:
    from strongroom.cluster.cli.signing_policy import policy_for_new

    wrong = secret_versions.contradiction(args)
    if wrong:
        return complain(wrong, ExitCode.USAGE)
    with policy_for_new(args, "secret"):
        if args.generate is not None and args.file is None:
            answer = secret_versions.generate(args)
        else:
            answer = _create_given(args)
            secret_versions.warn_if_exposed(answer)
    if secret_versions.has_schedule(args):
        return secret_versions.schedule_new(args, connect(args), answer)
    print_result(args, answer, f"secret {args.name} created, version 1", "name")
    return ExitCode.DONE


def _create_given(args: Namespace) -> answers.Answer:
    from strongroom.cluster.client.credentials import read_secret_value

    value = read_secret_value(args.file)
    labels = [("label", f"{key}={item}") for key, item in args.label]
    query = [("name", args.name), *labels, *terms_query(args)]
    return connect(args).write("POST", "/v1/secrets", query=query, value=value)


def _list(args: Namespace) -> int:
    secrets = matching(
        args.filter, connect(args).rows("/v1/secrets", "secrets", labels_query(args.filter))
    )
    rows = secrets if args.format == "json" else [{**row, **_primary(row)} for row in secrets]
    print_rows(args, rows, _COLUMNS)
    for row in secrets if args.format == "table" and not args.quiet else ():
        if row.get("must_rotate"):
            warn(f"secret {row.get('name')} {row['must_rotate']}")
        rotation = row.get("rotation")
        if isinstance(rotation, dict) and rotation.get("failing"):
            name = row.get("name")
            warn(
                f"the rotation of secret {name} fails: {rotation.get('error')}; see "
                f"`strongroom secret rotation {name}`"
            )
    return ExitCode.DONE


def _inspect(args: Namespace) -> int:
    return inspect(args, connect(args), args.names, lambda name: path_of("secrets", name))


def _rotate(args: Namespace) -> int:
    from strongroom.cluster.cli.rollout import follow
    from strongroom.cluster.client.credentials import read_secret_value

    if args.give_up:
        return secret_rotation.give_up(args)
    if args.generate is not None:
        return secret_versions.rotate(args)
    value = read_secret_value(args.file)
    connection = connect(args)
    path = path_of("secrets", args.name, "versions")
    query = [*terms_query(args), *policy_query(args)]
    answer = connection.write("POST", path, query=query, value=value)
    secret_versions.warn_of_hook(answer)
    secret_versions.warn_if_exposed(answer)
    return follow(args, connection, answer, f"version {answers.number(answer, 'version')}")


def _label(args: Namespace) -> int:
    from strongroom.cluster.cli.bulk import change_labels

    return change_labels(args, "secret")


def _remove(args: Namespace) -> int:
    from strongroom.cluster.cli.bulk import remove_each

    return remove_each(args, "secret")


def _primary(secret: answers.Answer) -> answers.Answer:
    """Return number and size of the primary version, and who uses it, for the table."""
    used_by = answers.counted(secret, "used_by")
    for version in answers.rows(secret, "versions"):
        if version.get("state") == "primary":
            number, size = version.get("number"), version.get("size")
            return {"primary": number, "size": size, **used_by}
    return used_by
