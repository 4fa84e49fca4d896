"""Distinguishes trust tokens from join tokens. Pure."""

from typing import Final

from strongroom.cluster.store.records.members import JoinTokenRecord

TRUST_PREFIX: Final = "trust/"
"""The prefix that marks a stored join token as a trust token.

A trust token (see `node_trust`) is stored as a node's join token that is restricted to the name
`trust/<node id>`. That is not a valid node name, so managers of earlier releases, which do not know
trust tokens, let nobody join with the token.
"""


def trusted_node_id(record: JoinTokenRecord) -> str:
    """Return the id of the node that a trust token is for; empty for other tokens."""
    return record.name.removeprefix(TRUST_PREFIX) if record.name.startswith(TRUST_PREFIX) else ""
