"""A client and a server that authenticate each other with their service certificates.

    mutual_tls.py listen PORT WHO     run a server that responds only to the client WHO
    mutual_tls.py call PORT WHO [N]   send N requests to the server WHO (default: until stopped)

PORT is a port on 127.0.0.1. WHO is the SPIFFE id that the peer's certificate must contain, such as
spiffe://strongroom.internal/service/red. The client sends about ten requests a second, each on a
new connection.

Both sides print one line per request. It shows the peer's SPIFFE id, its certificate's serial
number (the last eight hex digits), and the outcome. If the connection fails, they print the error.
"""

import os
import signal
import socket
import ssl
import sys
import time
from typing import Any

FILES = "/run/secrets"
HOST = "127.0.0.1"
PERIOD_S = 0.1
TIMEOUT_S = 10.0


class Certificate:
    """The service's TLS context, reloaded whenever the agent replaces the certificate files.

    `purpose` says which side to verify: a server passes `CLIENT_AUTH`, and a client passes
    `SERVER_AUTH`.
    """

    def __init__(self, purpose: ssl.Purpose) -> None:
        self._purpose = purpose
        self._loaded = ""
        self._context = ssl.create_default_context(purpose)

    def context(self) -> ssl.SSLContext:
        """Return an SSL context with the service's current certificate, for the next connection."""
        # All three from one set: `..data` may be swapped while they are read.
        current = os.path.realpath(f"{FILES}/..data")
        if current != self._loaded:
            made = ssl.create_default_context(self._purpose, cafile=f"{current}/ca.crt")
            made.minimum_version = ssl.TLSVersion.TLSv1_3
            made.verify_mode = ssl.CERT_REQUIRED
            made.load_cert_chain(f"{current}/tls.crt", f"{current}/tls.key")
            self._context, self._loaded = made, current
        return self._context


def identity(peer: dict[str, Any]) -> str:
    """Return the SPIFFE id in `peer`, a verified certificate as `getpeercert()` returns it."""
    return str(dict(peer["subjectAltName"])["URI"])


def print_outcome(peer: dict[str, Any], outcome: str) -> None:
    """Print the SPIFFE id and shortened serial number of the peer's certificate, and `outcome`."""
    print_line(f"{identity(peer)} {peer['serialNumber'][-8:]} {outcome}")


def print_line(line: str) -> None:
    """Print a line and flush it."""
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def listen(port: int, who: str) -> None:
    """Echo the requests of the client with the SPIFFE id `who`, and refuse all others."""
    own = Certificate(ssl.Purpose.CLIENT_AUTH)
    with socket.create_server((HOST, port)) as listener:
        print_line(f"listens for {who}")
        while True:
            plain, _ = listener.accept()
            plain.settimeout(TIMEOUT_S)
            try:
                with own.context().wrap_socket(plain, server_side=True) as connection:
                    peer: Any = connection.getpeercert()
                    if identity(peer) == who:
                        connection.sendall(connection.recv(5))
                        print_outcome(peer, "answered")
                    else:
                        print_outcome(peer, "refused")
            except OSError as error:
                print_line(f"no connection: {error}")


def call(port: int, who: str, times: int) -> int:
    """Send requests to the server with the SPIFFE id `who`, and return how many failed.

    `times` is the number of requests. If it is 0, the function never returns.
    """
    own, failed, asked = Certificate(ssl.Purpose.SERVER_AUTH), 0, 0
    while not times or asked < times:
        asked += 1
        try:
            with socket.create_connection((HOST, port), TIMEOUT_S) as plain:
                failed += not send_request(own, plain, who)
        except OSError as error:
            failed += 1
            print_line(f"no connection: {error}")
        time.sleep(PERIOD_S)
    return failed


def send_request(own: Certificate, plain: socket.socket, who: str) -> bool:
    """Send one request over TLS, and return whether the server `who` echoed it.

    `who` is a SPIFFE id. `plain` is an open TCP connection. `own` is the client's certificate.
    """
    # The host name is the service's own: a certificate of another does not match it.
    with own.context().wrap_socket(plain, server_hostname=who.rpartition("/")[2]) as connection:
        peer: Any = connection.getpeercert()
        connection.sendall(b"hello")
        responded = identity(peer) == who and connection.recv(5) == b"hello"
        print_outcome(peer, "answered" if responded else "did not answer")
        return responded


def main(words: list[str]) -> int:
    """Run the server or the client."""
    # Blue gets SIGHUP after a change; this program checks for changes at each connection instead.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    match words:
        case ["listen", port, who]:
            listen(int(port), who)
            return 0
        case ["call", port, who, *times]:
            return 1 if call(int(port), who, int(*times)) else 0
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
