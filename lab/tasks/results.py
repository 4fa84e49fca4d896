"""Who solved what: flags that only one student can have, and the trainer's list of them.

    trainer's key   random, on the trainer's machine alone
    student's key   HMAC-SHA256 of the student's name under the trainer's key
    flag            HMAC-SHA256 of the task's name under the student's key
    proof           the same of a fixed word; it names the student in reports to the board
    class's code    derived from the trainer's key, as is the secret part of the trainer's address

So a copied flag counts for nobody else, and `check` needs no network: it knows the student's key
from a file. Students could compute their own flags from it; they are root on their machine anyway.
"""

import hashlib
import hmac
import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from strongroom.lab.tasks import files
from strongroom.lab.tasks.progress import Heard, Joining, Report, Standing, judge_standing
from strongroom.lab.tasks.registry import TASKS
from strongroom.lab.terminal.shell import LabError

NAME_LIMIT = 64
JOIN_LIMIT = 200
"""Students in a class that others can still join."""
_CODE_LETTERS = "23456789abcdefghjkmnpqrstuvwxyz"
"""Without those that are misread on a projector. Eight of them are 39 bits."""
_MINUTES = {task.name: task.minutes for task in TASKS}


@dataclass(frozen=True, slots=True)
class Student:
    """What a student's machine knows: one line, the key before the name."""

    name: str
    key: str

    @classmethod
    def load(cls, file: Path) -> "Student":
        """Return the student of a file with their line; raise LabError if it has none."""
        key, _, name = file.read_text(errors="replace").strip().partition(" ")
        if not is_key(key) or not is_name(name):
            raise LabError(f"{file} does not contain a student's line, as printed by `class add`")
        return cls(name, key)

    def __str__(self) -> str:
        return f"{self.key} {self.name}"

    @property
    def proof(self) -> str:
        """What shows the board that a request is this student's."""
        return _keyed(self.key, "proof")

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
    solutions: bool = True
    """Whether students who joined may read solutions."""
    heard: dict[str, Heard] = field(default_factory=dict)
    read_solution: dict[str, list[str]] = field(default_factory=dict)
    """Student -> the tasks whose solution they read before they solved them."""

    @classmethod
    def load(cls, file: Path) -> "Class":
        """Return the class of a file; raise LabError if there is none."""
        if not file.exists():
            raise LabError(
                "there is no class yet; `strongroom lab class page` or `strongroom lab class add "
                "NAME ...` makes one"
            )
        try:
            return msgspec.json.decode(file.read_bytes(), type=cls)
        except msgspec.DecodeError:
            raise LabError(f"{file} is not the file of a class; name another with --file") from None

    @classmethod
    @contextmanager
    def changing(cls, file: Path, *, creates: bool = False) -> Iterator["Class"]:
        """Yield the class of a file, and save it unless the block raises."""
        with files.locked(file):
            group = cls() if creates and not file.exists() else cls.load(file)
            yield group
            group.save(file)

    def save(self, file: Path) -> None:
        """Write the file at once, for its owner alone."""
        files.write_json(file, msgspec.to_builtins(self))

    @property
    def code(self) -> str:
        """What students need to join."""
        number, base = int(_keyed(self.key, "code"), 16), len(_CODE_LETTERS)
        letters = "".join(_CODE_LETTERS[number // base**at % base] for at in range(8))
        return f"{letters[:4]}-{letters[4:]}"

    @property
    def trainer_token(self) -> str:
        """The secret part of the trainer's address."""
        return _keyed(self.key, "trainer")[:32]

    def admit(self, joining: Joining) -> Student:
        """Add a student who has the code, under a name that is free or theirs. Raises LabError."""
        if not is_code(self, joining.code):
            raise LabError("this is not the code of the class; compare it with the trainer's")
        if joining.name in self.students and not is_student(self, joining.name, joining.proof):
            raise LabError("this name is taken; choose another one, such as with a number added")
        if joining.name not in self.students and len(self.students) >= JOIN_LIMIT:
            raise LabError(f"the class has {JOIN_LIMIT} students; ask the trainer to add you")
        return self.add(joining.name)

    def record(self, report: Report, now_s: float) -> None:
        """Enter a student's progress and flags. Raises LabError."""
        name, progress = report.name, report.progress
        if not is_student(self, name, report.proof):
            raise LabError("your key is not of this class; join it with `class join`")
        if progress.task not in _MINUTES:
            raise LabError(
                "the board does not know this exercise; use the same release as the trainer"
            )
        is_open = progress.task not in self.solved.get(name, {})
        read = self.read_solution.setdefault(name, [])
        if progress.has_read_solution and is_open and progress.task not in read:
            read.append(progress.task)
        for task in _MINUTES.keys() & report.flags.keys():
            self.accept(f"{report.flags[task]} {task} {name}")
        self.heard[name] = Heard(progress, now_s)

    def list_standings(self, now_s: float) -> list[Standing]:
        """Return all students: first who asks for help, then who is stuck, the longest first."""
        standings = [
            judge_standing(name, heard, _MINUTES.get(heard.progress.task, 0), now_s)
            if (heard := self.heard.get(name))
            else Standing(name)
            for name in self.students
        ]
        return sorted(standings, key=_rank)

    def add(self, name: str) -> Student:
        """Add a student, once; return the line for their machine. Raises LabError."""
        check_name(name)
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
        if name not in self.students or task not in _MINUTES:
            raise LabError("the line does not name a student and an exercise of this class")
        if not hmac.compare_digest(flag.encode(), self.student(name).flag(task).encode()):
            raise LabError("the proof does not belong to this student")
        now = datetime.now(UTC).isoformat(timespec="seconds")
        self.solved.setdefault(name, {}).setdefault(task, now)
        return name, task


def _rank(one: Standing) -> tuple[bool, bool, int, str]:
    is_calling = bool(one.stuck and one.progress and one.progress.wants_help)
    return not is_calling, not one.stuck, -one.minutes if one.stuck else 0, one.name.casefold()


def is_code(group: Class, given: str) -> bool:
    """Return whether this is the class's code, in any case, with or without its hyphen."""
    typed = given.strip().lower().replace("-", "")
    return hmac.compare_digest(typed.encode(), group.code.replace("-", "").encode())


def is_student(group: Class, name: str, proof: str) -> bool:
    """Return whether a proof was made with the key of this student of the class."""
    return name in group.students and hmac.compare_digest(
        proof.encode(), group.student(name).proof.encode()
    )


def is_key(text: str) -> bool:
    """Return whether a text has the form of a student's key."""
    return re.fullmatch("[0-9a-f]{64}", text) is not None


def check_name(name: str) -> None:
    """Raise LabError unless a student may have this name."""
    if not is_name(name):
        raise LabError(f"{name!r} is not a valid name: use 1 to {NAME_LIMIT} printable characters")


def is_name(name: str) -> bool:
    """Return whether a student may have this name."""
    return 0 < len(name) <= NAME_LIMIT and name.isprintable() and name == name.strip()


def _keyed(key: str, text: str) -> str:
    return hmac.new(bytes.fromhex(key), text.encode(), hashlib.sha256).hexdigest()
