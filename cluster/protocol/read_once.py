"""The label `read-once`, for secrets that an application reads only once.

Such an application does not notice a rotation. `compose adopt` or an operator sets the label.
Rotating a labelled secret causes a warning, but is still allowed. A key is never rotated unasked
(see `control.rules.rotations.schedules`).
"""

from collections.abc import Mapping
from typing import Final

from strongroom.cluster.protocol.api.labels import ReadOnceWarning

LABEL: Final = "read-once"
PASSWORD: Final = "password"  # noqa: S105  # a label's value
"""The label's value for a password that is read once, when a database or account is set up."""
KEY: Final = "key"
"""The label's value for a key with which an application encrypts or hashes its data."""
ENCRYPT_FIRST: Final = "the application's data must be encrypted again first"


def is_key(labels: Mapping[str, str]) -> bool:
    """Return whether a secret with these labels is an application's encryption key."""
    return labels.get(LABEL) == KEY


def describe_replaced_key(name: str) -> str:
    """Return the warning for a key that a rotation replaces after an eviction or a restore."""
    return f"stored data may depend on the old value of {name}"


def add_read_once_warning(
    response: ReadOnceWarning, labels: Mapping[str, str], hook: str, keep: int
) -> None:
    """Add a warning to a rotation's `response` if the secret's `labels` include `read-once`.

    The exception is a password with a hook, because the hook changes the password in the
    application. `hook` is the name of the secret's hook, or empty. `keep` is the secret's setting.
    """
    if is_key(labels) or (labels.get(LABEL) == PASSWORD and not hook):
        response["read_once"] = labels[LABEL]
        response["keep"] = keep
