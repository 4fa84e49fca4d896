"""Small JSON files that preserve the agent's state across its restarts.

A full or damaged disk must neither end the agent nor delay a withdrawal. Callers treat a missing
file as "nothing is known", which admits no container. `area` begins the names of log events.
"""

from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import msgspec
import structlog

from strongroom.cluster.host import durable
from strongroom.cluster.protocol.undecodable import UNDECODABLE

log = structlog.get_logger(__name__)

T = TypeVar("T")


def load_state(file: Path, expected: type[T], area: str = "agent") -> T | None:
    """Return the object in a file: an empty one without a file, None if it is not readable."""
    try:
        content = durable.read(file)
        return msgspec.json.decode(b"{}" if content is None else content, type=expected)
    except (OSError, *UNDECODABLE):
        log.warning(f"{area}.state_not_readable", file=str(file))  # noqa: G004
        return None


def save_state(file: Path, state: object, area: str = "agent") -> None:
    """Replace a file. If that fails, make it unreadable, so that nothing outdated is loaded."""
    try:
        durable.replace(file, msgspec.json.encode(state))
    except OSError as error:
        log.warning(f"{area}.state_not_saved", file=str(file), reason=error.strerror)  # noqa: G004
        with suppress(OSError):
            file.write_bytes(b"")
