"""Clusters whose records and files can be compared before and after a command."""

import re
import shlex
import tempfile
import time
from pathlib import Path

import msgspec

from strongroom.cluster.backup.reading import OpenBackup
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey
from strongroom.cluster.store.records.kinds import Kind
from tests.harness.clients.signing import make_digest
from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.simulation.processes import InProcessCommandLine

_BOOKKEEPING = {Kind.REQUEST, Kind.AUDIT_STREAM, Kind.AUDIT_SUMMARY, Kind.NODE_STATUS}
"""These records change with every request or heartbeat."""
_KINDS = set(Kind) - _BOOKKEEPING
_VOLATILE_FILES = re.compile(
    r"\.log$|/data/engine/|/seen/|/(lease|highest-revision)\.json$|/\.\.\d+/"
)
"""Matches files that change by themselves: logs, engine data, caches and mount generations.

The current generation is still compared, through its symlinks.
"""


def _drop_heartbeat(kind, plaintext):
    """Return a record without the time of the managers' heartbeat, which no command changes."""
    if kind != Kind.CLUSTER:
        return plaintext
    return msgspec.msgpack.decode(plaintext) | {"alive_at": None}


class ObservedCluster:
    """A real cluster whose records and files can be compared before and after a command.

    `values` has the text for placeholders such as `{join}` in command lines.
    """

    shell_type = CommandLine

    def __init__(self, cluster, stack):
        self.cluster, self.stack = cluster, stack
        self.scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        """A directory for other software's files, which are not compared."""
        self.shell = open_admin_shell(cluster, self.shell_type)
        self.shell.env["DOCKER_HOST"] = f"unix://{self.shell.home}/no-engine"
        self.values = {"join": cluster.managers[0].join, "image": make_digest("shop")}
        self.select_manager(cluster.managers[0])
        self.write("value", "one")
        self.write("unlock.key", cluster.unlock_key)

    def select_manager(self, manager):
        """Make the placeholder `{here}` expand to this manager's `--admin-socket` flag."""
        self.values["here"] = f"--admin-socket {manager.admin_socket}"

    def write(self, name, text):
        file = self.shell.home / name
        file.parent.mkdir(exist_ok=True)
        file.touch(0o600)
        file.write_text(text)

    def run(self, line):
        """Run a command line, which may end with `< FILE`."""
        line, _, source = line.format(**self.values).partition(" < ")
        words = shlex.split(line)
        program = words.pop(0) if words[0] == "strongroom-agent" else "strongroom"
        stdin = (self.shell.home / source).read_bytes() if source else b""
        return self.shell.run(*words, stdin=stdin, program=program)

    def ok(self, line):
        done = self.run(line)
        assert done.code == 0, (line, done)
        return done.stdout.strip()

    def read_state(self):
        """Return the store's decrypted records, and the files of all machines."""
        records = self._read_records()
        return records | {
            str(file.relative_to(self.cluster.base)): (file.stat().st_mode, file.read_bytes())
            for file in self.cluster.base.rglob("*")
            if not _VOLATILE_FILES.search(str(file)) and file.is_file()
        }

    def _read_records(self):
        """Return the records once two backups in a row agree.

        A backup that was due changes the cluster's record. And after a quorum recovery, the
        managers replace the root key in the background, which makes the next backup due.
        """
        records = self._read_backup()
        for _ in range(30):
            earlier, records = records, self._read_backup()
            clusters = (value for key, value in records.items() if key.startswith("cluster "))
            if records == earlier and not next(clusters).get("root_rotation"):
                return records
        raise AssertionError("the store keeps changing")

    def _read_backup(self):
        file = self.cluster.base / "state.backup"
        self.ok(f"backup create {file} {{here}}")
        backup = OpenBackup.open(
            file, UnlockKey.parse(SecretBytes(self.cluster.unlock_key.encode()))
        )
        records = {
            f"{entry.kind} {entry.key.hex()}": _drop_heartbeat(
                entry.kind, backup.open_entry(entry).plaintext
            )
            for entry in backup.entries()
            if entry.kind in _KINDS
        }
        file.unlink()
        return records


class ObservedSimulation(ObservedCluster):
    """An `ObservedCluster` that runs on the simulated cluster instead of real processes."""

    shell_type = InProcessCommandLine

    def _read_records(self):
        time.sleep(1.5)  # for the consequences of the last command
        manager = self.cluster.members.managers["m1"]
        if manager.state != "serving":
            return {}
        store = manager.serving().store
        return {"keyring": store.keyring_revision} | {
            f"{kind} {record_id}": stored.record
            for kind in _KINDS - {Kind.SECRET_VALUE}  # a secret's record lists its values
            for record_id, stored in store.view.table(kind).rows.items()
        }
