"""The label for secrets that an application reads only once, so that it misses rotations.

`compose adopt` or an operator sets it. It causes a warning, and refuses nothing.
"""

from collections.abc import Mapping
from typing import Final

from strongroom.cluster.protocol.api.labels import ReadOnceWarning

LABEL: Final = "read-once"
PASSWORD: Final = "password"  # noqa: S105  # a label's value
"""The label's value for a password that a database or account stored when it was created."""
KEY: Final = "key"
"""The label's value for a key with which stored data may be encrypted or hashed."""


def add_read_once_warning(response: ReadOnceWarning, labels: Mapping[str, str], hook: str) -> None:
    """Add the label's value to a rotation's response, unless a hook changes the password."""
    if labels.get(LABEL) == KEY or (labels.get(LABEL) == PASSWORD and not hook):
        response["read_once"] = labels[LABEL]
