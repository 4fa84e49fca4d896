"""How a trust token is told from a join token. Pure."""

from typing import Final

from strongroom.cluster.store.records.members import JoinTokenRecord

TRUST_PREFIX: Final = "trust/"
"""A trust token (`node_trust`) is stored as a worker token whose name is this and its node's id. No
node can have such a name, so managers of earlier releases store the token and let nobody join."""


def trusted_node_id(record: JoinTokenRecord) -> str:
    """Return the id of the node that a trust token is for; empty for other tokens."""
    return record.name.removeprefix(TRUST_PREFIX) if record.name.startswith(TRUST_PREFIX) else ""
