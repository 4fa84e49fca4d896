"""Distinguishes trust tokens from join tokens. Pure."""

from typing import Final

from strongroom.cluster.store.records.members import JoinTokenRecord

TRUST_PREFIX: Final = "trust/"
"""The prefix that marks a stored join token as a trust token (see `node_trust`).

A join token can be limited to one node name. A trust token is stored as such a token, with the name
`trust/<node id>`. No node can have that name, so a manager of an earlier release lets nobody join
with the token.
"""


def trusted_node_id(record: JoinTokenRecord) -> str:
    """Return the id of the node that a trust token is for; empty for other tokens."""
    return record.name.removeprefix(TRUST_PREFIX) if record.name.startswith(TRUST_PREFIX) else ""
