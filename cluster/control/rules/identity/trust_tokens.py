"""Distinguishes trust tokens from join tokens. Pure."""

from typing import Final

from strongroom.cluster.store.records.members import JoinTokenRecord

TRUST_PREFIX: Final = "trust/"
"""The name prefix that distinguishes a stored trust token from a join token.

Both use the same record type. In a join token, the `name` field says which machine may join. In a
trust token, the field is `trust/<node id>`. No node can have that name, so a trust token is never
accepted for a join. See `node_trust`.
"""


def trusted_node_id(record: JoinTokenRecord) -> str:
    """Return the id of the node that a trust token is for; empty for other tokens."""
    return record.name.removeprefix(TRUST_PREFIX) if record.name.startswith(TRUST_PREFIX) else ""
