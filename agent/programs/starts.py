"""Records which secret files each program started with.

`exec` writes the records, and the agent reads them. Normally only two kinds of program have a
record: those with secrets in their environment, and those that `exec` restarts on a change. Both
kinds cannot load new files while they run. After a failed restart, any program but a job gets one.
Jobs have a directory of their own: their records say which values are in use, but not whether the
service works.

A record contains neither secret values nor their hashes. It is valid as long as its `exec` process
runs, even if the agent restarts.

Standard library only, because `exec` imports this module. Source:
docs/design/internals.md#notifications.
"""

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, NamedTuple

from strongroom.agent.host import linux
from strongroom.agent.host.processes import identify
from strongroom.agent.programs.launch import complain
from strongroom.cluster.protocol.printable import printable

PROGRAMS: Final = "programs"
JOBS: Final = "jobs"

State = Literal[
    "plain", "fixed", "starting", "unproven", "running", "failed", "crashed", "aborted", "succeeded"
]
"""The state of a program that runs under `exec`.

`plain` and `fixed` mean that `exec` does not restart the program when its files change; a `fixed`
program has them in its environment. `crashed` means that the program's first start failed,
`aborted` that `exec` itself failed during a restart, and `succeeded` that the program exited with 0
by itself. `agent.programs.restart` explains the other states.
"""
FATAL: Final = frozenset({"crashed", "aborted"})
ENDED: Final = FATAL | {"succeeded"}
"""The states in which `exec` exits."""


class Start(NamedTuple):
    """The state of a program under `exec`, and the secret files that it started with."""

    service_id: str
    program: str
    """The program's name and the pid of its `exec`, for display."""
    state: State
    stamps: Mapping[str, str]
    """The inode and modification time of each file when the program started, by file name."""
    versions: Mapping[str, str]
    """The secret version that each file held when the program started, by file name.

    Comparing inodes is not enough to tell whether the program is up to date. After a rotation and a
    rollback, a file has a new inode but the same version.
    """


def load_stamps(generation: Path | int) -> dict[str, str]:
    """Return "INODE:MTIME" for each file in the directory `generation`, by file name.

    A file that an update does not change keeps its inode (see `agent.mounts.generations`). Raises
    OSError.
    """
    with os.scandir(generation) as entries:
        return {
            entry.name: f"{entry.inode()}:{entry.stat().st_mtime_ns}"
            for entry in entries
            if not entry.name.startswith(".")
        }


class StartRecord:
    """Writes the record that tells the agent which secret files a program started with.

    Create this object before the process changes its namespaces.
    """

    def __init__(
        self, run_dir: Path, service: Mapping[str, object], command: str, directory: str = PROGRAMS
    ) -> None:
        """Prepare a record for the program named `command`, in the agent's directory `run_dir`.

        `service` is the agent's description of the service, with its id and secret versions.
        """
        self._run_dir = os.open(run_dir, os.O_PATH | os.O_DIRECTORY)
        self._directory = directory
        self._path = f"{directory}/{identify(os.getpid())}"
        self._fields = {
            "service_id": service.get("service_id", ""),
            "program": f"{printable(Path(command).name)} (process {os.getpid()})",
            "versions": service.get("versions") or {},
        }

    def save(self, state: State, stamps: Mapping[str, str]) -> None:
        """Write the record, so that the agent can see the program's `state` and files.

        `stamps` has the inode and modification time of each file that the program started with. A
        failure only prints a warning, because the program can run without this record.
        """
        content = json.dumps({**self._fields, "state": state, "stamps": stamps}).encode()
        draft, flags = f"{self._path}.new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        try:
            with suppress(FileExistsError):
                os.mkdir(self._directory, 0o700, dir_fd=self._run_dir)
            with linux.opened(draft, flags, 0o600, dir_fd=self._run_dir) as fd:
                os.write(fd, content)
            os.rename(draft, self._path, src_dir_fd=self._run_dir, dst_dir_fd=self._run_dir)
        except OSError as error:
            complain(
                f"rotations cannot tell which values this program has ({error.strerror}); let "
                "`exec` write to the agent's run directory, with ReadWritePaths= in a unit"
            )

    def close(self) -> None:
        """Close the file descriptor of the run directory. The record's file is not deleted."""
        os.close(self._run_dir)


def load_starts(run_dir: Path, directory: str = PROGRAMS) -> Iterator[Start]:
    """Yield the start records of running programs, and delete the records of ended programs.

    A record that says how its program ended is yielded one last time, for the agent to learn that.
    """
    for record in sorted((run_dir / directory).glob("*")):
        with suppress(OSError, ValueError, LookupError, TypeError):  # damage stays local
            has_ended = identify(int(record.stem.partition("-")[0])) != record.stem
            content = record.read_bytes()
            if has_ended:
                record.unlink()
            if not record.suffix:
                fields = json.loads(content)
                if not has_ended or fields["state"] in ENDED:
                    yield Start(*(fields[name] for name in Start._fields))
