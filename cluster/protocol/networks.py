"""Groups client addresses for the limits on unauthenticated requests."""

from ipaddress import IPv6Address, IPv6Network


def network_of(host: str) -> str:
    """Return the key under which a host's requests are counted.

    For IPv6 this is the /64 network, because a single host can use all of its addresses.
    """
    try:
        address = IPv6Address(host)
    except ValueError:
        return host
    return str(IPv6Network((int(address), 64), strict=False))
