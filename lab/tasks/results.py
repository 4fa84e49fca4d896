"""Stores and verifies the results of a class of students.

The *trainer's key* is random, and never leaves the trainer's machine. All other keys and tokens are
derived with HMAC-SHA256:

- A *student's key* comes from the trainer's key and the student's name.
- A *flag* shows that a student solved an exercise. It comes from the student's key and the
  exercise's name, so it is useless to other students.
- A *proof* authenticates a student's reports. It comes from the student's key.
- The class's join code and the trainer's secret URL come from the trainer's key.

The student's key is in a local file, so `check` needs no network. Students could use that key to
forge their own flags. This is accepted, because they are root on their machines and could cheat
anyway.
"""

import hashlib
import hmac
import re
import secrets
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.text import decode_text
from strongroom.lab.tasks import files
from strongroom.lab.tasks.progress import Heard, Joining, Report, Standing, judge_standing
from strongroom.lab.tasks.registry import TASKS
from strongroom.lab.terminal.shell import LabError

NAME_LIMIT = 64
JOIN_LIMIT = 200
"""The maximum number of students who can join a class. Only the trainer can add more."""
_CODE_LETTERS = "23456789abcdefghjkmnpqrstuvwxyz"
"""The alphabet of a class's join code. Easily confused characters are left out.

A code of eight characters has 39 bits of entropy.
"""
_MINUTES = {task.name: task.minutes for task in TASKS}


@dataclass(frozen=True, slots=True)
class Student:
    """A student's name and HMAC key, stored on the student's machine as the line `KEY NAME`."""

    name: str
    key: str

    @classmethod
    def load(cls, file: Path) -> Student:
        """Read a student's key file; raise LabError if it is malformed."""
        try:
            key, _, name = decode_text(file.read_bytes(), file).strip().partition(" ")
        except InvalidRequest as error:
            raise LabError(error.message) from None
        if not is_key(key) or not is_name(name):
            raise LabError(f"{file} does not contain a student's line, as printed by `class add`")
        return cls(name, key)

    def __str__(self) -> str:
        return f"{self.key} {self.name}"

    @property
    def proof(self) -> str:
        """The token that authenticates this student's requests to the class's scoreboard."""
        return _compute_hmac(self.key, "proof")

    def flag(self, task: str) -> str:
        """Return the flag for the exercise named `task`.

        As in a capture-the-flag game, a flag is a token that proves that the student solved the
        exercise.
        """
        return _compute_hmac(self.key, f"task {task}")

    def result(self, task: str) -> str:
        """Return the line of text that proves that this student solved the exercise `task`."""
        return f"{self.flag(task)} {task} {self.name}"


