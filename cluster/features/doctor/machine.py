"""Checks a manager's machine: memory, clock, directories and forgotten credential files.

The checks write nothing except an unnamed temporary file (O_TMPFILE), to measure how long a disk
flush takes. Results never contain a secret value. Source: proc(5), adjtimex(2), core(5); ADR 0005;
etcd's hardware recommendations (a flush in well under 10 ms).
"""

import ctypes
import json
import os
import pwd
import stat
from collections.abc import Callable, Collection, Iterator, Sequence
from errno import EACCES
from pathlib import Path
from statistics import median
from typing import Final

from strongroom.cluster.host import durable, memory
from strongroom.cluster.host.checks import Check, Strength, check_if
from strongroom.cluster.host.system import Clock

_TIME_ERROR: Final = 5
_CORE: Final = "Max core file size"


def machine_checks() -> list[Check]:
    """Check this machine's swap, memory locking, core dumps and clock."""
    return [check() for check in _CHECKS]


def swap_check(active: Sequence[str]) -> Check:
    """Return a check that passes only if no swap area is active."""
    no = (
        f"active on {', '.join(active)}; a manager locks its memory if permitted, but other "
        "programs do not: turn swap off, or encrypt it with a random key"
    )
    return check_if("swap", good=not active, yes="none", no=no)


def core_dump_check(pattern: str, limits: str) -> Check:
    """Check whether programs on this machine write core dumps.

    The manager itself always disables core dumps. `pattern` is the content of
    /proc/sys/kernel/core_pattern, and `limits` is the content of /proc/PID/limits.
    """
    limit = next(line for line in limits.splitlines() if line.startswith(_CORE)).split()[4]
    piped = pattern.startswith("|")
    where = "a program" if piped else "a file"
    return check_if(
        "core dumps",
        # 1 byte fits no dump. A program ignores 0, but not 1.
        good=limit == "1" or (limit == "0" and not piped),
        yes="off",
        no=f"other programs' dumps go to {where} ({pattern}); the manager turns its own off",
    )


def _swap() -> Check:
    return swap_check(memory.active_swaps())


def _core_dumps() -> Check:
    try:
        pattern = Path("/proc/sys/kernel/core_pattern").read_text().strip()
    except FileNotFoundError:
        return Check("core dumps", Strength.SECURE, "this kernel writes none")
    # The shell's limits, because this process has turned its own core dumps off. A command that an
    # engine starts in a container has no parent there: then those of the container.
    return core_dump_check(pattern, Path(f"/proc/{os.getppid() or 1}/limits").read_text())


def _memory_lock() -> Check:
    no = memory.lock_refusal()
    return check_if(
        "memory lock",
        good=not no,
        yes="permitted in this shell; a service has the limits of its unit",
        no=no,
    )


def _clock() -> Check:
    libc = ctypes.CDLL(None, use_errno=True)
    good = libc.adjtimex(ctypes.create_string_buffer(512)) not in {-1, _TIME_ERROR}
    no = "not synchronised; certificates and leases depend on it: run chrony or timesyncd"
    return check_if("clock", good=good, yes="synchronised", no=no)


_CHECKS: tuple[Callable[[], Check], ...] = (_swap, _memory_lock, _core_dumps, _clock)


# Directories: permissions, file system, free space and speed of the disk.

FLUSHES: Final = 20
FLUSH_BYTES: Final = 4_096
SLOW_FLUSH_S: Final = 0.05
"""The median flush time above which the disk is reported as slow.

A slow disk delays every write, and may disturb leases and leader elections.
"""
LITTLE_BYTES: Final = 1024**3
TOO_LITTLE_BYTES: Final = 128 * 1024**2
MAX_FILES: Final = 10_000
"""The maximum number of files whose owner is checked in one directory tree.

A manager's data directory normally has a few dozen files.
"""
_TMPFS: Final = "tmpfs"
_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


def directory_checks(
    data_dir: Path, run_dir: Path, unlock_key_file: Path | None, owner: int, clock: Clock
) -> list[Check]:
    """Check a manager's directories and unlock key file. `owner` is the manager's uid."""
    checks = [
        _check_private("data directory", data_dir, owner),
        _check_private("run directory", run_dir, owner),
    ]
    if unlock_key_file is not None:
        checks.append(provider_check(unlock_key_file, data_dir, owner))
    if data_dir.is_dir():
        checks += [
            _check_on_disk(data_dir),
            space_check(*_space(data_dir)),
            _check_flush_time(data_dir, clock),
        ]
    return checks


