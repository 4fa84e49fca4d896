"""Groups client IP addresses by network, to rate-limit unauthenticated requests."""

from ipaddress import IPv6Address, IPv6Network


def network_of(host: str) -> str:
    """Return the address or network under which requests from `host` are rate-limited.

    For IPv6 this is the /64 network, because one machine can use every address in that network.
    Otherwise it is `host` itself.
    """
    try:
        address = IPv6Address(host)
    except ValueError:
        return host
    return str(IPv6Network((int(address), 64), strict=False))