@dataclass(slots=True)
class Class:
    """A class of students, with their results.

    The file that stores this object must stay secret, because `key` allows forging any student's
    results.
    """

    key: str = field(default_factory=lambda: secrets.token_hex(32))
    students: list[str] = field(default_factory=list)
    solved: dict[str, dict[str, str]] = field(default_factory=dict)
    """The time at which each exercise was first reported as solved, by student and exercise."""
    solutions: bool = True
    """Whether the students of this class may read the exercises' solutions."""
    heard: dict[str, Heard] = field(default_factory=dict)
    read_solution: dict[str, list[str]] = field(default_factory=dict)
    """For each student, the exercises whose solution they read before solving them."""
    started: list[str] = field(default_factory=list)
    """The exercises that any student has reported on. `heard` has only each one's latest."""

    @classmethod
    def load(cls, file: Path) -> Class:
        """Read a class from its file; raise LabError if the file is missing or malformed."""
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
    def changing(cls, file: Path, *, creates: bool = False) -> Iterator[Class]:
        """Load the class from `file`, let a `with` block change it, and save it again.

        The file is locked meanwhile. Nothing is saved if the block raises. If `creates` is true and
        the file is missing, start with a new class.
        """
        with files.locked(file):
            group = cls() if creates and not file.exists() else cls.load(file)
            yield group
            group.save(file)

    def save(self, file: Path) -> None:
        """Write the class to its file atomically, with mode 0600."""
        files.write_json(file, msgspec.to_builtins(self))

    @property
    def code(self) -> str:
        """The code that students must enter to join the class."""
        number, base = int(_compute_hmac(self.key, "code"), 16), len(_CODE_LETTERS)
        letters = "".join(_CODE_LETTERS[number // base**at % base] for at in range(8))
        return f"{letters[:4]}-{letters[4:]}"

    @property
    def trainer_token(self) -> str:
        """The secret token in the URL of the trainer's page."""
        return _compute_hmac(self.key, "trainer")[:32]

    def admit(self, joining: Joining) -> Student:
        """Add the student who sent the join request in `joining`, and return that student.

        Raises LabError for a wrong join code, an invalid name, a name that is taken, or a full
        class.
        """
        if not is_code(self, joining.code):
            raise LabError("this is not the code of the class; compare it with the trainer's")
        if joining.name in self.students and not is_student(self, joining.name, joining.proof):
            raise LabError("this name is taken; choose another one, such as with a number added")
        if joining.name not in self.students and len(self.students) >= JOIN_LIMIT:
            raise LabError(f"the class has {JOIN_LIMIT} students; ask the trainer to add you")
        return self.add(joining.name)

    def record(self, report: Report, now_s: float) -> None:
        """Record a student's progress and solved exercises; raise LabError for a bad `report`."""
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
        if progress.task not in self.started:
            self.started.append(progress.task)

    def count_solved(self) -> dict[str, int]:
        """Return, for each exercise that somebody has started, how many students have solved it."""
        solved = Counter(task for tasks in self.solved.values() for task in tasks)
        # The file of an older release has no `started`.
        started = {*self.started, *solved, *(heard.progress.task for heard in self.heard.values())}
        return {task.name: solved[task.name] for task in TASKS if task.name in started}

    def list_standings(self, now_s: float) -> list[Standing]:
        """Return each student's status, sorted by how urgently the student needs help.

        Students who asked for help come first, followed by other students who are stuck. Within
        both groups, whoever has spent the most time on their exercise comes first.
        """
        standings = [
            judge_standing(name, heard, _MINUTES.get(heard.progress.task, 0), now_s)
            if (heard := self.heard.get(name))
            else Standing(name)
            for name in self.students
        ]
        return sorted(standings, key=_rank)

    def add(self, name: str) -> Student:
        """Add `name` to the class unless it is already there, and return the `Student`.

        Raises LabError if the name is invalid.
        """
        check_name(name)
        if name not in self.students:
            self.students.append(name)
        return self.student(name)

    def student(self, name: str) -> Student:
        """Return the `Student` named `name`, whose HMAC key is derived from the class's key."""
        return Student(name, _compute_hmac(self.key, f"student {name}"))

    def accept(self, line: str) -> tuple[str, str]:
        """Verify a result that a student handed in, and mark the exercise as solved.

        `line` has the form `FLAG EXERCISE STUDENT`. Return (student name, exercise name), or raise
        LabError if the line is invalid. Handing in a result again does not change its recorded
        time.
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


def _rank(standing: Standing) -> tuple[bool, bool, int, str]:
    is_calling = bool(standing.stuck and standing.progress and standing.progress.wants_help)
    return (
        not is_calling,
        not standing.stuck,
        -standing.minutes if standing.stuck else 0,
        standing.name.casefold(),
    )


def is_code(group: Class, given: str) -> bool:
    """Return whether `given` is the code for joining the class, ignoring case and hyphens."""
    typed = given.strip().lower().replace("-", "")
    return hmac.compare_digest(typed.encode(), group.code.replace("-", "").encode())


def is_student(group: Class, name: str, proof: str) -> bool:
    """Return whether `name` is in the class and `proof` is that student's authentication token."""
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


def _compute_hmac(key: str, text: str) -> str:
    return hmac.new(bytes.fromhex(key), text.encode(), hashlib.sha256).hexdigest()
