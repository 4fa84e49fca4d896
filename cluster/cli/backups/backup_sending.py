"""The local side of a restore: sends the files to the manager, and cleans up after a refusal."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.backup.reading import check_files, read_covers
from strongroom.cluster.client import admin_socket
from strongroom.cluster.client.output import clear_progress, show_progress, warn
from strongroom.cluster.host import durable
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import admin as api

SENT_AT_ONCE: Final = 1024 * 1024
_REFUSALS: Final = (
    errors.Conflict,
    errors.IntegrityError,
    errors.InvalidRequest,
    errors.PermissionDenied,
    errors.StorageFull,
)
"""The errors after which the manager has certainly aborted the restore.

After other errors, such as a lost connection, the restore may still have succeeded.
"""


def send_backup(socket_path: str, paths: list[Path], engine: str) -> None:
    """Upload a backup to the local manager, which may be unable to read the files itself.

    Raises StorageFull before anything is sent if the manager lacks disk space for the restore.
    """
    covers = read_covers(paths)  # refuses other files at once
    if len(paths) > 1:
        check_files(paths)  # the manager could not name the damaged one
    if covers[-1].head.without_quorum:
        warn(
            f"{paths[-1].name} was written without a quorum, so its data may be older than its "
            "time; an earlier backup from another manager may have newer data"
        )
    sizes = [path.stat().st_size for path in paths]
    export_bytes = min(sum(cover.head.export_bytes for cover in covers), sum(sizes))
    for number, (path, size) in enumerate(zip(paths, sizes, strict=True)):
        at = 0
        with path.open("rb") as file:
            while content := file.read(SENT_AT_ONCE):
                request = api.receive_backup(
                    body=content,
                    at=at,
                    number=number,
                    engine=engine,
                    file_bytes=sum(sizes),
                    export_bytes=export_bytes,
                )
                response = admin_socket.send(socket_path, request)
                at = response["size"]
                show_progress(f"sent {at} of {size} bytes of {path.name} to the manager")
    clear_progress()


def remove_unused_key(socket_path: str, key_file: str, error: errors.ClusterError) -> None:
    """After a failed restore, erase the unlock key file that was created for it.

    The operator can then repeat the same command. If the restore might have succeeded despite
    `error`, the file stays and a warning is printed.
    """
    with suppress(errors.ClusterError, OSError):
        if isinstance(error, _REFUSALS) and not isinstance(error, errors.MalformedMessage):
            status = admin_socket.send(socket_path, api.read_local_status())
            if status.get("state") == "empty":
                durable.erase(Path(key_file))
                return
    warn(
        f"if `strongroom status --admin-socket {socket_path}` still shows the state empty, the key "
        f"in {key_file} is not in use: delete the file before you try again"
    )
