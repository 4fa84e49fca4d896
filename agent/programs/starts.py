"""The files that a program started with: `exec` records them, and the agent reads the record.

Only programs that cannot take new files while they run have a record: those with secrets in their
environment, and those that `exec` restarts. A record has no value and no digest of one. It counts
while its `exec` runs, so it survives the agent. Standard library only, because `exec` uses it.
Source: docs/design/internals.md#notifications.
"""

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, NamedTuple

from strongroom.agent import linux
from strongroom.agent.programs.launch import complain
from strongroom.agent.programs.processes import identify
from strongroom.cluster.protocol.printable import printable

_DIRECTORY: Final = "programs"

State = Literal["fixed", "starting", "unproven", "running", "failed", "crashed"]
"""`fixed`: `exec` does not restart the program. `crashed`: its first start has failed, and `exec`
ends. The others are those of `programs.restart`."""


class Start(NamedTuple):
    """One start of a program."""

    service_id: str
    program: str
    """The program's name and the pid of its `exec`, for display."""
    state: State
    stamps: Mapping[str, str]
    """The inode and modification time of each file at the start, by target."""
    versions: Mapping[str, str]
    """Each file's version, by target. After a rollback, only the stamp is new."""


def load_stamps(generation: Path | int) -> dict[str, str]:
    """Return the inode and modification time of a generation's files, by target. Raises OSError.

    A file that a change does not affect stays the same file, see `agent.mounts.generations`.
    """
    with os.scandir(generation) as entries:
        return {
            entry.name: f"{entry.inode()}:{entry.stat().st_mtime_ns}"
            for entry in entries
            if not entry.name.startswith(".")
        }


class StartRecord:
    """Records which files this program started with. Create it before changing namespaces."""

    def __init__(self, run_dir: Path, service: Mapping[str, object], command: str) -> None:
        """`service`: the agent's `ServiceDescription`."""
        self._run_dir = os.open(run_dir, os.O_PATH | os.O_DIRECTORY)
        self._path = f"{_DIRECTORY}/{identify(os.getpid())}"
        self._fields = {
            "service_id": service.get("service_id", ""),
            "program": f"{printable(Path(command).name)} (process {os.getpid()})",
            "versions": service.get("versions") or {},
        }

    def save(self, state: State, stamps: Mapping[str, str]) -> None:
        """Replace the record, or say why that fails: the program can run without it."""
        content = json.dumps({**self._fields, "state": state, "stamps": stamps}).encode()
        draft, flags = f"{self._path}.new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        try:
            with suppress(FileExistsError):
                os.mkdir(_DIRECTORY, 0o700, dir_fd=self._run_dir)
            with linux.opened(draft, flags, 0o600, dir_fd=self._run_dir) as fd:
                os.write(fd, content)
            os.rename(draft, self._path, src_dir_fd=self._run_dir, dst_dir_fd=self._run_dir)
        except OSError as error:
            complain(
                f"rotations cannot tell which values this program has ({error.strerror}); let "
                "`exec` write to the agent's run directory, with ReadWritePaths= in a unit"
            )

    def close(self) -> None:
        """Close the descriptor. The record stays."""
        os.close(self._run_dir)


def load_starts(run_dir: Path) -> Iterator[Start]:
    """Yield the records of running processes, and delete the others; a crash is yielded once."""
    for record in sorted((run_dir / _DIRECTORY).glob("*")):
        with suppress(OSError, ValueError, LookupError, TypeError):  # damage stays local
            has_ended = identify(int(record.stem.partition("-")[0])) != record.stem
            content = record.read_bytes()
            if has_ended:
                record.unlink()
            if not record.suffix:
                fields = json.loads(content)
                if not has_ended or fields["state"] == "crashed":
                    yield Start(*(fields[name] for name in Start._fields))
