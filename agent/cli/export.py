"""`strongroom-agent export`: lists a service's files on this node, or writes one file to a pipe.

Use it to recover secret values that are missing after the cluster was restored from a backup. The
command reads the service's tmpfs directly, as root always can, so it needs neither a running agent
nor a manager.
"""

import argparse
import os
import stat
import sys
from pathlib import Path

from strongroom.agent.cli.ls import format_table
from strongroom.agent.config import DEFAULT_RUN_DIRECTORY
from strongroom.agent.mounts.file_sets import decode_manifest
from strongroom.agent.output import NOT_FOUND_OR_NOT_PERMITTED, OK, USAGE, fail, print_result
from strongroom.agent.workload.call import Refused, call
from strongroom.agent.workload.demands import add_label_argument, explain_unmet
from strongroom.cluster.protocol.errors import InvalidName
from strongroom.cluster.protocol.ids import check_service_name, check_target
from strongroom.cluster.protocol.parsing import path_flag
from strongroom.cluster.protocol.wire import FileSpec, ServiceAssignment


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the flags of `export`."""
    parser.add_argument("service", metavar="SERVICE", help="a service that has files on this node")
    parser.add_argument(
        "name",
        metavar="NAME",
        nargs="?",
        help="the target (file name), secret or config to write to standard output, which must be "
        "a pipe; of a template, its text is written (default: list the service's files)",
    )
    add_label_argument(parser)
    add_place_arguments(parser)


def add_place_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare `--run-dir` and `--given-root`, which locate the services' files."""
    place = parser.add_mutually_exclusive_group()
    place.add_argument(
        "--run-dir",
        type=path_flag,
        default=DEFAULT_RUN_DIRECTORY,
        metavar="DIR",
        help="the --run-dir of `strongroom-agent run` (default: %(default)s)",
    )
    place.add_argument(
        "--given-root",
        type=path_flag,
        metavar="DIR",
        help="the --given-root of an agent with `--mounts given`",
    )


def get_mount_root(arguments: argparse.Namespace) -> Path:
    """Return the parent directory of the services' mounts, as chosen on the command line."""
    root: Path = arguments.given_root or arguments.run_dir / "secrets"
    return root


def run(arguments: argparse.Namespace) -> int:
    """List a service's files, or write one file's stored value to standard output."""
    if arguments.name is not None and not _is_output_a_pipe():
        return fail(
            "a value is written only to a pipe, so that it reaches no disk or screen; add "
            "`| strongroom secret rotate NAME - --raw --already-set` or "
            "`| strongroom secret create NAME - --raw`",
            USAGE,
        )
    root = get_mount_root(arguments)
    try:
        # One generation, even if the agent publishes another meanwhile.
        generation = (root / check_service_name(arguments.service) / "..data").resolve()
        service = decode_manifest((generation / "..manifest").read_bytes())
        if service is None:
            return fail(f"the list of this service's files is damaged; read the files in {root}")
        if unmet := explain_unmet(service.name, service.labels, arguments.label):
            return fail(unmet, NOT_FOUND_OR_NOT_PERMITTED)
        if arguments.name is None:
            return print_result(format_table([_row(service, f) for f in service.files]) + "\n")
        return _write_value(generation, service, arguments.name)
    except InvalidName as error:
        return fail(error.message, USAGE)
    except FileNotFoundError, PermissionError:
        message = (
            f"{root} has no files of this service{_fetch_reason(arguments)}; run this as root, and "
            "check --run-dir or --given-root"
        )
        return fail(message, NOT_FOUND_OR_NOT_PERMITTED)
    except BrokenPipeError:
        raise  # ends the command silently
    except OSError as error:
        return fail(f"{error.strerror}; the value was not written completely")


def _fetch_reason(arguments: argparse.Namespace) -> str:
    """Return " (REASON)" if the agent tells this user why the service has no files, else ""."""
    try:
        call(arguments.run_dir / "control.sock", "service", arguments.service)
    except Refused as refusal:
        return f" ({refusal})"
    except OSError, ValueError:
        pass  # an export needs no agent
    return ""


def _is_output_a_pipe() -> bool:
    mode = os.fstat(sys.stdout.fileno()).st_mode if sys.stdout is not None else 0
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)


def _row(service: ServiceAssignment, file: FileSpec) -> dict[str, object]:
    return {
        "name": file.name,
        "kind": "template" if file.template is not None else "config" if file.config else "secret",
        "version": file.version,
        "target": file.target,
        "uid": service.uid if file.uid is None else file.uid,
        "gid": service.gid if file.gid is None else file.gid,
        "mode": f"{file.mode:04o}",
    }


def _write_value(generation: Path, service: ServiceAssignment, name: str) -> int:
    found = [file for file in service.files if file.target == name] or [
        file for file in service.files if file.name == name
    ]
    if len({(file.secret_id, file.version) for file in found}) != 1:
        problem = "several files" if found else "no file"
        return fail(
            f"the service has {problem} of that name; give a target that `strongroom-agent export "
            f"{service.name}` lists",
            NOT_FOUND_OR_NOT_PERMITTED,
        )
    target = check_target(found[0].target)
    texts = [template.text for template in service.templates if template.target == target]
    rest = memoryview(texts[0] if texts else (generation / target).read_bytes())
    while rest:
        rest = rest[os.write(sys.stdout.fileno(), rest) :]
    return OK
