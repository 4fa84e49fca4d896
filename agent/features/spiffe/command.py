"""`strongroom-agent spiffe`: serves the SPIFFE Workload API for one service.

The command runs until it receives SIGTERM or SIGINT.
"""

import argparse
import json
import os
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from strongroom.agent.cli.exec import advise_on_agent
from strongroom.agent.host import linux
from strongroom.agent.output import OK, USAGE, code_of, fail, log_to_stderr
from strongroom.agent.workload.call import Refused, call
from strongroom.agent.workload.demands import add_label_argument, check_description
from strongroom.cluster.host import memory
from strongroom.cluster.protocol.dev_paths import get_default_path
from strongroom.cluster.protocol.dumps import forbid_dumps
from strongroom.cluster.protocol.parsing import path_flag

if TYPE_CHECKING:
    import asyncio

DEFAULT_RUN_DIRECTORY = Path(get_default_path("/run/strongroom-agent"))
SOCKET = "spiffe.sock"
LOOK_PERIOD_S = 0.5


@dataclass(frozen=True, slots=True)
class _Place:
    """Where the SPIFFE server reads a service's files, and where it creates its socket.

    `owner` is the uid and gid that should own the socket. None means the user of this process.
    """

    files: Path
    socket: Path
    owner: tuple[int, int] | None
    mounted_at: Path | None = None
    """The mount point of the service's tmpfs, or None if the user passed `--files`.

    The server stops if another tmpfs is mounted there.
    """


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the flags of `spiffe`."""
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument(
        "--service",
        metavar="NAME",
        help="the service on this node to serve the API for; needs root",
    )
    source.add_argument(
        "--files",
        type=path_flag,
        metavar="DIR",
        help="directory with the service's files, if this command runs inside the service; needs "
        "--socket",
    )
    add_label_argument(parser)
    parser.add_argument(
        "--run-dir",
        type=path_flag,
        default=DEFAULT_RUN_DIRECTORY,
        metavar="DIR",
        help="the agent's --run-dir (default: %(default)s)",
    )
    parser.add_argument(
        "--socket",
        type=path_flag,
        metavar="PATH",
        help="where to listen (default: spiffe.sock beside the service's workload socket)",
    )


def run(arguments: argparse.Namespace) -> int:
    """Serve the SPIFFE Workload API until a signal arrives. Return 0 after a clean shutdown."""
    if arguments.label and arguments.files is not None:
        return fail("--label goes with --service", USAGE)
    try:
        place = _find_place(arguments)
    except Refused as refusal:
        return fail(str(refusal), code_of(refusal.code))
    except (OSError, ValueError) as error:
        return fail(f"{error}; {advise_on_agent(arguments.run_dir)}")
    if place is None:
        return fail("--files needs --socket", USAGE)
    return _serve(place)


def _find_place(arguments: argparse.Namespace) -> _Place | None:
    if arguments.files is not None:
        if arguments.socket is None:
            return None
        return _Place(arguments.files, arguments.socket, None)
    description = _describe(arguments)
    match description:
        case {
            "uid": int(uid),
            "gid": int(gid),
            "mount_path": str(mount_path),
            "workload_socket": str(workload_socket),
        }:
            beside = Path(workload_socket).parent / SOCKET
            mounted_at = Path(mount_path)
            # A descriptor, not a path: another service may get the path before this process ends.
            directory_fd = os.open(mounted_at, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            if arguments.label and _describe(arguments)["service_id"] != description["service_id"]:
                raise Refused("service_not_found", "the service was replaced; start this again")
            files = Path(f"/proc/self/fd/{directory_fd}")
            return _Place(files, arguments.socket or beside, (uid, gid), mounted_at)
        case _:
            raise ValueError("the agent's answer is not understood")


def _describe(arguments: argparse.Namespace) -> dict[str, object]:
    description = json.loads(call(arguments.run_dir / "control.sock", "service", arguments.service))
    if not isinstance(description, dict):
        raise ValueError("the agent's answer is not understood")  # noqa: TRY004
    check_description(arguments.service, description, arguments.label)
    return description


def _serve(place: _Place) -> int:
    import asyncio

    from strongroom.agent.host.hardening import harden_process
    from strongroom.cluster.protocol.errors import ClusterError
    from strongroom.cluster.protocol.printable import preload_error_layout

    preload_error_layout()  # the service's user may not read where it is installed
    log_to_stderr()
    harden_process()
    try:
        replaced = asyncio.run(_serve_until_signalled(place))
    except ClusterError as error:
        return fail(error.message)
    except OSError as error:
        return fail(f"{error.filename or place.socket}: {error.strerror}")
    if replaced:
        return fail(
            f"{place.mounted_at} was mounted again, maybe for another service; restart this command"
        )
    return OK


async def _serve_until_signalled(place: _Place) -> bool:
    """Serve the SPIFFE Workload API until SIGTERM or SIGINT arrives.

    The server also stops if the service's tmpfs is replaced, because the new tmpfs could belong to
    another service. Returns True only in that case.
    """
    import asyncio

    import structlog

    from strongroom.agent.features.spiffe.server import serve
    from strongroom.cluster.host.daemon import handle_signals

    stop = handle_signals(structlog.get_logger(__name__).warning)
    looking = asyncio.create_task(_stop_when_replaced(place, stop))
    try:
        await serve(place.files, place.socket, stop, lambda: _switch_to_service_user(place))
    finally:
        looking.cancel()
    return looking.done()


async def _stop_when_replaced(place: _Place, stop: asyncio.Event) -> None:
    import asyncio

    while not _is_replaced(place):  # noqa: ASYNC110  # nothing signals it
        await asyncio.sleep(LOOK_PERIOD_S)
    stop.set()


def _is_replaced(place: _Place) -> bool:
    if place.mounted_at is None:
        return False
    try:
        found, around = place.mounted_at.stat().st_dev, place.mounted_at.parent.stat().st_dev
    except OSError:
        return False
    return found not in {around, place.files.stat().st_dev}


def _switch_to_service_user(place: _Place) -> None:
    """Make the service's user own the SPIFFE socket, then drop privileges to that user."""
    if place.owner is None or place.owner[0] == os.geteuid():
        return
    uid, gid = place.owner
    memory.keep_without_root()
    os.chown(place.socket, uid, gid)
    os.setgroups([])
    os.setresgid(gid, gid, gid)
    os.setresuid(uid, uid, uid)
    linux.prctl(linux.PR_SET_NO_NEW_PRIVS, 1)
    # After a change of uid the kernel resets this to its default, which may allow dumps.
    forbid_dumps()
