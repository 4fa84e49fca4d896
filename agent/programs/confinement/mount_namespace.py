"""Sets up mounts so that a program sees only its own service's files and socket.

On the node, each service has a directory that is named after the service. File modes keep a program
out of other services' directories, but the program could still list the mounts and learn which
services run here. It would also have to know the path of its own directory. So `exec` gives the
program a *mount namespace*, a private copy of the mount table, and changes that copy:

    /run/secrets              the service's tmpfs, read-only
    /run/strongroom           the directory of the service's workload socket, read-only
    the agent's directories   unmounted, and covered by an empty tmpfs

Standard library only. Source: mount_namespaces(7).
"""

import os
from collections.abc import Sequence
from pathlib import Path

from strongroom.agent.host import linux
from strongroom.agent.programs.launch import (
    PRIVATE_DIRECTORY,
    RUNTIME_DIRECTORY,
    SECRETS_DIRECTORY,
    Launch,
)

_PATH_FLAGS = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


def arrange_mounts(launch: Launch) -> None:
    """Mount the launched service's files and socket in /run, and hide all other services.

    Call this function in a new mount namespace.
    """
    # From here on, no mount or unmount passes between this namespace and the machine's.
    linux.mount("none", "/", "", linux.MS_REC | linux.MS_PRIVATE)
    secrets = _private_copy(launch.mount_path)
    if linux.filesystem_magic(secrets) != linux.TMPFS_MAGIC:
        raise ValueError(f"{launch.mount_path} is not a tmpfs; is the service mounted?")
    runtime = _private_copy(launch.workload_socket.parent)
    # Both were opened by the service's name, which another service may have taken meanwhile.
    launch.confirm()
    covered = {launch.mount_path.parent, launch.workload_socket.parent.parent, *launch.hidden}
    directories = sorted({path.resolve() for path in covered})
    if {Path("/"), Path("/run")} & set(directories):
        raise ValueError("services lie directly in / or /run; give the agent its own directory")
    _take_mounts_away(directories)
    for directory in directories:
        _cover(directory)
    launch.prepare_run()
    _place(secrets, SECRETS_DIRECTORY)
    _place(runtime, RUNTIME_DIRECTORY)


def mount_private_directory() -> None:
    """Mount an empty tmpfs at `PRIVATE_DIRECTORY`, for this mount namespace only.

    Only root can write to the top directory of the tmpfs.
    """
    options: dict[str, str | None] = {"size": "64m", "nr_inodes": "16k", "mode": "0755"}
    # Not noexec: runtimes unpack native libraries into their home.
    attributes = linux.MOUNT_ATTR_NOSUID | linux.MOUNT_ATTR_NODEV
    try:
        private = linux.new_tmpfs("tmpfs", options | {"noswap": None}, attributes)
    except OSError:  # before Linux 6.4
        private = linux.new_tmpfs("tmpfs", options, attributes)
    _place(private, PRIVATE_DIRECTORY)


def cover_file(original: Path, replacement: Path) -> None:
    """Bind-mount `replacement` over `original`."""
    linux.mount(str(replacement), str(original), "", linux.MS_BIND)


def _private_copy(path: Path) -> int:
    """Return a file descriptor for a read-only clone of the mount at `path`.

    Call this function before another mount hides `path`.
    """
    with linux.opened(path, _PATH_FLAGS) as source:
        copy = linux.clone_mount(source)
    linux.set_mount_attributes(
        copy,
        set_=linux.ATTR_CLOSED | linux.MOUNT_ATTR_RDONLY,
        propagation=linux.MS_PRIVATE,
    )
    return copy


def _take_mounts_away(directories: Sequence[Path]) -> None:
    """Unmount all services' mounts in this namespace, so that mountinfo does not show them."""
    prefixes = tuple(f"{directory}/" for directory in directories)
    for entry in reversed(linux.mount_table()):
        if f"{entry.mount_point}/".startswith(prefixes):
            linux.unmount(entry.mount_point, linux.MNT_DETACH)


def _cover(directory: Path) -> None:
    """Hide a directory's content under an empty, read-only tmpfs."""
    if not directory.is_dir():
        return
    options: dict[str, str | None] = {"size": "4k", "nr_inodes": "2", "mode": "0555"}
    attributes = linux.ATTR_CLOSED | linux.MOUNT_ATTR_RDONLY
    cover = linux.new_tmpfs("strongroom-cover", options, attributes)
    _attach(cover, str(directory))


def _place(mount_fd: int, directory: str) -> None:
    Path(directory).mkdir(mode=0o755, exist_ok=True)
    _attach(mount_fd, directory)


def _attach(mount_fd: int, directory: str) -> None:
    target = os.open(directory, _PATH_FLAGS)
    try:
        linux.attach_mount(mount_fd, target)
    finally:
        os.close(target)
        os.close(mount_fd)


def mount_proc(options: str = "hidepid=2") -> None:
    """Mount /proc for this process's pid namespace.

    The default `options` hide the processes of other users.
    """
    flags = os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC
    linux.mount("proc", "/proc", "proc", flags, options)
