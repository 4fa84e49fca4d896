"""Small JSON files that preserve the agent's state across restarts.

A full or damaged disk must neither stop the agent nor delay the withdrawal of a secret. So callers
must stay safe if a file is lost: for example, container images then count as unchecked. The `area`
parameter of both functions is the prefix of their log event names.
"""

from contextlib import suppress
from pathlib import Path

import msgspec
import structlog

from strongroom.cluster.host import durable
from strongroom.cluster.protocol.undecodable import UNDECODABLE

log = structlog.get_logger(__name__)


def load_state[T](file: Path, expected: type[T], area: str = "agent") -> T | None:
    """Decode the JSON in `file` as the type `expected`; return None if it is unreadable.

    A missing file is treated as an empty JSON object.
    """
    try:
        content = durable.read(file)
        return msgspec.json.decode(b"{}" if content is None else content, type=expected)
    except (OSError, *UNDECODABLE):
        log.warning(f"{area}.state_not_readable", file=str(file))  # noqa: G004
        return None


def save_state(file: Path, state: object, area: str = "agent") -> None:
    """Write `state` to `file` as JSON.

    If the write fails, truncate the file, so that outdated state is not loaded later.
    """
    try:
        durable.replace(file, msgspec.json.encode(state))
    except OSError as error:
        log.warning(f"{area}.state_not_saved", file=str(file), reason=error.strerror)  # noqa: G004
        with suppress(OSError):
            file.write_bytes(b"")
