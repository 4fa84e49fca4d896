"""`strongroom-agent doctor`: checks how well this node can protect secrets.

Changes nothing. The exit code is 1 if a check finds something insecure.
"""

import argparse
import json
import os
import resource
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from strongroom.agent.host import linux
from strongroom.agent.host.id_owners import owners_within
from strongroom.agent.mounts.proof import prove
from strongroom.agent.output import FAILED, print_result
from strongroom.agent.programs.confinement import seccomp
from strongroom.agent.workload.call import Refused, call
from strongroom.cluster.host import memory, swap
from strongroom.cluster.host.checks import Check, Strength, check_if, weakest
from strongroom.cluster.protocol.dev_paths import get_default_path
from strongroom.cluster.protocol.parsing import flag, path_flag
from strongroom.cluster.protocol.printable import printable
from strongroom.cluster.protocol.service_ids import IdRange

_OLDEST_KERNEL = (5, 12)
_NAMED = 3
_CONTROL_SOCKET = "/run/strongroom-agent/control.sock"
_DATA_DIRECTORY = "/var/lib/strongroom-agent"
_MIB = 1024**2


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the flags of `doctor`."""
    parser.add_argument(
        "--format",
        choices=("table", "json"),
        default="table",
        help="output format (default: table)",
    )
    parser.add_argument(
        "--volume",
        type=path_flag,
        action="append",
        default=[],
        metavar="DIR",
        help="also check this tmpfs volume, as used with `run --mounts given`; repeatable",
    )
    parser.add_argument(
        "--service-ids",
        type=flag(IdRange.parse),
        default=IdRange(),
        metavar="FIRST-LAST",
        help="the range of uids and gids for services, from `strongroom service ids` (default: "
        "20000-59999)",
    )


def run(arguments: argparse.Namespace) -> int:
    """Run and print the node's security checks. Return 1 if any result is "insecure"."""
    checks = [*(check() for check in _CHECKS), _check_service_ids(arguments.service_ids)]
    status = _fetch_status()
    checks += [*_disk_checks(status), *_session_checks(status)]
    for volume in arguments.volume:
        checks += _volume_checks(volume)
    if arguments.format == "json":
        code = print_result(json.dumps([asdict(check) for check in checks]) + "\n")
    else:
        lines = (f"{check.strength:<9} {check.name:<14} {check.detail}\n" for check in checks)
        code = print_result("".join(lines))
    return FAILED if weakest(checks) is Strength.INSECURE else code


def _check_kernel() -> Check:
    release = os.uname().release
    numbers = release.split("-")[0].split(".")[:2]
    good = tuple(int(number) for number in numbers) >= _OLDEST_KERNEL
    no = f"Linux {release}; kernel mounts and exec need 5.12, given volumes work"
    return check_if("kernel", good=good, yes=f"Linux {release}", no=no)


def _check_capabilities() -> Check:
    return check_if(
        "capabilities",
        good=memory.has_capability(linux.CAP_SYS_ADMIN),
        yes="may mount: kernel mounts and exec work",
        no="may not mount (CAP_SYS_ADMIN); each service needs a given volume, and exec is off",
    )


def _check_swap() -> Check:
    swaps = ", ".join(memory.active_swaps())
    no = f"active on {swaps}; memory that is not locked can reach it"
    return check_if("swap", good=not swaps, yes="none", no=no)


def _check_memory_lock() -> Check:
    no = memory.lock_refusal()
    return check_if("memory lock", good=not no, yes="permitted", no=no)


def _check_core_dumps() -> Check:
    try:
        pattern = Path("/proc/sys/kernel/core_pattern").read_text().strip()
    except FileNotFoundError:
        return Check("core dumps", Strength.SECURE, "this kernel writes none")
    where = "a program" if pattern.startswith("|") else "a file"
    limit = resource.getrlimit(resource.RLIMIT_CORE)[0]
    no = f"other programs' dumps go to {where} ({pattern}); the agent and exec turn theirs off"
    # 1 byte fits no dump. A program ignores 0, but not 1.
    good = limit == 1 or (limit == 0 and not pattern.startswith("|"))
    return check_if("core dumps", good=good, yes="off", no=no)


