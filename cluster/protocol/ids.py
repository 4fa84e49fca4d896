"""Types and validation for random ids, user-chosen names and store revisions.

The name of a removed object can be reused, so records refer to each other by id. Each kind of id
has its own type, so that mypy notices a mix-up. Names appear in file paths and certificates, so
their characters and length are restricted. Managers and agents apply the same checks.

Every command loads this module, so it uses named tuples: `dataclasses` is slow to import.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple, NewType

from strongroom.cluster.protocol.errors import InvalidName, InvalidRequest

NodeId = NewType("NodeId", str)
ManagerId = NewType("ManagerId", str)
SecretId = NewType("SecretId", str)
ServiceId = NewType("ServiceId", str)
TaskId = NewType("TaskId", str)
TokenId = NewType("TokenId", str)
RolloutId = NewType("RolloutId", str)
VersionNumber = NewType("VersionNumber", int)
KeyEpoch = NewType("KeyEpoch", int)

ID_SIZE = 16
"""The number of random bytes in an id. In base32 they make 26 characters."""

FORMER_MANAGER = "former manager"
"""The value of a version's `exposed_by` if a manager, not a node, may have leaked it.

A restore with `--new-authorities` sets it, because that option means that the old managers' keys
may have been stolen.
"""

_BASE32 = "abcdefghijklmnopqrstuvwxyz234567"
_ID = re.compile(r"[a-z2-7]{26}")
_COUNT = re.compile(r"[0-9]{1,20}")
_UNIQUE = re.compile(r"[a-z2-7]{1,64}")
_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9._-]{0,62}[a-zA-Z0-9])?")
_SERVICE_NAME = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_TARGET = re.compile(r"[a-zA-Z0-9_](?:[a-zA-Z0-9._-]{0,126}[a-zA-Z0-9_-])?")


def format_id(random_bytes: bytes) -> str:
    """Encode the 16 `random_bytes` as an id of 26 lower-case base32 characters."""
    if len(random_bytes) != ID_SIZE:
        raise InvalidRequest(f"an id has {ID_SIZE} bytes")
    # `base64.b32encode` gives the same, several times more slowly; every request draws an id.
    bits = int.from_bytes(random_bytes) << 2  # 130 bits, 5 for each character
    return "".join([_BASE32[bits >> shift & 31] for shift in range(125, -1, -5)])


def is_id(text: str) -> bool:
    """Return whether `text` has the form of an object id: 26 lower-case base32 characters."""
    return _ID.fullmatch(text) is not None


def check_name(text: str) -> str:
    """Return `text` if it is a valid secret, node or operator name, else raise InvalidName.

    The naming rule is the same as in Docker Swarm.
    """
    if _NAME.fullmatch(text) is None:
        raise InvalidName
    return text


def quote_taken_name(name: str) -> str:
    """Quote a name that is in use. If it has capitals, add that other capitals would not help."""
    return repr(name) if name == name.lower() else f"{name!r} (case is ignored)"


def check_service_name(text: str) -> str:
    """Return `text` if it is a valid service name, else raise InvalidName.

    The name must be a valid DNS label, because it appears in the service's certificate.
    """
    if _SERVICE_NAME.fullmatch(text) is None:
        raise InvalidName(
            "the service name is not valid; use 1 to 63 lower-case letters, digits and '-', with a "
            "letter or digit at both ends"
        )
    return text


def strip_directory(target: str) -> str:
    """Return NAME if `target` is `/run/secrets/NAME`; otherwise return `target` unchanged."""
    return target.removeprefix("/run/secrets/") or target


def qualify_target(target: str, files: Iterable[tuple[str, str]]) -> str:
    """Return an argument for `--secret-rm` or `--config-rm` that selects only the file `target`.

    The result is usually `target` itself. But these options look for a secret or config of that
    name first. If that would select a different file, the result is `/run/secrets/TARGET`.

    `files` describes the service's files as (source name, file name) pairs.
    """
    is_ambiguous = any(source == target and other != target for source, other in files)
    return f"/run/secrets/{target}" if is_ambiguous else target


def check_target(text: str) -> str:
    """Return `text` if it is a valid name for a secret's file, else raise InvalidName.

    Slashes and a leading dot are forbidden, so that the file cannot be outside the service's
    directory or replace the `..data` symlink there.
    """
    if "/" in text:
        raise InvalidName(
            "the target is not valid; use a file name, because all of a service's files are in "
            "/run/secrets; a container can mount one elsewhere with `subpath` "
            "(docs/how-to/compose.md#stale-and-covered-files)"
        )
    if _TARGET.fullmatch(text) is None:
        raise InvalidName(
            "the target is not valid; use a file name of 1 to 128 ASCII letters, digits, '-', '_' "
            "and '.', not starting with '.' or '-'"
        )
    return text


class Incarnation(NamedTuple):
    """A period of the store's history within which revision numbers can be compared.

    Revision numbers start again after a migration, a restore or a quorum recovery. An agent would
    mistake that for a store that went back in time. So each of these operations begins a new
    incarnation, with a higher `counter`.

    Two restores of one backup can get the same counter. The random `unique` tells them apart.
    """

    counter: int
    unique: str

    def __str__(self) -> str:
        return f"{self.counter}.{self.unique}"

    def supersedes(self, other: "Incarnation") -> bool:
        """Return whether this incarnation equals `other` or has a higher counter.

        An agent that has seen `other` accepts data only from such an incarnation.
        """
        return self == other or self.counter > other.counter


class Revision(NamedTuple):
    """A point in the store's history: an incarnation and a storage engine revision number."""

    incarnation: Incarnation
    number: int

    def __str__(self) -> str:
        return f"{self.incarnation}.{self.number}"

    @classmethod
    def parse(cls, text: str) -> "Revision":
        """Parse a revision from its string form, COUNTER.ID.NUMBER, or raise InvalidRequest."""
        match text.split("."):
            case [counter, unique, number] if (
                _COUNT.fullmatch(counter) and _COUNT.fullmatch(number) and _UNIQUE.fullmatch(unique)
            ):
                return cls(Incarnation(int(counter), unique), int(number))
            case _:
                raise InvalidRequest("the revision is not valid; it has the form COUNTER.ID.NUMBER")
