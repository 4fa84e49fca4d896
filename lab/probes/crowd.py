"""Tries to use up a manager's connections by sending requests that never finish.

    crowd.py CONTEXT COUNT [hold]

The program opens COUNT connections, using the operator certificate in CONTEXT. It prints how many
the manager leaves open. With `hold`, the program then stays connected until it is killed.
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
_REFUSAL_TIMEOUT_S = 2.0
"""How long to wait in total for the manager to close the connections above its limit.

A busy manager does not close them immediately.
"""


def open_connections(context: Context, count: int) -> list[ssl.SSLSocket]:
    """Open `count` connections, and send half a request on each."""
    host, _, port = context.endpoints[0].rpartition(":")
    control = [b64decode(der) for der in context.control]
    tls = client_context(control, context.chain_pem.encode(), context.key_pem.reveal())
    opened = []
    for _ in range(count):
        with suppress(OSError):
            plain = socket.create_connection((host, int(port)), timeout=10)
            connection = tls.wrap_socket(plain)
            connection.sendall(_UNFINISHED)
            opened.append(connection)
    return opened


def is_open(connection: ssl.SSLSocket, timeout_s: float) -> bool:
    """Return False if the manager closes `connection` within `timeout_s`, and True otherwise."""
    connection.settimeout(timeout_s)
    try:
        return connection.recv(1) != b""
    except TimeoutError:
        return True
    except OSError:
        return False


def main(words: list[str]) -> int:
    """Send incomplete requests to a manager, and print how many connections stay open."""
    name, count, *holding = words
    opened = open_connections(ContextFiles(read_settings()).load(name), int(count))
    still = sum(is_open(connection, _REFUSAL_TIMEOUT_S / len(opened)) for connection in opened)
    sys.stdout.write(f"{name} holds {still} of {count} connections\n")
    sys.stdout.flush()
    if holding:
        signal.pause()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
