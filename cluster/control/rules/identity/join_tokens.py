"""Decides whether a join token admits one more machine. Pure.

A new machine has no certificate, so it proves with a token that an operator invited it. A token
passes through terminals and scripts, and may be copied there. So it is worth little: it expires,
has a number of uses, and can be tied to a name and to networks.

The caller has checked the token's secret (`operations.tokens.find_token`). It stores the result in
the same transaction as the new machine, so two machines cannot both take the last use.
"""

import ipaddress
from collections.abc import Sequence

import msgspec

from strongroom.cluster.protocol.errors import TokenRefused
from strongroom.cluster.store.records.members import JoinTokenRecord


def spend(token: JoinTokenRecord, now_s: float, name: str, address: str) -> JoinTokenRecord:
    """Return the token with one use fewer.

    Raises TokenRefused with one message for every reason: a caller without a valid token learns
    nothing.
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
