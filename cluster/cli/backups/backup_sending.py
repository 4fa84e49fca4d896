"""The local side of a restore: sends the files to the manager, and advises after a failure."""

import shlex
from argparse import Namespace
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


def advise_after_failure(args: Namespace, context: str, error: BaseException) -> None:
    """Say how to go on after a restore's command has failed or was stopped.

    If the manager has refused the restore, the unlock key file that was created for it is erased,
    so that the operator can repeat the same command. `context` is the name for the new context.
    """
    key_file = None if args.new_unlock_key_file == "-" else args.new_unlock_key_file
    socket = f"--admin-socket {shlex.quote(args.admin_socket)}"
    is_refused = isinstance(error, _REFUSALS) and not isinstance(error, errors.MalformedMessage)
    if isinstance(error, errors.OutcomeUnknown) or not isinstance(error, Exception):
        warn(
            f"the restore may complete without this command; if `strongroom status {socket}` then "
            "shows the state locked or serving, unlock the manager if necessary, and get your "
            f"context with `strongroom operator renew {args.operator} --context {context} {socket}`"
        )
    if key_file is None:
        return
    with suppress(errors.ClusterError, OSError):
        if is_refused:
            status = admin_socket.send(args.admin_socket, api.read_local_status())
            if status.get("state") == "empty":
                durable.erase(Path(key_file))
                return
    warn(
        f"if `strongroom status {socket}` shows the state empty, the key in {key_file} is not in "
        "use: delete the file before you try again; in any other state, the store needs that key"
    )
