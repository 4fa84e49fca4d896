"""`setup --restore`: restores a cluster from a backup.

The backup and its decryption key are checked before anything on the machine is changed.
"""

from argparse import Namespace
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from strongroom.cluster.backup.keys import RecoveryKey, UnlockKey
from strongroom.cluster.backup.reading import OpenBackup
from strongroom.cluster.cli.backups.backup_sending import send_backup
from strongroom.cluster.client import admin_socket
from strongroom.cluster.client.credentials import credential_text, read_credential
from strongroom.cluster.client.output import clear_progress, show_progress
from strongroom.cluster.features.setup import machine
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.api import admin
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def is_restoring(socket_path: str) -> bool:
    """Return whether a manager runs at this admin socket, and is in the middle of a restore."""
    if not machine.is_listening(socket_path):
        return False
    return admin_socket.send(socket_path, admin.read_local_status())["state"] == State.RECOVERING


@dataclass(frozen=True, slots=True)
class Restore:
    """The backup files to restore, with a key that is known to decrypt them."""

    files: list[Path]
    opening_key: SecretBytes
    is_recovery_key: bool
    new_authorities: bool

    @classmethod
    def load(cls, args: Namespace) -> Self:
        """Read the unlock key or recovery key from the named file, or from standard input.

        Raises ClusterError if the key does not decrypt the backup.
        """
        is_recovery_key = args.recovery_key_file is not None
        what = "recovery key" if is_recovery_key else "unlock key"
        text = read_credential(args.recovery_key_file or args.unlock_key_file, what)
        key = RecoveryKey.parse(text) if is_recovery_key else UnlockKey.parse(text)
        OpenBackup.open(args.restore[0], key, *args.restore[1:]).check()
        return cls(args.restore, text, is_recovery_key, args.new_authorities)

    @property
    def needs_new_key(self) -> bool:
        """Whether the restored cluster gets a new unlock key."""
        return self.is_recovery_key or self.new_authorities

    def run(self, socket_path: str, engine: str, operator: str, unlock_key: str) -> None:
        """Restore the backup into a manager that has no cluster yet.

        `socket_path` is the manager's admin socket. The other parameters configure the restored
        cluster: its storage `engine`, its admin's name (`operator`), and its `unlock_key`.
        """
        old_key = credential_text(self.opening_key, "key") if self.needs_new_key else ""
        body = admin.RestoreRequest(
            unlock_key=unlock_key,
            engine=engine,
            operator=operator,
            csr=make_csr(new_key()),  # unused: the context gets its own, in a repeatable step
            recovery_key=old_key if self.is_recovery_key else "",
            old_unlock_key="" if self.is_recovery_key else old_key,
            new_authorities=self.new_authorities,
        )
        send_backup(socket_path, self.files, engine)
        for line in admin_socket.lines(socket_path, admin.restore_backup(body=body)):
            if "reply" not in line:
                show_progress(line.get("step", ""))
        clear_progress()
