"""A client and a server that authenticate each other with their service certificates.

    mutual_tls.py listen ADDRESS WHO     run a server that answers only the client WHO
    mutual_tls.py call ADDRESS WHO [N]   call the server WHO N times (default: until stopped)

ADDRESS is HOST:PORT, or a port on 127.0.0.1. WHO is the service that the peer's certificate must
name, as `red` or as the SPIFFE id spiffe://strongroom.internal/service/red. Each call uses a new
connection.

Both sides print one line for each call, with the peer's name and the last eight hex digits of its
certificate's serial number. They also print a line when they load a renewed certificate.
"""

import argparse
import itertools
import signal
import socket
import ssl
import sys
import time
from pathlib import Path
from typing import Any

TIMEOUT_S = 10.0
HELLO, REFUSAL = b"hello", b"no"

Address = tuple[str, int]


class Certificate:
    """The service's TLS context, reloaded whenever the agent replaces the files in `directory`.

    `purpose` says which side to verify: a server passes `CLIENT_AUTH`, and a client passes
    `SERVER_AUTH`.
    """

    def __init__(self, directory: Path, purpose: ssl.Purpose) -> None:
        self._directory = directory
        self._purpose = purpose
        self._loaded: Path | None = None
        self._chain = b""
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

    def context(self) -> ssl.SSLContext:
        """Return an SSL context with the service's current certificate, for the next connection."""
        # All three files come from one set: `..data` may be swapped while they are read.
        current = (self._directory / "..data").resolve()
        if current != self._loaded:
            made = ssl.create_default_context(self._purpose, cafile=current / "ca.crt")
            made.minimum_version = ssl.TLSVersion.TLSv1_3
            made.verify_mode = ssl.CERT_REQUIRED
            made.load_cert_chain(current / "tls.crt", current / "tls.key")
            # A rotated secret also makes a new set, but with the same certificate.
            chain = (current / "tls.crt").read_bytes()
            if self._chain and chain != self._chain:
                print_line("loaded a renewed certificate")
            self._context, self._loaded, self._chain = made, current, chain
        return self._context


def identity(peer: dict[str, Any]) -> str:
    """Return the SPIFFE id in `peer`, a verified certificate as `getpeercert()` returns it."""
    return str(dict(peer["subjectAltName"])["URI"])


def service_name(spiffe_id: str) -> str:
    """Return the last part of a service's SPIFFE id, such as "red"."""
    return spiffe_id.rpartition("/")[2]


def is_service(peer: dict[str, Any], who: str) -> bool:
    """Return whether `peer` is a certificate of the service with the name or SPIFFE id `who`."""
    return identity(peer) == who or identity(peer).endswith(f"/service/{who}")


def print_outcome(outcome: str, peer: dict[str, Any]) -> None:
    """Print a line such as "answered red (red's certificate 0A1B2C3D)"."""
    name = service_name(identity(peer))
    print_line(f"{outcome} {name} ({name}'s certificate {peer['serialNumber'][-8:]})")


def print_line(line: str) -> None:
    """Print a line and flush it."""
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def listen(address: Address, who: str, own: Certificate) -> None:
    """Answer the client `who`, and refuse all others."""
    with socket.create_server(address) as listener:
        print_line(f"listening for {service_name(who)}")
        while True:
            plain, _ = listener.accept()
            with plain:
                plain.settimeout(TIMEOUT_S)
                try:
                    answer_call(plain, who, own)
                except OSError as error:
                    print_line(f"no connection: {error}")


def answer_call(plain: socket.socket, who: str, own: Certificate) -> None:
    """Answer or refuse the client on the open TCP connection `plain`."""
    with own.context().wrap_socket(plain, server_side=True) as connection:
        peer: Any = connection.getpeercert()
        connection.recv(len(HELLO))
        # TLS accepts the certificate of every service in the cluster, so check the name in it.
        is_allowed = is_service(peer, who)
        print_outcome("answered" if is_allowed else "refused", peer)
        connection.sendall(HELLO if is_allowed else REFUSAL)


def call(address: Address, who: str, own: Certificate) -> bool:
    """Call the server `who` once, and return whether it answered."""
    try:
        with (
            socket.create_connection(address, TIMEOUT_S) as plain,
            # The host name is the service's own: a certificate of another does not match it.
            own.context().wrap_socket(plain, server_hostname=service_name(who)) as connection,
        ):
            peer: Any = connection.getpeercert()
            if not is_service(peer, who):
                print_outcome("sent nothing to", peer)
                return False
            connection.sendall(HELLO)
            response = connection.recv(len(HELLO))
    except OSError as error:
        print_line(f"no connection: {error}")
        return False
    outcomes = {HELLO: "answered by", REFUSAL: "refused by"}
    print_outcome(outcomes.get(response, "no answer from"), peer)
    return response == HELLO


def parse_address(text: str) -> Address:
    """Parse HOST:PORT, or a port alone."""
    host, _, port = text.rpartition(":")
    return host or "127.0.0.1", int(port)


def main() -> int:
    """Run the server or the client. The client exits with 1 if any call was not answered."""
    parser = argparse.ArgumentParser()
    parser.add_argument("verb", choices=("listen", "call"))
    parser.add_argument("address", type=parse_address)
    parser.add_argument("who")
    parser.add_argument("times", type=int, nargs="?")
    parser.add_argument("--files", type=Path, default="/run/secrets", help="the service's files")
    parser.add_argument("--period", type=float, default=0.1, help="seconds between calls")
    arguments = parser.parse_args()
    # Blue gets SIGHUP after a change; this program checks for changes at each connection instead.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    if arguments.verb == "listen":
        own = Certificate(arguments.files, ssl.Purpose.CLIENT_AUTH)
        listen(arguments.address, arguments.who, own)
        return 0
    own, failed = Certificate(arguments.files, ssl.Purpose.SERVER_AUTH), 0
    for number in range(arguments.times) if arguments.times else itertools.count():
        time.sleep(arguments.period if number else 0)
        failed += not call(arguments.address, arguments.who, own)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
