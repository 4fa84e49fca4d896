"""The label `read-once`, for secrets that an application reads only once.

Such an application does not notice a rotation. `compose adopt` or an operator sets the label.
Rotating a labelled secret causes a warning, but is still allowed.
"""

from collections.abc import Mapping
from typing import Final

from strongroom.cluster.protocol.api.labels import ReadOnceWarning

LABEL: Final = "read-once"
PASSWORD: Final = "password"  # noqa: S105  # a label's value
"""The label's value for a password that is read once, when a database or account is set up."""
KEY: Final = "key"
"""The label's value for a key with which an application encrypts or hashes its data."""


def add_read_once_warning(response: ReadOnceWarning, labels: Mapping[str, str], hook: str) -> None:
    """Add a warning to a rotation's `response` if the secret's `labels` include `read-once`.

    The exception is a password with a hook, because the hook changes the password in the
    application. `hook` is the name of the secret's hook, or empty.
    """
    if labels.get(LABEL) == KEY or (labels.get(LABEL) == PASSWORD and not hook):
        response["read_once"] = labels[LABEL]
