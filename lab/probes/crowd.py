"""What one operator can take from a manager: connections that say they bring something, and wait.

    crowd.py CONTEXT COUNT [hold]

Opens them with the operator's certificate and prints how many the manager keeps open; with `hold`
it keeps them until it is ended.
"""

import signal
import socket
import ssl
import sys
from base64 import b64decode
from contextlib import suppress

from strongroom.cluster.client.context_files import Context, ContextFiles, read_settings
from strongroom.cluster.pki.tls import client_context

_UNFINISHED = b"POST /v1/secrets?name=none HTTP/1.1\r\nHost: manager\r\nContent-Length: 9\r\n\r\nno"
_LOOK_S = 2.0
"""For all connections together: a busy manager takes a moment to refuse one."""


def hold(context: Context, count: int) -> list[ssl.SSLSocket]:
    """Open so many connections, each with half a request."""
    host, _, port = context.endpoints[0].rpartition(":")
    control = [b64decode(der) for der in context.control]
    tls = client_context(control, context.chain_pem.encode(), context.key_pem.reveal())
    opened = []
    for _ in range(count):
        with suppress(OSError):
            plain = socket.create_connection((host, int(port)), timeout=10)
            one = tls.wrap_socket(plain)
            one.sendall(_UNFINISHED)
            opened.append(one)
    return opened


def is_open(connection: ssl.SSLSocket, patience_s: float) -> bool:
    """Return whether the manager still waits for the rest."""
    connection.settimeout(patience_s)
    try:
        return connection.recv(1) != b""
    except TimeoutError:
        return True
    except OSError:
        return False


def main(words: list[str]) -> int:
    """Hold what the manager lets one hold."""
    name, count, *holding = words
    opened = hold(ContextFiles(read_settings()).load(name), int(count))
    still = sum(is_open(connection, _LOOK_S / len(opened)) for connection in opened)
    sys.stdout.write(f"{name} holds {still} of {count} connections\n")
    sys.stdout.flush()
    if holding:
        signal.pause()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
