"""Decides what a user's input means for a secret that exists already.

Whether a final line break may be dropped depends on the secret's labels (see `value_lines`). An
ambiguous input is clear after all if the secret has exactly these bytes.
"""

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.protocol import errors, read_once, value_lines
from strongroom.cluster.protocol.api import imports, secrets
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def interpret_for_rotation(
    connection: Connection, name: str, given: SecretBytes, *, raw: bool
) -> value_lines.Meant:
    """Like `value_lines.interpret`, for a new value of the secret `name`."""
    if raw or value_lines.is_blank(given):
        return value_lines.interpret(given, raw=raw, is_key=False)
    is_key = False
    if value_lines.dropped_from(given):  # otherwise the label makes no difference
        is_key = read_once.is_key(connection.send(secrets.inspect_secret(name))["labels"])
    try:
        return value_lines.interpret(given, raw=False, is_key=is_key)
    except errors.InvalidRequest:
        # The rotation itself cannot tell: a refusal would cost nothing, and allow endless guesses.
        # A comparison counts each wrong one.
        if not _is_current(connection, name, given):
            raise
        return value_lines.Meant(given, [])


def _is_current(connection: Connection, name: str, value: SecretBytes) -> bool:
    """Return whether the managers confirm that the secret `name` has `value`."""
    from strongroom.cluster.host.system import Entropy

    compared = [imports.ComparedValue(name=name, value=value.reveal())]
    body = imports.Comparisons(secrets=compared, nonce=Entropy().token(16))
    try:
        return name in connection.send(imports.compare_values(body=body))["same"]
    except errors.InvalidRequest, errors.PermissionDenied, errors.NotFound, errors.Conflict:
        return False
