"""The flags of `strongroom backup export`."""

from argparse import Namespace

from strongroom.cluster.cli.backups.backup import add_files, add_opening_key, opening_key
from strongroom.cluster.cli.shared.arguments import Verbs, positive


def add_verbs(verbs: Verbs) -> None:
    """Add `backup export`."""
    export = verbs.add_parser(
        "export",
        help="write the values of secrets in a backup to a pipe or a tmpfs, without a cluster",
        description="Verifies the backup, then writes the name, labels and current value of each "
        "secret in a form that `strongroom secret import` reads back exactly. Never writes to a "
        "terminal, a redirected file or a disk. Needs no manager and no context; see "
        "docs/how-to/imports.md#get-your-values-out.",
    )
    add_files(export)
    add_opening_key(export, required=True)
    export.add_repeatable(
        "--secret",
        metavar="NAME",
        help="export only this secret; may be repeated (default: all secrets)",
    )
    export.add_argument(
        "--version",
        type=positive,
        metavar="N",
        help="export this version of one --secret (default: the version that was primary)",
    )
    export.add_argument(
        "--output",
        default="-",
        metavar="DIR",
        help="write one file (0600) for each secret into this new or empty directory on a tmpfs "
        "(default: standard output, which must be a pipe)",
    )
    export.add_switch(
        "--raw", help="write only the bytes of one --secret to the pipe, for another program"
    )
    export.set_defaults(run=_export)


def _export(args: Namespace) -> int:
    from strongroom.cluster.features.backup_export.writing import export_secrets

    return export_secrets(args, lambda: opening_key(args))
