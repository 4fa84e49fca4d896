"""The steps that the user should take after `compose adopt`, as sentences and as commands."""

import os
import shlex
import sys
from argparse import Namespace
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from strongroom.cluster.client.cluster_flag import CLUSTER_FLAG, ClusterFlag
from strongroom.cluster.client.expiry import WRAPPED_CONTEXT
from strongroom.cluster.client.output import is_for_people
from strongroom.cluster.features.adopt.project import Project, Tree, services_of
from strongroom.cluster.protocol.printable import printable

_WRAPPED_KEY_FILE: Final = "STRONGROOM_WRAPPED_KEY_FILE"
"""The environment variable that names the file given to `small-cluster start --key`.

The small cluster's wrapper script sets it.
"""


@dataclass(slots=True)
class NextSteps:
    """The user's next steps, both as sentences and as commands to copy."""

    sentences: list[str] = field(default_factory=list)
    """The steps as JSON and a pipe list them, under the key `next`."""
    commands: list[tuple[str, str]] = field(default_factory=list)
    """The steps as (purpose, command) pairs."""

    def add(self, sentence: str, purpose: str, command: str) -> None:
        """Add a step in both forms: as a `sentence`, and as a `command` with its `purpose`."""
        self.sentences.append(sentence)
        self.commands.append((purpose, command))


def list_steps_after_plan(args: Namespace) -> NextSteps:
    """Return the next step after a dry run: repeating the command with `--apply`."""
    flags: list[tuple[str, Sequence[str]]] = [
        ("--node", [args.node] if args.node else []),
        ("--prefix", [args.prefix] if args.prefix else []),
        ("--include", args.include),
        ("--exclude", args.exclude),
        ("--harmless", args.harmless),
        ("--hook-network", args.hook_network),
        ("--secret-name", ["=".join(pair) for pair in args.secret_name]),
        ("--label", ["=".join(pair) for pair in args.label]),
    ]
    words = [word for flag, values in flags for value in values for word in (flag, value)]
    words += ["--restart-on-change"] if args.restart_on_change else []
    words += ["--no-restart-on-change"] if args.no_restart_on_change else []
    steps = NextSteps()
    purpose = "To store the passwords and write the override file, run"
    steps.add(
        "run this command again with --apply",
        purpose,
        f"{_format_adopt(args, args.file)} {shlex.join([*words, '--apply'])}",
    )
    return steps


def list_steps_to_start(project: Project, rewritten: Sequence[str]) -> NextSteps:
    """Return the steps by which the user recreates the containers with the override file.

    `rewritten` lists the services that also need an explicit restart.
    """
    steps, compose = NextSteps(), project.command_line()
    if not project.reads_override and project.has_file_flags:
        steps.sentences.append(explain_override(project))  # the commands below have that flag
    elif not project.reads_override:
        env_file = shlex.quote(project.display_path((*project.env_files, Path(".env"))[0]))
        command = f"printf '\\n%s\\n' {shlex.quote(_list_files(project))} >> {env_file}"
        purpose = "Let compose read the override file"
        steps.add(explain_override(project), purpose, _in_directory(project, command))
    if services := " ".join(dict.fromkeys(rewritten)):
        # Compose sees no change, so `up` does not recreate them.
        restart = f"{compose} restart {services}"
        purpose = "Restart the containers whose wrapper has changed"
        steps.add(f"run `{restart}`", purpose, _in_directory(project, restart))
    steps.add(
        f"run `{compose} up -d`, and try the application",
        "Recreate the containers, and try the application",
        _in_directory(project, f"{compose} up -d"),
    )
    return steps


def list_steps_after_reordering(project: Project, before: Tree, after: Tree) -> list[str]:
    """Return a step if the project's mounts have a new order in the configuration `after`.

    That can happen if several compose files give one service mounts.
    """
    old, new = services_of(before), services_of(after)
    changed = [name for name in old if old[name].get("volumes") != new[name].get("volumes")]
    step = (
        f"the mounts of {', '.join(changed)} have a new order, so the next "
        f"`{project.command_line()} up -d` recreates those containers; run it at a quiet time, "
        "while the cluster runs"
    )
    return [step] if changed else []


def add_removal(steps: NextSteps, args: Namespace, project: Project) -> None:
    """Add the steps for creating a backup and removing the passwords from the project's files."""
    files = list(args.file)
    if files and not project.reads_override:
        files.append(str(project.override))
    remove = f"{_format_adopt(args, files)} --remove-originals"
    backup = ClusterFlag(args.context).add_to_line("strongroom backup create BACKUP")
    key_file = _find_key_file(args)
    steps.sentences.append(f"run `{backup}`")
    steps.add(
        f"if the application works, run `{remove} --backup BACKUP --unlock-key-file KEY_FILE "
        "--application-works`",
        "If it works, save a backup in your home, and remove the passwords from your files"
        + ("" if key_file else "; this asks for the unlock key"),
        f"{remove} --backup ~ --unlock-key-file {shlex.quote(key_file or '-')} --application-works",
    )


def explain_override(project: Project) -> str:
    """Return advice on how to add the override file to the files that compose reads."""
    if project.has_file_flags:
        return f"add `-f {project.display_path(project.override)}` as the last file, here too"
    return f"put the line {_list_files(project)} into .env"


def print_commands(args: Namespace, steps: NextSteps) -> None:
    """Print the command for each of the user's next steps on a separate line.

    If standard output is meant for a program, the commands go to standard error.
    """
    stream = sys.stdout if is_for_people(args) else sys.stderr
    for purpose, command in steps.commands:
        stream.write(f"\n{purpose}:\n  {printable(CLUSTER_FLAG.get().add_to_line(command))}\n")


def _format_adopt(args: Namespace, files: Sequence[str]) -> str:
    """Return the start of a `compose adopt` command to suggest to the user.

    It repeats the arguments in `args` that select the project, and adds each compose file in
    `files` with `-f`. It has `--context` already, because JSON is printed without additions.
    """
    words = ["strongroom", "compose", "adopt"]
    words += [args.directory] if args.directory != "." else []
    words += ["-p", args.project_name] if args.project_name else []
    words += [word for file in files for word in ("-f", file)]
    words += [word for file in args.env_file for word in ("--env-file", file)]
    return ClusterFlag(args.context).add_to_line(shlex.join(words))


def _list_files(project: Project) -> str:
    return f"COMPOSE_FILE={':'.join(map(project.display_path, (*project.files, project.override)))}"


def _in_directory(project: Project, command: str) -> str:
    if project.directory == Path.cwd():
        return command
    return f"(cd {shlex.quote(str(project.directory))} && {command})"


def _find_key_file(args: Namespace) -> str:
    context = args.context or os.environ.get("STRONGROOM_CONTEXT")
    file = os.environ.get(_WRAPPED_KEY_FILE, "")
    return file if context == os.environ.get(WRAPPED_CONTEXT) and os.path.isfile(file) else ""  # noqa: PTH113  # never raises
