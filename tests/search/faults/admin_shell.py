"""Runs `strongroom` commands as the admin operator during a fault-injection test.

The test's API clients use the admin's certificate too. Any command may renew that certificate, so
the clients get a fresh copy after each command.
"""

import base64
import subprocess
import threading
from pathlib import Path
from typing import Final

from strongroom.cluster.client.context_files import ContextFiles, read_settings
from tests.harness.clusters.command_line import CommandLine, CommandResult
from tests.harness.clusters.running import Credential, ManagerProcess
from tests.search.faults.cluster import FaultCluster

UNLOCK_KEY_FILE: Final = "unlock.key"
TIMED_OUT: Final = 124


def load_credential(shell: CommandLine) -> Credential:
    """Return the operator certificate and private key that `shell` uses by default."""
    context = ContextFiles(read_settings(shell.env)).chosen(None)
    control = tuple(map(base64.b64decode, context.control))
    return Credential(context.chain_pem.encode(), context.key_pem.reveal(), control)


class AdminShell:
    """Runs `strongroom` commands as the admin operator.

    The cluster's unlock key is saved in the commands' home directory. Several threads may run
    commands at once.
    """

    def __init__(self, cluster: FaultCluster, home: Path) -> None:
        self.cluster = cluster
        self.shell = CommandLine(home, cluster.env)
        self.log: list[str] = []
        self._lock = threading.Lock()
        (home / UNLOCK_KEY_FILE).touch(0o600)
        (home / UNLOCK_KEY_FILE).write_text(cluster.unlock_key)

    def sign_in(self, manager: ManagerProcess) -> None:
        """Get CLI credentials for the admin through the admin socket of the running `manager`."""
        self.shell.ok("operator", "renew", "admin", "--admin-socket", str(manager.admin_socket))
        self.share_credential()

    def share_credential(self) -> None:
        with self._lock:
            self.cluster.operator = load_credential(self.shell)

    def run(self, *words: str, stdin: bytes = b"") -> CommandResult:
        """Run a `strongroom` command and log its result; a failure does not raise."""
        try:
            done = self.shell.run(*words, stdin=stdin)
        except subprocess.TimeoutExpired:
            done = CommandResult(TIMED_OUT, "", "no end within the timeout")
        self.share_credential()
        error = f": {done.stderr.strip()}" if done.code else ""
        self.log.append(f"strongroom {' '.join(words)}  # exit {done.code}{error}")
        return done
