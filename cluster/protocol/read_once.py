"""The label of secrets that an application does not follow through a rotation.

`compose adopt` or an operator sets it. It causes a warning, and refuses nothing.
"""

from collections.abc import Mapping
from typing import Final

from strongroom.cluster.protocol.api.labels import ReadOnceWarning

LABEL: Final = "read-once"
PASSWORD: Final = "password"  # noqa: S105  # a label's value
"""A database or an account stored the value when it was created."""
KEY: Final = "key"
"""Stored data may be encrypted or hashed with the value."""


def add_read_once_warning(response: ReadOnceWarning, labels: Mapping[str, str], hook: str) -> None:
    """Add the label's value to a rotation's response, unless a hook changes the password."""
    if labels.get(LABEL) == KEY or (labels.get(LABEL) == PASSWORD and not hook):
        response["read_once"] = labels[LABEL]
