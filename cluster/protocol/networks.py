"""Groups client IP addresses by network, to rate-limit unauthenticated requests."""

from ipaddress import IPv6Address, IPv6Network


def network_of(host: str) -> str:
    """Return the key under which requests from `host` are counted for rate limits.

    For IPv4, the key is `host` itself. For IPv6, it is the /64 network, because one machine can use
    every address in that network.
    """
    try:
        address = IPv6Address(host)
    except ValueError:
        return host
    return str(IPv6Network((int(address), 64), strict=False))
