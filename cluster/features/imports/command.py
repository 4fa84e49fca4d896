"""The flags of `strongroom secret import`."""

from argparse import Namespace

from strongroom.cluster.cli.shared.arguments import Verbs, add_labels, add_waiting, set_api_handler


def add_verbs(verbs: Verbs) -> None:
    """Add `import` to the verbs of `strongroom secret`."""
    imported = verbs.add_parser(
        "import",
        help="import secrets from a .env file, a directory, Kubernetes or Vault",
        description="Imports a .env file (read as docker compose reads it), the files in a "
        "directory, Kubernetes Secrets in YAML, or the output of `vault kv get "
        "-format=json`. Before anything is stored, the input is validated and "
        "compared with the secrets that you can see. A name that another team uses is "
        "detected only when it is stored: that value is skipped, and the exit code is "
        "1. Run the command again to complete an interrupted import. It waits for the "
        "nodes only with --service or --timeout.",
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
        choices=("env", "kubernetes", "vault", "yaml"),
        help="the file's format (default: detected from its content); yaml is flat YAML or JSON "
        "with NAME: VALUE, and is never detected",
    )
    imported.add_switch(
        "--dry-run",
        help="only show what would be imported; does not check your permissions, or names that "
        "other teams use",
    )
    imported.add_switch(
        "--rotate",
        help="rotate existing secrets to the values in the file, also those that were rotated "
        "since the last import; name the KEYs that you changed",
    )
    imported.add_argument(
        "--service",
        metavar="NAME",
        help="also create or extend this service, with each file named as its variable, and wait "
        "for its nodes; see `strongroom-agent exec --secrets-as-env --restart-on-change`",
    )
    imported.add_switch(
        "--templates",
        help="with --service: store an entry that uses another, such as URL=...${PASSWORD}..., as "
        "a template that follows the other's rotations; also converts an earlier import",
    )
    imported.add_argument(
        "--prefix",
        metavar="TEXT",
        help="add this prefix to the name of each secret (default with --service: NAME-)",
    )
    imported.add_switch(
        "--keep-names",
        help="keep names such as DB_PASSWORD instead of converting them to db-password",
    )
    add_labels(
        imported, help_text="set a label on new secrets and services; existing ones must have it"
    )
    add_waiting(imported)
    set_api_handler(imported, _import)


def _import(args: Namespace) -> int:
    from strongroom.cluster.features.imports.importing import run

    return run(args)
