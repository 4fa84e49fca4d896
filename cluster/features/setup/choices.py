"""Decides what this machine becomes: from the flags, an earlier run, and what is on the machine."""

import socket
import sys
import tomllib
from argparse import Namespace
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from strongroom.cluster import config
from strongroom.cluster.client.credentials import pinned_root, read_credential
from strongroom.cluster.client.output import say
from strongroom.cluster.features.setup import machine, units
from strongroom.cluster.features.setup.record import SETTINGS_DIRECTORY, Goal, Record
from strongroom.cluster.protocol.errors import Conflict, InvalidRequest
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.written_files import read_settings_file

SETTINGS: Final = SETTINGS_DIRECTORY / "manager.toml"
NODE_IDENTITY: Final = Path("/var/lib/strongroom-agent/identity.json")
_DEFAULT_KEY_FILE: Final = "/root/unlock.key"
_QUESTION: Final = """\
The store is encrypted. Who unlocks it after a reboot?
  person   You enter the unlock key; programs wait for their secrets until then.
           Protects a stolen disk and a stolen machine.
  systemd  systemd stores the key as a credential, and everything starts unattended.
           Protects a stolen disk only if this machine has a TPM, and never a stolen machine."""


@dataclass(frozen=True, slots=True)
class Choices:
    """The machine as it is to be."""

    goal: Goal
    name: str
    has_manager: bool
    has_node: bool
    settings: config.Config
    missing_settings: dict[str, str]
    """The required settings that manager.toml does not have yet."""
    engine: str
    """Empty: whichever the cluster has."""
    unlock: str
    """Empty: the way of unlocking stays as it is."""
    unlock_key_file: Path
    docker: bool
    join_addresses: list[str]
    join_token: SecretBytes | None
    dry_run: bool


def choose(args: Namespace, record: Record) -> Choices:
    """Return the choices; raise an error if the flags contradict the machine."""
    settings, missing_settings = _load_settings(args)
    goal = _choose_goal(args, record, settings)
    has_new_manager = goal in {"create", "manager"}
    has_manager = has_new_manager or settings.seal_file.exists()
    has_node = goal in {"create", "worker"} or NODE_IDENTITY.exists()
    if not has_manager and (args.unlock or args.unlock_key_file or args.advertise or args.engine):
        raise InvalidRequest(
            "--unlock, --unlock-key-file, --advertise and --engine are for managers; leave them "
            "out, or join with --role manager"
        )
    if args.name and not (goal or has_manager):
        raise InvalidRequest("this node has joined and keeps its name; leave out --name")
    if args.docker and not has_node:
        raise InvalidRequest(
            "--docker is for nodes; set up the manager without it, then run setup again with "
            "--docker and a worker's token"
        )
    join_token = read_credential(args.token_file, "join token") if args.manager else None
    if join_token is not None:
        pinned_root(join_token)  # refuses a malformed one
    unlock = args.unlock or record.unlock
    if has_new_manager and not unlock:
        unlock = _ask_how_to_unlock(dry_run=args.dry_run)
    default_engines = {"create": record.engine or "sqlite", "manager": "etcd"}
    key_file = Path(args.unlock_key_file or record.unlock_key_file or _DEFAULT_KEY_FILE)
    return Choices(
        goal=goal,
        name=check_name(args.name or settings.name),
        has_manager=has_manager,
        has_node=has_node,
        settings=settings,
        missing_settings=missing_settings,
        engine=args.engine or default_engines.get(goal, ""),
        unlock=unlock,
        unlock_key_file=key_file.absolute(),
        docker=args.docker or record.docker,
        join_addresses=args.manager,
        join_token=join_token,
        dry_run=args.dry_run,
    )


def _choose_goal(args: Namespace, record: Record, settings: config.Config) -> Goal:
    is_manager = settings.seal_file.exists()
    if args.role == "manager":
        return "" if is_manager and record.unfinished != "manager" else "manager"
    if args.manager:
        return "worker"
    is_member = is_manager or NODE_IDENTITY.exists()
    if record.unfinished == "manager" or (record.unfinished == "worker" and not is_member):
        raise Conflict(
            "this machine has begun to join a cluster; repeat that command with --manager and "
            "--token-file, or cancel the join with `sudo strongroom setup --remove`"
        )
    was_manager = bool(record.digests) and (units.DIRECTORY / units.MANAGER).exists()
    if was_manager and not is_manager and record.unfinished != "create":
        raise Conflict(
            f"this machine's manager has no cluster in {settings.data_dir}; if other managers run, "
            "join it again (docs/how-to/managers.md#replace-a-manager), otherwise restore a backup "
            "(docs/how-to/backup.md#restore); to do without that manager, run `sudo strongroom "
            "setup --remove` first"
        )
    return "" if is_member and record.unfinished != "create" else "create"


def _load_settings(args: Namespace) -> tuple[config.Config, dict[str, str]]:
    """Return the manager's settings, and those of them that its file lacks."""
    file = SETTINGS if SETTINGS.exists() else None
    has_peers = args.engine == "etcd" or args.role == "manager"
    required = {
        "name": args.name or socket.gethostname(),
        "advertise": args.advertise or machine.find_own_host(allow_leased=has_peers),
    }
    config.load(file, required)  # explains a malformed file or flag
    written = tomllib.loads(read_settings_file(file)) if file else {}
    for key in required.keys() & written.keys():
        if getattr(args, key) not in {None, written[key]}:
            raise Conflict(
                f"{SETTINGS} sets {key} to {written[key]}, and setup changes no setting; leave out "
                f"--{key}, or edit the file and restart the manager"
            )
    missing = {key: value for key, value in required.items() if key not in written}
    settings = config.load(file, missing)
    if settings.seal_file.exists() and not all(getattr(args, key) for key in missing):
        raise Conflict(
            f"{settings.data_dir} has a manager's data; give the --name and --advertise that this "
            "manager ran with"
        )
    return settings, missing


def _ask_how_to_unlock(*, dry_run: bool) -> str:
    for line in _QUESTION.splitlines():
        say(line)
    if dry_run:
        say("This plan is for --unlock person.")
        return "person"
    while sys.stdin.isatty():
        try:
            answer = input("person or systemd? ").strip().lower()
        except EOFError:
            break
        for way in ("person", "systemd"):
            if answer and way.startswith(answer):
                return way
    raise InvalidRequest("nothing was changed; answer with --unlock person or --unlock systemd")
