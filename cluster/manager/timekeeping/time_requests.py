"""How a manager learns the time of another manager's machine: from a response to `/healthz`.

Every release sends a `Date` header there. That header is renewed only once a second, so it is wrong
just after a jump or a pause. Newer releases therefore add the exact time. Source: ADR 0035.
"""

import asyncio
from email.utils import parsedate_to_datetime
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
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which `ssl` has no name."""


def add_time(send: Send, machine: Clock) -> Send:
    """Return a `send` that adds the machine's time to a response."""

    async def send_with_time(message: Message) -> None:
        if message["type"] == "http.response.start":
            header = TIME_HEADER.encode(), b"%d" % (machine.now_s() * 1_000)
            message["headers"] = [*message.get("headers", ()), header]
        await send(message)

    return send_with_time


async def fetch_time_s(view: View, manager: ManagerRecord) -> float:
    """Return the time of a manager's machine. Raises `FAILURES`; the caller limits the wait."""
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
    if response.status != _OK:
        raise Unavailable
    if TIME_HEADER in response.headers:
        return int(response.headers[TIME_HEADER]) / 1_000
    return parsedate_to_datetime(response.headers.get("date", "")).timestamp()


def require_identity(server: SpiffeId, manager: ManagerRecord) -> None:
    """Raise PermissionDenied unless `server` is `manager`, so that each key has only one vote."""
    if server.subject != manager.id:
        raise PermissionDenied
