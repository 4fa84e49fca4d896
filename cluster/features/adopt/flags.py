"""The flags of `strongroom compose adopt`.

The rest of this package is imported only when that command runs.
"""

from argparse import SUPPRESS, ArgumentTypeError, Namespace

from strongroom.cluster.cli.shared import arguments


def add_adopt(verbs: arguments.Verbs) -> None:
    """Add `compose adopt` and its flags."""
    verb = verbs.add_parser(
        "adopt",
        help="move the passwords of a compose project into Strongroom",
        description="By default, prints a plan without secret values and changes nothing. --apply "
        "stores the secrets, creates the services and writes a compose override file. "
        "After `docker compose up -d`, --remove-originals deletes the values from the "
        "project's files. Run it again after an image update. "
        "Needs docker compose 2. See docs/how-to/adopt.md.",
    )
    verb.add_argument(
        "directory",
        nargs="?",
        default=".",
        metavar="DIR",
        help="the compose project's directory (default: the current directory)",
    )
    for flags, what in ((("-f", "--file"), "compose file"), (("--env-file",), "file of variables")):
        verb.add_repeatable(
            *flags,
            metavar="FILE",
            help=f"a {what} in DIR, the same that you pass to docker compose; repeatable",
        )
    verb.add_argument(
        "-p",
        "--project-name",
        default=SUPPRESS,
        metavar="NAME",
        help="the project name that you pass to docker compose (default: as compose chooses it)",
    )
    verb.add_argument(
        "--node",
        type=arguments.not_empty,
        metavar="NAME",
        help="this machine's name in Strongroom (default: its host name, or the only node)",
    )
    step = verb.add_mutually_exclusive_group()
    step.add_argument("--apply", action="store_true", help="carry out the plan")
    step.add_argument(
        "--remove-originals",
        action="store_true",
        help="check the containers and the backup, then remove the moved values from the "
        "project's files",
    )
    restarts = verb.add_mutually_exclusive_group()
    restarts.add_argument(
        "--restart-on-change",
        action="store_true",
        help="restart each container that gets its secrets through a wrapper script when they "
        "change, also if it was moved earlier; the agent needs --engine-socket (default: for newly "
        "moved services, if the node's agent can restart containers)",
    )
    restarts.add_argument(
        "--no-restart-on-change",
        action="store_true",
        help="restart none of these containers, also if it was moved earlier",
    )
    verb.add_repeatable(
        "--hook-network",
        metavar="SERVICE",
        help="add this adopted database to the network on which the small cluster's hooks reach "
        "it; repeatable",
    )
    _add_corrections(verb)
    _add_evidence(verb)
    arguments.add_labels(verb, help_text="set a label on the new secrets, configs and services")
    verb.add_argument(
        "--timeout",
        type=arguments.duration,
        metavar="TIME",
        help="how long --apply waits for the files on the node before it exits with 4 (default: "
        "30s)",
    )
    arguments.add_connection(verb)
    verb.add_argument(
        "--json", dest="format", action="store_const", const="json", default=SUPPRESS,
        help=SUPPRESS,
    )  # fmt: skip
    verb.set_defaults(run=_run)


def _add_corrections(verb: arguments.Parser) -> None:
    verb.add_repeatable(
        "--include", metavar="[SERVICE.]NAME", help="move this variable too; repeatable"
    )
    verb.add_repeatable(
        "--exclude",
        metavar="[SERVICE.]NAME",
        help="do not move this variable, entry of `secrets:` or whole service; repeatable",
    )
    verb.add_repeatable(
        "--harmless",
        metavar="[SERVICE.]NAME",
        help="confirm that the other text of this variable, command, entrypoint or healthcheck "
        "has no secret, so that it may be copied into the override; repeatable",
    )
    verb.add_repeatable(
        "--secret-name",
        type=_assignment,
        metavar="[SERVICE.]NAME=SECRET",
        help="choose a secret's name; equal values that get the same name become one secret, "
        "also after they were moved; repeatable",
    )
    verb.add_argument(
        "--prefix",
        default="",
        metavar="NAME",
        help="prefix for the names of secrets and services (default: the project's name)",
    )


def _add_evidence(verb: arguments.Parser) -> None:
    verb.add_repeatable(
        "--backup",
        metavar="PATH",
        help="for --remove-originals: a directory, in which a new backup is created; or a backup "
        "that contains these secrets, with the flag repeated for its increments",
    )
    keys = verb.add_mutually_exclusive_group()
    for flag, key in (("--unlock-key-file", "an unlock"), ("--recovery-key-file", "a recovery")):
        keys.add_argument(
            flag,
            metavar="FILE",
            help=f"decrypt the backup with {key} key from this file; - is standard input",
        )
    verb.add_switch(
        "--application-works",
        help="confirm that you have tested the application in its recreated containers (default: "
        "ask on a terminal)",
    )


def _assignment(text: str) -> tuple[str, str]:
    selector, _, name = text.partition("=")
    if not selector or not name:
        raise ArgumentTypeError("has the form [SERVICE.]NAME=SECRET")
    return selector, name


def _run(args: Namespace) -> int:
    from strongroom.cluster.features.adopt.command import run

    return run(args)
