"""Checks that every successful backup passes verification, can be restored, and is consistent.

Each backup is restored on a temporary manager. The test then treats the backup like a client that
read every object while the backup command ran. If the backup misses an earlier write, the
linearizability checker sees a stale read.
"""

import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import ManagerProcess, RunningCluster
from tests.search.faults.admin_shell import UNLOCK_KEY_FILE, AdminShell, load_credential
from tests.search.faults.history import Operation
from tests.search.faults.observer import BROKEN
from tests.search.faults.rotations import GATED
from tests.search.faults.workload import (
    CHAIN_SECRETS,
    CHURN_SECRETS,
    SERVICES,
    Workload,
    build_key,
    extract_mark,
)


@dataclass(frozen=True, slots=True)
class Content:
    """The state of one secret, service or node in a backup."""

    number: int | None
    """The object's version in the backup, or None if the backup lacks the object.

    For a secret, this is the highest version number. For a service, it is the version number of its
    settings. Nodes have no versions, so they use 0.
    """
    value: str = ""
    """Identifies the write that produced this state of the object.

    The test includes a unique text in each write. For a secret, the text is the first line of the
    primary version's value. For a service or a node, it is the `tag` label.
    """


@dataclass(slots=True)
class Backup:
    """A backup under test: a full backup file, followed by any increments."""

    files: tuple[Path, ...]
    start: float
    end: float
    contents: dict[str, Content] = field(default_factory=dict)
    """The state of each object in the backup, under a key such as `secret:NAME`.

    It is empty until the test has restored the backup.
    """

    @property
    def name(self) -> str:
        return self.files[-1].name

    def has(self, secret: str, version: int | None) -> bool:
        """Return whether the backup contains this version of the secret.

        Use this only for secrets that the test never removes. A recreated secret reuses version
        numbers, which would give a wrong result.
        """
        highest = self.contents.get(build_key("secret", secret), Content(None)).number
        return version is not None and version <= (highest or 0)

    def as_initial_operations(self, now: float) -> Iterator[Operation]:
        """Yield the operations that start the history of a cluster restored from this backup.

        There is one "inherit" operation for each object, dated `now`. It tells the linearizability
        checker the object's initial state.
        """
        for key, content in self.contents.items():
            what = {"start": now, "end": now, "outcome": "ok", "result": content.number}
            yield Operation(0, self.name, key, "inherit", content.value, **what)

    def as_reads(self) -> Iterator[Operation]:
        """Yield the backup's contents as read operations, dated while the backup was made.

        The linearizability checker then tests them like a client's reads.
        """
        for key, content in self.contents.items():
            what = {"start": self.start, "end": self.end, "outcome": "ok"}
            is_secret = key.startswith("secret:")
            value = "" if is_secret else content.value
            yield Operation(0, self.name, key, "read", result=content.number, value=value, **what)
            if is_secret and content.value:
                yield Operation(0, self.name, key, "issue", value=content.value, **what)


def judge_backups(backups: Sequence[Backup], admin: AdminShell, workload: Workload) -> list[str]:
    """Check that each backup can be restored, and return a message for each that cannot.

    The restored contents are not checked here. They are added to `workload.history` as reads, for
    the linearizability checker.
    """
    wrong = []
    for backup in backups:
        try:
            backup.contents = _restore_and_read(backup, admin, workload)
        except AssertionError as error:
            wrong.append(f"{backup.name} was reported as written and cannot be restored: {error}")
        for operation in backup.as_reads():
            workload.history.add(operation)
    return wrong


def _restore_and_read(backup: Backup, admin: AdminShell, workload: Workload) -> dict[str, Content]:
    """Restore `backup` on a temporary manager, and return the state of each object in it.

    The manager cannot affect the cluster under test, because it has no hooks and no agent knows its
    address.
    """
    base = admin.cluster.base / "drill"
    shell = CommandLine(base / "home", admin.cluster.env)
    opened = [*map(str, backup.files), "--unlock-key-file", str(admin.shell.home / UNLOCK_KEY_FILE)]
    manager = ManagerProcess("drill", base, admin.cluster.env, None)
    manager.argv = ["setpriv", "--pdeathsig", "KILL", *manager.argv]
    try:
        shell.ok("backup", "verify", *opened)
        manager.start()
        socket = str(manager.admin_socket)
        shell.ok("backup", "restore", *opened, "--engine", "sqlite", "--admin-socket", socket)
        drill = RunningCluster(base, "sqlite", {}, [manager], operator=load_credential(shell))
        return _read_contents(drill, workload, _export_marks(shell, opened))
    finally:
        manager.kill()
        shutil.rmtree(base)


def _export_marks(shell: CommandLine, opened: Sequence[str]) -> dict[str, str]:
    """Return the first line of each secret in `CHAIN_SECRETS`, as stored in a backup.

    That line identifies a test value. It is read from the primary version, with `backup export`.
    `opened` has that command's arguments for the backup files and the unlock key.
    """
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        chosen = [f"--secret={name}" for name in CHAIN_SECRETS]
        shell.ok("backup", "export", *opened, *chosen, "--output", directory)
        values = {name: Path(directory, name).read_bytes() for name in CHAIN_SECRETS}
    return {name: extract_mark(value) or BROKEN for name, value in values.items()}


def _read_contents(
    drill: RunningCluster, workload: Workload, marks: Mapping[str, str]
) -> dict[str, Content]:
    contents = {}
    for name in (*CHAIN_SECRETS, *CHURN_SECRETS, GATED):
        versions = _get(drill, f"/v1/secrets/{name}").get("versions", [])
        highest = max((version["number"] for version in versions), default=None)
        contents[build_key("secret", name)] = Content(highest, marks.get(name, ""))
    for name in SERVICES:
        found = _get(drill, f"/v1/services/{name}")
        tag = found["spec"]["labels"]["tag"] if found else ""
        contents[build_key("service", name)] = Content(found.get("spec_number"), tag)
    for agent in workload.cluster.agents:
        if found := _get(drill, f"/v1/nodes/{agent.name}"):
            contents[build_key("node", agent.name)] = Content(0, found["labels"].get("tag", ""))
    return contents


def _get(drill: RunningCluster, path: str) -> dict[str, Any]:
    response = drill.call("GET", path)
    assert response.status in {200, 404}, response.body
    return response.body if response.status == 200 else {}
