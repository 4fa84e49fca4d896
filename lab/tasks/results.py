"""Who solved what: flags that only one student can have, and the trainer's list of them.

    trainer's key   random, on the trainer's machine alone
    student's key   HMAC-SHA256 of the student's name under the trainer's key
    flag            HMAC-SHA256 of the task's name under the student's key

So a copied flag counts for nobody else, and `check` needs no network: it knows the student's key
from a file. Students could compute their own flags from it; they are root on their machine anyway.
"""

import hashlib
import hmac
import json
import os
import re
import secrets
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from strongroom.lab.shell import LabError
from strongroom.lab.tasks.registry import TASKS

NAME_LIMIT = 64


@dataclass(frozen=True, slots=True)
class Student:
    """What a student's machine knows: one line, the key before the name."""

    name: str
    key: str

    @classmethod
    def load(cls, file: Path) -> "Student":
        """Return the student of a file with their line; raise LabError if it has none."""
        key, _, name = file.read_text(errors="replace").strip().partition(" ")
        if not re.fullmatch("[0-9a-f]{64}", key) or not is_name(name):
            raise LabError(f"{file} does not contain a student's line, as printed by `class add`")
        return cls(name, key)

    def __str__(self) -> str:
        return f"{self.key} {self.name}"

    def flag(self, task: str) -> str:
        """Return the flag of a task."""
        return _keyed(self.key, f"task {task}")

    def result(self, task: str) -> str:
        """Return the line that proves to the trainer that this student solved a task."""
        return f"{self.flag(task)} {task} {self.name}"


@dataclass(slots=True)
class Class:
    """What the trainer's machine knows. Its file is worth as much as all flags."""

    key: str = field(default_factory=lambda: secrets.token_hex(32))
    students: list[str] = field(default_factory=list)
    solved: dict[str, dict[str, str]] = field(default_factory=dict)
    """Student -> task -> when the result came in."""

    @classmethod
    def load(cls, file: Path) -> "Class":
        """Return the class of a file; raise LabError if there is none."""
        if not file.exists():
            raise LabError("there is no class yet; `strongroom lab class add NAME ...` makes one")
        return cls(**json.loads(file.read_text()))

    def save(self, file: Path) -> None:
        """Write the file at once, for its owner alone."""
        new = file.with_name(f"{file.name}.new")
        new.unlink(missing_ok=True)
        descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "w") as stream:
            json.dump(asdict(self), stream)
        new.rename(file)

    def add(self, name: str) -> Student:
        """Add a student, once; return the line for their machine. Raises LabError."""
        if not is_name(name):
            raise LabError(
                f"{name!r} is not a valid name: use 1 to {NAME_LIMIT} printable characters"
            )
        if name not in self.students:
            self.students.append(name)
        return self.student(name)

    def student(self, name: str) -> Student:
        """Return what a student's machine knows."""
        return Student(name, _keyed(self.key, f"student {name}"))

    def accept(self, line: str) -> tuple[str, str]:
        """Enter a result; return student and task. Raises LabError for a line that proves nothing.

        The first one of a task counts; again is no error.
        """
        flag, _, rest = line.strip().partition(" ")
        task, _, name = rest.partition(" ")
        if name not in self.students or task not in {one.name for one in TASKS}:
            raise LabError("the line does not name a student and a task of this class")
        if not hmac.compare_digest(flag.encode(), self.student(name).flag(task).encode()):
            raise LabError("the flag does not belong to this student")
        now = datetime.now(UTC).isoformat(timespec="seconds")
        self.solved.setdefault(name, {}).setdefault(task, now)
        return name, task


def is_name(name: str) -> bool:
    """Return whether a student may have this name."""
    return 0 < len(name) <= NAME_LIMIT and name.isprintable() and name == name.strip()


def _keyed(key: str, text: str) -> str:
    return hmac.new(bytes.fromhex(key), text.encode(), hashlib.sha256).hexdigest()