def _check_private(name: str, directory: Path, owner: int) -> Check:
    try:
        wrong = next(_readable_by_others(directory, owner), None)
    except FileNotFoundError:
        return Check(
            name, Strength.WEAK, f"{directory} does not exist; if it is elsewhere, use --config"
        )
    except OSError as error:
        return Check(name, Strength.INSECURE, f"{error.filename}: {error.strerror}; run as root")
    return check_if(
        name,
        good=wrong is None,
        yes=f"only its owner has access to {directory}",
        no=f"other users have access to {wrong}; give it to the manager's user with mode 0700",
        otherwise=Strength.INSECURE,
    )


def _readable_by_others(directory: Path, owner: int) -> Iterator[str]:
    """Yield the paths at or under `directory` that untrusted users might be able to read.

    The trusted users are root and the uid `owner`. Each file is checked for its owner. `directory`
    itself is checked for both its owner and its mode.
    """
    top = directory.stat()
    if not os.access(directory, os.R_OK | os.X_OK):
        raise PermissionError(EACCES, "permission denied", str(directory))
    # The directory may be a link, but not one that another user can point elsewhere.
    owners = {top.st_uid, directory.lstat().st_uid}
    if not stat.S_ISDIR(top.st_mode) or top.st_mode & _OTHERS or owners - {0, owner}:
        yield str(directory)
    count = 0
    for parent, _directories, files in os.walk(directory):
        for name in files:
            count += 1
            found = (Path(parent) / name).lstat()
            if found.st_uid not in {0, owner}:
                yield f"{parent}/{name}"
        if count > MAX_FILES:
            return


def provider_check(file: Path, data_dir: Path, owner: int) -> Check:
    """Check the file that provides the unlock key when the manager starts.

    The result is at best `WEAK`, because unlocking by hand is safer. It is `INSECURE` in two cases:

    - The file is on the same disk as `data_dir`.
    - A user other than root and `owner` (the manager's uid) can read the file.
    """
    name = "unlock key file"
    try:
        found = file.stat()
    except OSError as error:
        return Check(name, Strength.WEAK, f"{file}: {error.strerror}; the manager stays locked")
    if found.st_mode & _OTHERS or found.st_uid not in {0, owner}:
        return Check(name, Strength.INSECURE, f"others can read {file}; give it mode 0400")
    if data_dir.exists() and found.st_dev == data_dir.stat().st_dev:
        return Check(
            name,
            Strength.INSECURE,
            f"{file} is on the same disk as the data that it opens; keep it on a tmpfs, or unlock "
            f"by hand; once you have a copy on another machine, {durable.advise_erasing(file)}",
        )
    return Check(
        name, Strength.WEAK, f"{file} is enough to open the seal file; unlocking by hand is safer"
    )


def _check_on_disk(data_dir: Path) -> Check:
    kind = _file_system(data_dir)
    return check_if(
        "data on disk",
        good=kind != _TMPFS,
        yes=f"on {kind or 'a disk'}",
        no=f"{data_dir} is in memory: a reboot deletes this manager's data",
        otherwise=Strength.INSECURE,
    )


def _file_system(directory: Path) -> str:
    """Return the type of the file system that holds a directory."""
    real, best, kind = directory.resolve(), -1, ""
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        before, _, after = line.partition(" - ")
        point = Path(before.split()[4])
        if real.is_relative_to(point) and len(point.parts) >= best:
            best, kind = len(point.parts), after.split()[0]
    return kind


def _space(data_dir: Path) -> tuple[int, int]:
    found = os.statvfs(data_dir)
    return found.f_bavail * found.f_frsize, found.f_favail if found.f_files else -1


def space_check(free_bytes: int, free_files: int) -> Check:
    """Check that a disk has enough free space and inodes.

    `free_files` is the number of free inodes, or -1 if the file system has no limit.
    """
    detail = f"{free_bytes // 1024**2} MiB free"
    if free_bytes < TOO_LITTLE_BYTES or free_files in range(100):
        return Check(
            "disk space", Strength.INSECURE, f"{detail}; writes will soon fail: free space now"
        )
    return check_if(
        "disk space",
        good=free_bytes >= LITTLE_BYTES,
        yes=detail,
        no=f"{detail}; the engine's data and the audit exports grow: free more space",
    )


def _check_flush_time(data_dir: Path, clock: Clock) -> Check:
    try:
        times = _flush_times(data_dir, clock)
    except OSError as error:
        return Check("disk flush", Strength.WEAK, f"cannot be measured: {error.strerror}")
    return flush_check(times)


def flush_check(times_s: list[float]) -> Check:
    """Check that the median of the measured disk flush times is at most `SLOW_FLUSH_S`."""
    typical, worst = median(times_s) * 1000, max(times_s) * 1000
    detail = f"{typical:.1f} ms, the slowest of {len(times_s)} took {worst:.1f} ms"
    return check_if(
        "disk flush",
        good=typical <= SLOW_FLUSH_S * 1000,
        yes=detail,
        no=f"{detail}; every write waits for a flush: use a faster disk for the data directory",
    )


