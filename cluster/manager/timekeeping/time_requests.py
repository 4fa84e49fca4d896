"""Reads another manager's system time from the headers of a response from `/healthz`.

The `Date` header is updated only once a second, so it is wrong just after the clock jumps or the
process is paused. Managers therefore add a header with the exact time. Source: ADR 0035.
"""

import asyncio
from typing import Final

from starlette.types import Message, Send

from strongroom.cluster.control.issuing import get_cluster, trust_bundle
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki.tls import client_context, peer_identity_of_server
from strongroom.cluster.protocol.addresses import JOIN_PORT, Address
from strongroom.cluster.protocol.errors import ClusterError, PermissionDenied, Unavailable
from strongroom.cluster.protocol.https_client import BrokenResponse, ResponseParser, request_bytes
from strongroom.cluster.protocol.identity import SpiffeId
from strongroom.cluster.store.records.cluster import ManagerRecord
from strongroom.cluster.store.view import View

PATH: Final = "/healthz"
TIME_HEADER: Final = "strongroom-time"
"""The response header with the machine's Unix time in milliseconds."""
FAILURES: Final = (OSError, ClusterError, BrokenResponse, ValueError, OverflowError)
_OK: Final = 200
_NO_CHECK_TIME: Final = 0x200000
"""The OpenSSL flag that ignores a certificate's dates (X509_V_FLAG_NO_CHECK_TIME).

A manager with a wrong clock needs it to connect to the others and learn the right time. Python's
`ssl` module has no constant for it.
"""


def add_time(send: Send, machine: Clock) -> Send:
    """Wrap the ASGI callable `send` to add a response header with the current system time."""

    async def send_with_time(message: Message) -> None:
        if message["type"] == "http.response.start":
            header = TIME_HEADER.encode(), b"%d" % (machine.now_s() * 1_000)
            message["headers"] = [*message.get("headers", ()), header]
        await send(message)

    return send_with_time


async def fetch_time_s(view: View, manager: ManagerRecord) -> float:
    """Ask `manager` for its system time, and return the time in Unix seconds.

    May raise any exception in `FAILURES`. There is no timeout, so the calling code must set one.
    """
    context = client_context(trust_bundle(view).control)
    # A wrong clock would refuse the very certificates that can correct it. The signature and the
    # identity are still checked, and this connection carries nothing but the time.
    context.verify_flags |= _NO_CHECK_TIME
    address = Address.parse(manager.join_address, JOIN_PORT)
    reader, writer = await asyncio.open_connection(address.host, address.port, ssl=context)
    try:
        connection = writer.get_extra_info("ssl_object")
        if connection is None:  # already closed by the other side
            raise Unavailable
        require_identity(
            peer_identity_of_server(connection, get_cluster(view).trust_domain), manager
        )
        writer.write(request_bytes("GET", PATH, [("host", str(address))], None))
        response = ResponseParser("GET")
        while not response.done:
            response.feed(await reader.read(4_096))
    finally:
        writer.transport.abort()
    if response.status != _OK or TIME_HEADER not in response.headers:
        raise Unavailable
    return int(response.headers[TIME_HEADER]) / 1_000


def require_identity(server: SpiffeId, manager: ManagerRecord) -> None:
    """Raise PermissionDenied unless the server that responded really is `manager`.

    `server` is the identity in the server's certificate. Without this check, one manager could
    respond at several addresses, and its clock would get several votes.
    """
    if server.subject != manager.id:
        raise PermissionDenied
