"""Opens a TLS connection through the proxy in `HTTPS_PROXY`, honouring `NO_PROXY`.

TLS is end-to-end, so the proxy learns only the name of the destination server. Errors never contain
the proxy's URL, which may include a password. All calls block. Source: RFC 9110 section 9.3.6.
"""

import re
import ssl
from base64 import b64encode
from http.client import HTTPConnection, HTTPException
from typing import Final
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies_environment, proxy_bypass

from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.errors import Reason, Unavailable
from strongroom.cluster.protocol.https_client import is_misconfigured

_HTTP_PORT: Final = 80
_STATUS: Final = re.compile(r"Tunnel connection failed: (\d{3})")


def find_proxy(address: str) -> str:
    """Return the URL of the proxy for `HOST:PORT`, or "" for a direct connection."""
    proxy = getproxies_environment().get("https", "")
    return "" if not proxy or proxy_bypass(address) else proxy


def open_tunnel(
    proxy: str, address: str, context: ssl.SSLContext, timeout_s: float
) -> ssl.SSLSocket:
    """Open a verified TLS connection to `address` (`HOST:PORT`) through an HTTP proxy.

    On failure, raises Unavailable with a short reason that never includes the proxy's URL.
    """
    host, port = Address.parse(address, 0)
    connection, headers = _read_proxy(proxy, timeout_s)
    try:
        connection.set_tunnel(f"[{host}]" if ":" in host else host, port, headers)
        connection.connect()
        return context.wrap_socket(connection.sock, server_hostname=host)
    except ssl.SSLCertVerificationError as error:
        why, lasts = f"the certificate does not verify ({error.verify_message})", True
    except OSError as error:
        refused = _STATUS.match(str(error))
        why = f"status {refused[1]}" if refused else error.strerror or "no answer in time"
        lasts = refused[1].startswith("4") if refused else is_misconfigured(error)
    except HTTPException, UnicodeError:
        why, lasts = "it is not an HTTP proxy", True
    connection.close()
    raise Unavailable(why, reason=Reason.MISCONFIGURED if lasts else None)


def _read_proxy(proxy: str, timeout_s: float) -> tuple[HTTPConnection, dict[str, str]]:
    malformed = Unavailable(
        "it must read http://[USER:PASSWORD@]HOST[:PORT]", reason=Reason.MISCONFIGURED
    )
    try:
        parts = urlsplit(proxy if "://" in proxy else f"http://{proxy}")
        if parts.scheme != "http" or not parts.hostname:
            raise malformed
        connection = HTTPConnection(parts.hostname, parts.port or _HTTP_PORT, timeout_s)
        login = f"{unquote(parts.username or '')}:{unquote(parts.password or '')}".encode()
    except ValueError, HTTPException:
        raise malformed from None
    if parts.username is None:
        return connection, {}
    return connection, {"Proxy-Authorization": f"Basic {b64encode(login).decode()}"}