def _flush_times(data_dir: Path, clock: Clock) -> list[float]:
    descriptor = os.open(data_dir, os.O_TMPFILE | os.O_WRONLY, 0o600)
    times: list[float] = []
    try:
        for number in range(FLUSHES):
            began = clock.monotonic_s()
            os.pwrite(descriptor, bytes(FLUSH_BYTES), number * FLUSH_BYTES)
            os.fdatasync(descriptor)
            times.append(clock.monotonic_s() - began)
    finally:
        os.close(descriptor)
    return times


# Credentials that remain in home directories from the setup of a cluster. A thief of the disk would
# have them too.

NAME: Final = "left behind"
_FILES: Final = (".key", ".token")
_SETTINGS: Final = ".config/strongroom"
_UNLOCK_KEY: Final = b"SRUNLK-"
_TOKEN: Final = b"SRTKN-"
_HEAD_BYTES: Final = 16
_CONTEXT_BYTES: Final = 1024**2


def homes() -> set[Path]:
    """Return the home directories of this machine's users, and the current directory."""
    known = {Path(user.pw_dir).resolve() for user in pwd.getpwall()}
    return {*known, Path.home().resolve(), Path.cwd()} - {Path("/")}


def left_behind_checks(
    places: Collection[Path],
    settings: Path,
    data_dir: Path,
    now_s: float,
    *,
    has_open_ports: bool = True,
) -> list[Check]:
    """Search for unlock keys, tokens and admins' keys that were left on a manager's machine.

    `places` lists the home directories to search. `settings` is the CLI's configuration directory,
    which is searched too. A copy of an admin's key is of use only to someone who can connect, so it
    counts only if the manager `has_open_ports`.
    """
    found: list[Check] = []
    closed: list[Path] = []
    for place in sorted(places):
        try:
            found += _find_keys_and_tokens(place, data_dir)
        except PermissionError:
            closed.append(place)
    directories = {settings, *(place / _SETTINGS for place in places)} if has_open_ports else set()
    for directory in sorted(directories):
        try:
            found += _admins(directory / "contexts", now_s)
        except PermissionError:
            if not any(directory.is_relative_to(place) for place in closed):
                closed.append(directory)
    if closed:
        names = ", ".join(map(str, closed))
        found.append(Check(NAME, Strength.WEAK, f"no permission to search {names}; run as root"))
    searched = "unlock key, token or admin's key" if has_open_ports else "unlock key or token"
    return found or [
        Check(
            NAME,
            Strength.SECURE,
            f"no {searched} in a home directory; a deleted key may still be on the disk",
        )
    ]


def _find_keys_and_tokens(place: Path, data_dir: Path) -> Iterator[Check]:
    for path in _list_files(place, _FILES):
        head = _read(path, _HEAD_BYTES)
        if head.startswith(_UNLOCK_KEY):
            same = data_dir.exists() and path.stat().st_dev == data_dir.stat().st_dev
            yield Check(
                NAME,
                Strength.INSECURE if same else Strength.WEAK,
                f"{path} is an unlock key, which opens the seal file: make and check a copy on "
                f"another machine, then {durable.advise_erasing(path)}",
            )
        elif head.startswith(_TOKEN):
            yield Check(NAME, Strength.WEAK, f"{path} is a join token that may be valid: remove it")


def _admins(contexts: Path, now_s: float) -> Iterator[Check]:
    for path in _list_files(contexts, (".json",)):
        try:
            context = json.loads(_read(path, _CONTEXT_BYTES))
            used = context["role"] == "admin" and context["not_after"] > now_s
            operator = str(context["operator"])
        except ValueError, TypeError, KeyError, RecursionError:
            continue
        if used:
            yield Check(
                NAME,
                Strength.WEAK,
                f"{path} has the key of {operator}, an admin: enrol another one elsewhere, then "
                f"`strongroom operator rm {operator}` there and `strongroom context rm "
                f"{path.stem}` here, which deletes the key",
            )


def _list_files(directory: Path, endings: tuple[str, ...]) -> list[Path]:
    """Return the paths in `directory` whose names end with one of `endings`.

    Unlike `Path.glob`, this raises PermissionError for an unreadable directory.
    """
    try:
        return sorted(path for path in directory.iterdir() if path.name.endswith(endings))
    except PermissionError:
        raise
    except OSError:
        return []


def _read(path: Path, size: int) -> bytes:
    """Return the beginning of a file, or nothing if it cannot be read."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return b""
    try:
        return os.read(descriptor, size)
    except OSError:
        return b""
    finally:
        os.close(descriptor)
