"""`strongroom doctor`: checks how well this manager and its machine protect secrets.

The command changes nothing. It inspects the machine directly, and asks the manager about the
cluster over the admin socket. It exits with 1 if a check finds something insecure.
"""

import os
from argparse import Namespace
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

from strongroom.cluster.cli.shared.arguments import Parser, add_admin_socket, add_format
from strongroom.cluster.client.cluster_flag import note_local_manager
from strongroom.cluster.client.context_files import read_settings
from strongroom.cluster.client.output import ExitCode, cell, is_for_people, print_json, say
from strongroom.cluster.host.checks import Check, Strength, weakest
from strongroom.cluster.protocol.api import admin as api
from strongroom.cluster.protocol.api.status import Engine
from strongroom.cluster.protocol.dev_paths import get_dev_directory
from strongroom.cluster.protocol.errors import ClusterError

if TYPE_CHECKING:
    from strongroom.cluster.config import Config

_LEVELS = {"weak": Strength.WEAK, "unhealthy": Strength.INSECURE}


def add_commands(parser: Parser) -> None:
    """Add the flags of `strongroom doctor`."""
    parser.add_argument("--config", metavar="FILE", help="the manager's TOML configuration file")
    parser.add_argument(
        "--data-dir",
        metavar="DIR",
        help="the manager's data directory (default: /var/lib/strongroom)",
    )
    parser.add_argument(
        "--run-dir",
        metavar="DIR",
        help="the manager's directory for sockets (default: /run/strongroom)",
    )
    parser.add_argument(
        "--unlock-key-file",
        metavar="FILE",
        help="the file from which the manager reads its unlock key, if it unlocks automatically",
    )
    add_admin_socket(parser)
    parser.set_defaults(admin_socket=None)
    add_format(parser)
    parser.set_defaults(run=_doctor)


def _doctor(args: Namespace) -> int:
    from strongroom.cluster.cli.shared.closed_ports import load_closed_settings
    from strongroom.cluster.features.doctor.machine import (
        directory_checks,
        homes,
        left_behind_checks,
        machine_checks,
    )
    from strongroom.cluster.host.system import Clock

    clock = Clock()
    config = _config(args)
    owner = config.data_dir.stat().st_uid if config.data_dir.is_dir() else os.geteuid()
    places = () if get_dev_directory() else homes()  # a dev cluster has no keys in a home
    closed = load_closed_settings()
    is_closed = closed is not None and closed.data_dir == config.data_dir
    checks = [
        *machine_checks(),
        *directory_checks(config.data_dir, config.run_dir, config.unlock_key_file, owner, clock),
        *left_behind_checks(
            places,
            read_settings().directory,
            config.data_dir,
            clock.now_s(),
            has_open_ports=not is_closed,
        ),
        *_manager_checks(args.admin_socket or str(config.admin_socket)),
    ]
    if args.format == "json":
        print_json([asdict(check) for check in checks])
    elif is_for_people(args):
        _print_wrapped(checks)
    else:
        for check in checks:
            say(f"{check.strength:<9} {check.name:<24} {check.detail}")
    return ExitCode.FAILED if weakest(checks) is Strength.INSECURE else ExitCode.DONE


def _print_wrapped(checks: list[Check]) -> None:
    from strongroom.cluster.client.terminal import Span, Tone, write_wrapped

    tones = {Strength.SECURE: Tone.GOOD, Strength.WEAK: Tone.WARN}
    for check in checks:
        strength = Span(f"{check.strength:<10}", tones.get(check.strength, Tone.BAD))
        write_wrapped(Span(f"{check.name}:", Tone.STRONG), check.detail, first=strength)


def _config(args: Namespace) -> Config:
    from strongroom.cluster import config

    file = Path(args.config) if args.config else None
    flags = {
        "data_dir": args.data_dir,
        "run_dir": args.run_dir,
        "unlock_key_file": args.unlock_key_file,
    }
    if file is None:
        # Required by the configuration, but no check depends on them.
        flags |= {"name": "doctor", "advertise": "localhost"}
    return config.load(file, flags)


def _manager_checks(socket_path: str) -> Iterator[Check]:
    """Query the local manager, and yield the check results for the manager and its cluster."""
    from strongroom.cluster.client import admin_socket
    from strongroom.cluster.client.finding_report import format_line, merge_findings

    try:
        status = admin_socket.send(socket_path, api.read_local_status())
    except ClusterError as error:
        yield Check("manager", Strength.WEAK, error.message)
        return
    note_local_manager(socket_path, is_serving=status["state"] == "serving")
    yield _manager(status)
    if (cluster := status.get("cluster")) is None:
        return
    engine = cluster["engine"]
    findings = merge_findings(cluster["findings"])
    for finding in findings:
        level = _LEVELS.get(cell(finding.get("level")), Strength.WEAK)
        yield Check("cluster", level, format_line(finding))
    if not findings:
        yield Check("cluster", Strength.SECURE, "nothing is unhealthy or weak")
    yield _engine(engine)
    try:
        found = admin_socket.send(socket_path, api.check_members())
    except ClusterError as error:
        yield Check("members", Strength.WEAK, error.message)
        return
    for row in found["checks"]:
        strength = Strength(row["strength"])
        yield Check(row["name"], strength, row["detail"])


def _manager(status: api.LocalStatus) -> Check:
    state, reason = cell(status.get("state")), cell(status.get("reason"))
    if status.get("ready") is True:
        return Check("manager", Strength.SECURE, "serving")
    if state == "serving":
        return Check("manager", Strength.INSECURE, f"serving, but not ready: {reason}")
    if state == "waiting":
        return Check("manager", Strength.WEAK, status["step"])
    hint = "; run `strongroom unlock` on it" if state == "locked" else ""
    return Check("manager", Strength.WEAK, f"{state}{hint}")


def _engine(engine: Engine) -> Check:
    """Return a passing check that shows the storage engine's version and size.

    Problems with the storage engine are reported by the separate cluster checks.
    """
    version = f"{cell(engine.get('kind'))} {cell(engine.get('version'))}"
    size = engine["size_bytes"] // 1024**2
    quota = engine["quota_bytes"] // 1024**2
    space = f"{size} of {quota} MiB" if quota else f"{size} MiB"
    return Check("engine", Strength.SECURE, f"{version}, {space}")
