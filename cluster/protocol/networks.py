"""Names the sender of unauthenticated requests for the limits that count by address."""

from ipaddress import IPv6Address, IPv6Network


def network_of(host: str) -> str:
    """Return the key for an unauthenticated host: with IPv6 its /64, which one host can use."""
    try:
        address = IPv6Address(host)
    except ValueError:
        return host
    return str(IPv6Network((int(address), 64), strict=False))
