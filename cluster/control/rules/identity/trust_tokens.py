"""Distinguishes trust tokens from join tokens. Pure."""

from typing import Final

from strongroom.cluster.store.records.members import JoinTokenRecord

TRUST_PREFIX: Final = "trust/"
"""The prefix of a trust token's name; the id of its node follows.

A trust token (`node_trust`) is stored as a worker token. No node can have such a name, so managers
of earlier releases let nobody join with it.
"""


def trusted_node_id(record: JoinTokenRecord) -> str:
    """Return the id of the node that a trust token is for; empty for other tokens."""
    return record.name.removeprefix(TRUST_PREFIX) if record.name.startswith(TRUST_PREFIX) else ""
