"""The label `read-once`, for secrets that an application reads only once.

Such an application does not notice a rotation. `compose adopt` or an operator sets the label.
Rotating a labelled secret causes a warning, but is still allowed.
"""

from collections.abc import Mapping
from typing import Final

from strongroom.cluster.protocol.api.labels import ReadOnceWarning

LABEL: Final = "read-once"
PASSWORD: Final = "password"  # noqa: S105  # a label's value
"""The `read-once` label value for a password that is read only to set up a database or account."""
KEY: Final = "key"
"""The `read-once` label value for a key that an application uses to encrypt or hash its data."""


def add_read_once_warning(response: ReadOnceWarning, labels: Mapping[str, str], hook: str) -> None:
    """Add a warning to a rotation's `response` if the secret has the label `read-once`.

    No warning is added for a password if the secret has a `hook`, which changes the password.
    """
    if labels.get(LABEL) == KEY or (labels.get(LABEL) == PASSWORD and not hook):
        response["read_once"] = labels[LABEL]
