"""Handles manager addresses, health check URLs and Unix socket paths for all programs.

A manager's address is `HOST` or `HOST:PORT`, without a scheme. The wildcard 0.0.0.0 is valid only
for listening. A client that used it would reach its own machine.

A health check URL must point to loopback, so that it cannot make an agent contact other machines.
`localhost` always means 127.0.0.1 and ::1, without a DNS lookup. Managers and agents share this
parser, so they interpret a URL identically. Source: RFC 3986, RFC 6761 section 6.3.

`short_address` works around the kernel's length limit for the path of a Unix socket.
"""

import os
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from strongroom.cluster.protocol.errors import InvalidRequest

API_PORT: Final = 7443
JOIN_PORT: Final = 7444
_LAST_PORT: Final = 65_535
_ADDRESS: Final = re.compile(
    r"(?:(?P<host>[A-Za-z0-9._-]+)|\[(?P<v6>[0-9A-Fa-f:.]+)\])(?::(?P<port>[0-9]{1,5}))?"
)
MAX_URL_BYTES: Final = 1024
_HOSTS: Final = {
    "127.0.0.1": ("127.0.0.1",),
    "[::1]": ("::1",),
    "localhost": ("127.0.0.1", "::1"),
}
_HTTP_PORT: Final = 80
_MAX_PORT: Final = 65_535
# Printable ASCII without spaces, so that a URL cannot inject headers into the request.
# It is compiled on use, because every command imports this module and few check a URL.
_URL: Final = (
    r"http://(?P<host>127\.0\.0\.1|\[::1\]|localhost)(?::(?P<port>[0-9]{1,5}))?"
    r"(?P<target>[/?][!-\"$-~]*)?"
)
_MAX_ADDRESS_BYTES = 100


class Address(NamedTuple):
    """A host and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @classmethod
    def parse(cls, text: str, default_port: int) -> Address:
        """Parse `text` of the form `HOST[:PORT]`. An IPv6 host must be in brackets."""
        if "://" in text:
            raise InvalidRequest("an address is HOST or HOST:PORT, without https:// before it")
        parts = _ADDRESS.fullmatch(text)
        port = int(parts["port"] or default_port) if parts else 0
        if parts is None or not 0 < port <= _LAST_PORT:
            raise InvalidRequest("an address is HOST or HOST:PORT, with IPv6 in brackets")
        return cls(parts["host"] or parts["v6"], port)


def is_own_host(host: str) -> bool:
    """Return whether a host is an address of this machine, or resolves to one."""
    with suppress(OSError, UnicodeError):
        for family, kind, *_, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
            with suppress(OSError), socket.socket(family, kind) as probe:
                # Binding succeeds only for an address of this machine.
                probe.bind(address)
                return True
    return False


def api_address(text: str) -> str:
    """Normalize `text` to `HOST:PORT`. The default port is that of a manager's API."""
    return _parse_address_to_connect(text, API_PORT)


def join_address(text: str) -> str:
    """Normalize `text` to `HOST:PORT`. The default port is the one where new machines join."""
    return _parse_address_to_connect(text, JOIN_PORT)


def is_unspecified(host: str) -> bool:
    """Return whether `host` means every address of the machine: 0.0.0.0, 0 or ::."""
    from ipaddress import IPv6Address  # noqa: PLC0415  # on use only: every command loads this module

    with suppress(ValueError):
        v6 = IPv6Address(host)
        return int(v6.ipv4_mapped if v6.ipv4_mapped is not None else v6) == 0
    # Also reads the short forms that the system's resolver takes. ValueError: a NUL or a surrogate.
    with suppress(OSError, ValueError):
        return socket.inet_aton(host) == bytes(4)
    return False


def is_loopback(host: str) -> bool:
    """Return whether `host` is `localhost` or a loopback address. No name is looked up."""
    return host in {"localhost", "::1"} or (host.startswith("127.") and bool(family_of(host)))


def family_of(host: str) -> socket.AddressFamily | None:
    """Return the address family (IPv4 or IPv6) of `host`, or None if it is a host name."""
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError, ValueError):
            socket.inet_pton(family, host)
            return family
    return None


def _parse_address_to_connect(text: str, default_port: int) -> str:
    """Normalize `text` to `HOST:PORT`.

    Raises InvalidRequest if `text` is malformed or is a wildcard address such as 0.0.0.0.
    """
    address = Address.parse(text.strip(), default_port)
    if is_unspecified(address.host):
        raise InvalidRequest(
            f"{address.host} is not the address of one machine; name the manager's host"
        )
    return str(address)


class LoopbackUrl(NamedTuple):
    """A parsed health check URL, which points to this machine.

    For `http://localhost:8080/ready`, `authority` (the Host header) is `localhost:8080`, and
    `target` is `/ready`.
    """

    addresses: tuple[str, ...]
    """The IP addresses to try, in order."""
    port: int
    authority: str
    target: str


def parse_loopback_url(url: str) -> LoopbackUrl:
    """Parse an `http` URL whose host is 127.0.0.1, [::1] or localhost.

    The URL must be printable ASCII without spaces, and at most `MAX_URL_BYTES` long. User names and
    fragments are not allowed. Raises InvalidRequest for an invalid URL.
    """
    parts = re.fullmatch(_URL, url) if len(url) <= MAX_URL_BYTES else None
    port = int(parts["port"] or _HTTP_PORT) if parts is not None else 0
    if parts is None or not 1 <= port <= _MAX_PORT:
        raise InvalidRequest(
            "the URL of a health check is not valid; use http://127.0.0.1, http://[::1] or "
            f"http://localhost, with a port and a path of printable ASCII, at most {MAX_URL_BYTES} "
            "bytes, or use a command instead"
        )
    target = parts["target"] or "/"
    return LoopbackUrl(
        addresses=_HOSTS[parts["host"]],
        port=port,
        authority=f"{parts['host']}:{port}",
        target=target if target.startswith("/") else f"/{target}",
    )


@contextmanager
def short_address(path: str | os.PathLike[str]) -> Iterator[str]:
    """Yield an address for `path` that fits into the 108 bytes of a unix socket address.

    If `path` is too long, this function opens its directory and yields `/proc/self/fd/N/NAME`. That
    address is valid only inside the `with` block.
    """
    if len(os.fsencode(path)) <= _MAX_ADDRESS_BYTES:
        yield str(path)
        return
    parent, name = os.path.split(path)
    directory = os.open(parent or ".", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{directory}/{name}"
    finally:
        os.close(directory)