def _check_peer_liveness() -> Check:
    ours, theirs = socket.socketpair(socket.AF_UNIX)
    pidfd = None
    with ours, theirs, suppress(OSError):
        pidfd = linux.peer_pidfd(ours)
    if pidfd is not None:
        os.close(pidfd)
    no = "SO_PEERPIDFD is missing (Linux 6.5); only the socket's path and uid identify a peer"
    return check_if(
        "attestation",
        good=pidfd is not None,
        yes="SO_PEERPIDFD proves that the peer still runs",
        no=no,
    )


def _check_seccomp() -> Check:
    actions = Path("/proc/sys/kernel/seccomp/actions_avail")
    good = seccomp.is_supported() and actions.exists() and "errno" in actions.read_text()
    no = f"no filter for {os.uname().machine} or in this kernel; exec runs without one"
    return check_if("seccomp", good=good, yes="supported", no=no)


def _check_clock() -> Check:
    no = "not synchronised, but certificates depend on it; run chrony or timesyncd"
    good = linux.clock_is_synchronised()
    return check_if("clock", good=good, yes="synchronised", no=no)


def _check_service_ids(ids: IdRange) -> Check:
    found = list(owners_within(ids.first, ids.last))
    more = f" and {len(found) - _NAMED} more" if len(found) > _NAMED else ""
    no = f"{', '.join(found[:_NAMED])}{more}: services with these ids are refused on this node"
    yes = f"{ids} are unused"
    return check_if("service ids", good=not found, yes=yes, no=no)


def _fetch_status() -> Mapping[str, object]:
    """Return the agent's status, or an empty dict if the default control socket is unreachable."""
    try:
        return dict(json.loads(call(get_default_path(_CONTROL_SOCKET), "status")))
    except (OSError, Refused, ValueError):
        return {}


def _disk_checks(status: Mapping[str, object]) -> list[Check]:
    """Check that the agent has enough disk space to save its state.

    `status` is the running agent's status report. Returns one `Check`, or an empty list if the
    agent's data directory cannot be examined.
    """
    if failure := status.get("write_failure"):
        return [Check("disk space", Strength.WEAK, printable(str(failure)))]
    directory = str(status.get("data_dir") or get_default_path(_DATA_DIRECTORY))
    try:
        disk = os.statvfs(directory)
    except OSError:
        return []
    free_mib = disk.f_bavail * disk.f_frsize // _MIB
    yes = f"{free_mib} MiB are free in {directory}"
    no = f"the disk of {directory} is full; free space on it"
    return [check_if("disk space", good=free_mib > 0, yes=yes, no=no)]


def _session_checks(status: Mapping[str, object]) -> list[Check]:
    """Check that the agent is connected to a manager. Return no checks if `status` is empty."""
    if not status:
        return []
    reason = printable(str(status.get("last_error") or "its log has the reason"))
    no = f"the agent has no session with a manager; {reason}"
    return [check_if("session", good=status.get("synced") is True, yes="open", no=no)]


def _volume_checks(volume: Path) -> list[Check]:
    try:
        directory = os.open(volume, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    except OSError as error:
        return [Check(str(volume), Strength.INSECURE, f"{error.strerror}")]
    with linux.closing(directory):
        proof = prove(directory, str(volume))
    return [Check(f"{volume} {c.name}", c.strength, c.detail) for c in proof.checks]


_CHECKS: tuple[Callable[[], Check], ...] = (
    _check_kernel,
    _check_capabilities,
    swap.check_noswap,
    _check_swap,
    _check_memory_lock,
    _check_core_dumps,
    _check_peer_liveness,
    _check_seccomp,
    _check_clock,
)
