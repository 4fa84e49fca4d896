"""The student's client for the trainer's scoreboard: joins a class, and reports progress.

The student can keep working while the scoreboard is unreachable. Unsent results are included in the
next report. Until then, a cached setting decides whether the student may read solutions.
"""

from contextlib import closing
from dataclasses import asdict, dataclass, field, replace
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from strongroom.cluster.protocol.printable import printable
from strongroom.lab.arguments import BOARD_PORT
from strongroom.lab.tasks import files
from strongroom.lab.tasks.progress import BODY_LIMIT, Joining, Progress, Report, Response
from strongroom.lab.tasks.results import Student, check_name, is_key
from strongroom.lab.terminal.shell import LabError

_TIMEOUT_S = 5.0


@dataclass(slots=True)
class Membership:
    """A student's local record of the class that they have joined.

    It holds the scoreboard's address, whether solutions may be read, and the solved exercises. It
    is saved next to the student's key file.
    """

    address: str
    solutions: bool
    solved: list[str] = field(default_factory=list)

    @classmethod
    def load(cls, student: Path) -> Membership | None:
        """Load the class membership that is saved next to the key file `student`.

        Return None if the student has not joined a class.
        """
        file = _membership_file(student)
        try:
            return msgspec.json.decode(file.read_bytes(), type=cls)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError:
            raise LabError(f"{file} is damaged; remove it, and join the class again") from None

    def save(self, student: Path) -> None:
        """Save the membership beside the student's key file."""
        files.write_json(_membership_file(student), asdict(self))


def _membership_file(student: Path) -> Path:
    return student.with_name(f"{student.name}.board")


def join(file: Path, address: str, code: str, name: str) -> str:
    """Join a class as `name`, and save the student's key in `file`.

    `address` is the address of the class's scoreboard, and `code` is its join code. A student who
    joins again under the same name keeps their key and results. Raises LabError if joining fails.

    The result is normally an empty string. But if `file` had another student's key, the result is
    that student's name. The old key is backed up, so that student can join again.
    """
    check_name(name)
    if name == "NAME":
        raise LabError("type your own name in place of NAME")
    before = Student.load(file) if file.exists() else None
    old = file.with_name(f"{file.name}.old")
    known = (Student.load(path) for path in (file, old) if path.exists())
    proof = next((saved.proof for saved in known if saved.name == name), "")
    response = _send(address, "/join", Joining(code, name, proof))
    if not is_key(response.key):
        raise LabError(f"{address} is not the board of a class; ask the trainer for its address")
    student = Student(name, response.key)
    with files.locked(file):
        earlier = Membership.load(file) if student == before else None
        if before and student != before:
            files.write_private(old, f"{before}\n")
        files.write_private(file, f"{student}\n")
        Membership(address, response.solutions, earlier.solved if earlier else []).save(file)
    return before.name if before and before.name != name else ""


def report(file: Path, progress: Progress) -> str:
    """Send `progress` to the scoreboard, as the student whose key is in `file`.

    Return an error message, or an empty string on success. Nothing is sent if the student has not
    joined a class.
    """
    student = Student.load(file)
    with files.locked(file):
        membership = Membership.load(file)
        if membership is None:
            return ""
        if progress.state == "solved" and progress.task not in membership.solved:
            membership.solved.append(progress.task)
            membership.save(file)
    flags = {task: student.flag(task) for task in membership.solved}
    # Without the lock: a board on this machine may have its file in the same directory.
    try:
        sent = Report(student.name, student.proof, progress, flags)
        solutions = _send(membership.address, "/report", sent).solutions
    except LabError as error:
        return str(error)
    with files.locked(file):
        replace(Membership.load(file) or membership, solutions=solutions).save(file)
    return ""


def _send(address: str, path: str, request: Joining | Report) -> Response:
    try:
        url = urlsplit(address if "://" in address else f"http://{address}")
        if url.scheme != "http" or not url.hostname:
            raise ValueError  # noqa: TRY301  # as `port` does
        connection = HTTPConnection(url.hostname, url.port or BOARD_PORT, timeout=_TIMEOUT_S)
    except ValueError, HTTPException:
        raise LabError(f"{address!r} is not an address such as 192.0.2.7:8080") from None
    try:
        with closing(connection):
            headers = {"Content-Type": "application/json"}
            connection.request("POST", path, msgspec.json.encode(request), headers)
            body = connection.getresponse().read(BODY_LIMIT)
        response = msgspec.json.decode(body, type=Response)
    except OSError as error:
        raise LabError(
            f"the board at {address} cannot be reached ({error.strerror or error}); check the "
            "address, and that a container was started as `lesson` or `class`, not `lab`"
        ) from None
    except HTTPException, ValueError, RecursionError:
        raise LabError(
            f"{address} is not the board of a class; ask the trainer for its address"
        ) from None
    if response.error:
        raise LabError(printable(response.error))
    return response
