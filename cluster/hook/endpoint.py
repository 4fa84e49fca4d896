"""Calls a hook over HTTPS with mutual TLS.

The hook's TOML file gives the URL, a CA file, and the manager's client certificate and key. The
server's certificate must match the URL's host and be issued by that CA. Any 2xx status means
success. The response body is ignored.
"""

import asyncio
import re
import ssl
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

from strongroom.cluster.hook.contract import HookCall
from strongroom.cluster.hook.description import Description
from strongroom.cluster.pki.ca_files import tls_context
from strongroom.cluster.pki.tls import load_chain
from strongroom.cluster.protocol.errors import ClusterError, HookFailed, OutcomeUnknown
from strongroom.cluster.protocol.https_client import cause_of, request

_FIELDS: Final = frozenset({"url", "ca_file", "certificate_file", "key_file"})
_HTTPS_PORT: Final = 443
_SUCCESS: Final = range(200, 300)


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Address of a hook, and the TLS context that authenticates both sides."""

    address: str
    """The hook's address, as `HOST:PORT`."""
    path: str
    context: ssl.SSLContext


def read_endpoint(description: Description) -> Endpoint:
    """Load an HTTPS hook's settings from its TOML file. Raises HookFailed if they are invalid."""
    fields = description.fields
    description.check_fields(_FIELDS, frozenset())
    try:
        url = urlsplit(fields["url"])
        port = _HTTPS_PORT if url.port is None else url.port
    except ValueError:
        port = 0
    if not port:
        raise HookFailed("url of the hook has no valid host or port")
    if not re.fullmatch(r"[!-~]+", fields["url"]):
        raise HookFailed("url of the hook has a blank or a letter that URLs write as %XX")
    if url.scheme != "https" or not url.hostname or url.username or url.password or url.fragment:
        raise HookFailed("url of the hook reads https://HOST[:PORT]/PATH, without credentials")
    host = f"[{url.hostname}]" if ":" in url.hostname else url.hostname
    path = (url.path or "/") + (f"?{url.query}" if url.query else "")
    return Endpoint(f"{host}:{port}", path, _build_tls_context(description))


async def post(endpoint: Endpoint, call: HookCall, timeout_s: float) -> None:
    """POST `call` to an HTTPS hook. Raises HookFailed unless the response status is 2xx."""
    loop = asyncio.get_running_loop()
    headers = {
        "content-type": "application/json",
        "idempotency-key": call.idempotency_key,
    }
    try:
        response = await asyncio.to_thread(
            request,
            [endpoint.address],
            "POST",
            endpoint.path,
            body=call.encode(),
            headers=headers,
            context=endpoint.context,
            timeout_s=timeout_s,
            monotonic_s=loop.time,
        )
    except OutcomeUnknown:
        raise HookFailed(f"the hook did not answer within {timeout_s:g} s") from None
    except ClusterError as error:
        raise HookFailed(f"the hook was not reached: {cause_of(error)}") from None
    except TimeoutError:
        raise HookFailed(f"the hook did not answer within {timeout_s:g} s") from None
    if response.status not in _SUCCESS:
        raise HookFailed(f"the hook answered with status {response.status}")


def _build_tls_context(description: Description) -> ssl.SSLContext:
    context = tls_context(description.read_authorities())
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    load_client_certificate(context, description)
    return context


def load_client_certificate(context: ssl.SSLContext, description: Description) -> None:
    """Make `context` present the hook's client certificate. Raises HookFailed."""
    chain, key = description.read_client_certificate()
    try:
        load_chain(context, chain, key)
    except ClusterError:
        raise HookFailed("the hook's certificate_file and key_file do not fit together") from None
