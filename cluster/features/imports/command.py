"""The flags of `strongroom secret import`."""

from argparse import Namespace

from strongroom.cluster.cli.shared.arguments import (
    Verbs,
    add_labels,
    add_waiting,
    not_empty,
    set_api_handler,
)


def add_verbs(verbs: Verbs) -> None:
    """Add `import` to the verbs of `strongroom secret`."""
    imported = verbs.add_parser(
        "import",
        help="import secrets from a .env file, a directory, Kubernetes or Vault",
        description="Imports a .env file (read as docker compose reads it), the files in a "
        "directory, a flat JSON object, Kubernetes Secrets in YAML, or the output of `vault kv "
        "get -format=json`, and waits for the nodes. It stores the file's edits, or exits with an "
        "error. An entry that has not been edited since its last import is skipped if its secret "
        "was rotated meanwhile. Before anything is stored, the input is validated and compared "
        "with the secrets that you can see. A name that another team uses is detected only when "
        "it is stored: that value is left out, and the exit code is 1. Run the command again to "
        "complete an interrupted import.",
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
        help="the file's format (default: detected from its content); yaml is flat YAML with "
        "NAME: VALUE, which is never detected",
    )
    imported.add_switch("--dry-run", help="only show what would be imported, or refused")
    imported.add_switch(
        "--rotate",
        help="rotate existing secrets to the edited values; with KEYs, or for an export, also "
        "replace values that were rotated since the last import",
    )
    imported.add_switch(
        "--raw",
        help="store the files of a directory byte for byte, even a blank line or a final line "
        "break; accept values that look like another tool's placeholder",
    )
    imported.add_argument(
        "--service",
        type=not_empty,
        metavar="NAME",
        help="also create or extend this service, with each file named as its variable; see "
        "`strongroom-agent exec --secrets-as-env --restart-on-change`",
    )
    imported.add_switch(
        "--templates",
        help="with --service: also turn an entry that an earlier import stored as one secret into "
        "a template, if it uses another, as URL=...${PASSWORD}... does; a new entry always "
        "becomes one",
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
