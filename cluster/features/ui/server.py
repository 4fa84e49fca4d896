"""The HTTP server of `strongroom ui`, which listens on loopback under a random host name.

The name has the form `RANDOM.localhost`. Browsers send a cookie to all ports of a host, so plain
`localhost` would leak the session cookie to other local servers.

Browsers resolve the name to both ::1 and 127.0.0.1 (RFC 6761 section 6.3). The server binds both
addresses. If it left one free, another local user could bind it and capture the login URL.

Inside a container, the server listens on the container's address instead. Docker then publishes the
port on the host's loopback address.
"""

import errno
import socket
import sys
from argparse import Namespace
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

import uvicorn
from starlette.routing import Route

from strongroom.cluster.client.connection import connect
from strongroom.cluster.features.ui.forms.routes import Forms
from strongroom.cluster.features.ui.guard import FORMS, Guard
from strongroom.cluster.features.ui.pages import Pages, application
from strongroom.cluster.host.library_logs import configure_library_logs
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import Conflict

_FAMILIES: Final = ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1"))
_NO_FAMILY: Final = {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT}
"""The errno values which mean that this machine lacks an address family, such as IPv6."""
_TRIES: Final = 20
_STRANGE: Final = (
    "{name!r} is no address of this machine or container; give --listen one of its own, or leave "
    "it out for loopback"
)
_OTHER_PORT: Final = "choose another one with --port, or leave it out"
_FREE_THE_PORT: Final = (
    "STRONGROOM_UI_PORT selects it, and the lab image publishes no other: end the lab, exercise "
    "or `strongroom dev` whose page has it"
)
NAME_BYTES: Final = 10


def new_host_name(entropy: Entropy) -> str:
    """Return a random host name of the form `HEX.localhost`."""
    return f"{entropy.token(NAME_BYTES).hex()}.localhost"


def listen(port: int, name: str = "", advice: str = _OTHER_PORT) -> list[socket.socket]:
    """Return sockets that listen on `port` at 127.0.0.1 and ::1. Port 0 picks a free port.

    `name` is an optional host to listen on instead. Raises Conflict if that host is not this
    machine. A busy port also raises Conflict, with `advice` in the message.
    """
    places = _resolve_addresses(name) if name else _FAMILIES
    for _ in range(_TRIES if port == 0 else 1):
        sockets: list[socket.socket] = []
        try:
            for family, address in places:
                chosen = sockets[0].getsockname()[1] if sockets else port
                _add(sockets, family, address, chosen)
        except OSError as error:
            for listener in sockets:
                listener.close()
            if error.errno != errno.EADDRINUSE:
                raise
        else:
            if sockets:
                return sockets
            raise Conflict(_STRANGE.format(name=name[:64]))
    raise Conflict(
        f"port {port} is in use on this machine; {advice}"
        if port
        else "no port is free on all loopback addresses; choose one with --port"
    )


def _resolve_addresses(name: str) -> list[tuple[socket.AddressFamily, str]]:
    """Resolve a host name to (address family, address) pairs."""
    try:
        found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        raise Conflict(_STRANGE.format(name=name[:64])) from None
    return [(family, str(address[0])) for family, _, _, _, address in found]


def _add(sockets: list[socket.socket], family: int, address: str, port: int) -> None:
    """Open a socket that listens on `address` and `port`, and append it to `sockets`.

    An unavailable address is skipped. An example is ::1 when IPv6 is disabled.
    """
    try:
        listener = socket.socket(family, socket.SOCK_STREAM)
    except OSError as error:
        if error.errno in _NO_FAMILY:
            return
        raise
    sockets.append(listener)
    # Lets a new run take the port of an ended one. Linux still refuses a port that is listened on.
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if family == socket.AF_INET6:
        listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    try:
        listener.bind((address, port))
        listener.listen()
    except OSError as error:
        if error.errno not in _NO_FAMILY:
            raise
        sockets.remove(listener)
        listener.close()


CONNECTIONS: Final = 100
"""The maximum number of concurrent connections to the web UI's server.

A browser uses six connections, plus one for each open page that receives live updates.
"""


class Addition(NamedTuple):
    """A start page that another package, such as the lab, adds to the web UI.

    The page also works before a cluster exists.
    """

    path: str
    """The URL path of the extra page. POST requests are allowed for the paths below it."""
    routes: Callable[[Pages], list[Route]]


class Server:
    """The HTTP server of `strongroom ui`."""

    def __init__(
        self, args: Namespace, *, is_default_port: bool, addition: Addition | None = None
    ) -> None:
        """Build the web application and open the listening sockets.

        `is_default_port` means that the user gave no `--port`. It changes the error message for a
        busy port.

        `addition` is an optional start page that works without a cluster. If it is None, the
        operator needs a usable context, and errors from `connect` propagate.
        """
        first, posts = "/picture" if args.picture else "/", [FORMS] if args.edit else []
        entropy = Entropy()
        more: list[Callable[[Pages], list[Route]]] = []
        if args.edit:
            more.append(lambda pages: Forms(entropy, pages).routes())
        if addition is None:
            connect(args)
        else:
            first = addition.path
            posts.append(f"{addition.path}/")
            more.append(addition.routes)
        pages = application(args, Clock(), *more)
        advice = _FREE_THE_PORT if is_default_port else _OTHER_PORT
        self._sockets = listen(args.port, args.listen, advice)
        port = self._sockets[0].getsockname()[1]
        host = f"{new_host_name(entropy)}:{port}"
        self._guard = Guard(pages, host, entropy, first=first, posts=posts)

    @property
    def address(self) -> str:
        """The one-time URL that gives a browser access to the web UI."""
        return self._guard.address

    def run(self) -> None:
        """Serve until SIGINT."""
        configure_library_logs(sys.stderr, "text")
        config = uvicorn.Config(
            self._guard,
            lifespan="off",
            ws="none",
            log_config=None,
            # Views show their failures themselves. What is left are the tracebacks of pages that
            # were updating themselves when Ctrl-C came.
            log_level="critical",
            access_log=False,
            server_header=False,
            proxy_headers=False,
            limit_concurrency=CONNECTIONS,
            timeout_graceful_shutdown=1,
        )
        with suppress(KeyboardInterrupt):
            uvicorn.Server(config).run(self._sockets)
