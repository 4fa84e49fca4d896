"""Decides whether a join token lets one more machine join the cluster. Pure.

A new machine has no certificate, so it uses a token to prove that an operator invited it. Tokens
can leak through terminals and scripts. To limit the harm, a token expires, has a limited number of
uses, and can be restricted to one machine name and to certain networks.

Calling code must first verify the token's secret (`operations.tokens.find_token`). It must store
the updated token in the transaction that creates the machine's record, so that two machines cannot
both take the token's last use.
"""

import ipaddress
from collections.abc import Sequence

import msgspec

from strongroom.cluster.protocol.errors import TokenRefused
from strongroom.cluster.store.records.members import JoinTokenRecord


def spend(token: JoinTokenRecord, now_s: float, name: str, address: str) -> JoinTokenRecord:
    """Use `token` for one join, and return its record with `uses_left` decremented.

    `name` and `address` are the joining machine's name and IP address. Raises TokenRefused if the
    token does not allow the join. The error gives no reason, so that an attacker learns nothing.
    """
    if (
        now_s >= token.expires_at
        or token.uses_left < 1
        or token.name not in {"", name}
        or not _is_address_allowed(token.networks, address)
    ):
        raise TokenRefused
    return msgspec.structs.replace(token, uses_left=token.uses_left - 1)


def _is_address_allowed(networks: Sequence[str], address: str) -> bool:
    if not networks:
        return True
    try:
        caller = ipaddress.ip_address(address)
    except ValueError:
        return False
    # A listener on [::] sees an IPv4 caller as ::ffff:a.b.c.d, which is in no IPv4 network.
    if isinstance(caller, ipaddress.IPv6Address) and caller.ipv4_mapped is not None:
        caller = caller.ipv4_mapped
    return any(caller in ipaddress.ip_network(network) for network in networks)
