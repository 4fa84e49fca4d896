"""Captures loopback traffic while a command runs, and searches it for secret values.

    wire_search.py --first-port PORT --until FILE --value FILE ... -- COMMAND ...

Each `--value` file contains one secret to search for. For each lab port with traffic, the program
prints the number of bytes and the file names of the secrets seen. It never prints a secret.

After COMMAND exits, the capture continues for up to ten seconds. It ends early once the text in the
`--until` file has been seen.

Capturing needs CAP_NET_RAW. Without it, the exit code is 3. Otherwise the exit code is that of
COMMAND, even if a secret was seen.
"""

import argparse
import socket
import struct
import subprocess
import sys
import threading
import time
from collections import defaultdict
from pathlib import Path

from strongroom.lab.machine.layout import Layout

NOT_PERMITTED = 3
_TIMEOUT_S = 10.0
_ALL_PROTOCOLS = 0x0003
_IPV4 = 0x0800
_TCP = 6
_ETHERNET, _OUTGOING, _BUFFER = 14, 4, 64 * 1024 * 1024
Flow = tuple[int, int]
"""Identifies one direction of a TCP connection as (server port, client port).

A negative client port marks the direction from the server to the client.
"""


class Listener:
    """Captures the TCP payload of some loopback ports, separately for each direction."""

    def __init__(self, ports: set[int]) -> None:
        self.flows: dict[Flow, bytearray] = defaultdict(bytearray)
        self._ports = ports
        self._socket = socket.socket(
            socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ALL_PROTOCOLS)
        )
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER)
        self._socket.bind(("lo", 0))
        self._socket.settimeout(0.1)
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._listen, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop the capture, and close its socket."""
        self._stopped.set()
        self._thread.join()
        self._socket.close()

    def _listen(self) -> None:
        while not self._stopped.is_set():
            try:
                frame, address = self._socket.recvfrom(1 << 17)
            except TimeoutError:
                continue
            # Loopback shows each packet twice: on its way out, and on its way in.
            if address[2] != _OUTGOING:
                self._record_frame(frame)

    def _record_frame(self, frame: bytes) -> None:
        packet = frame[_ETHERNET:]
        (kind,) = struct.unpack_from("!H", frame, 12)
        if kind != _IPV4 or packet[9] != _TCP:
            return
        length = struct.unpack_from("!H", packet, 2)[0]
        segment = packet[(packet[0] & 0x0F) * 4 : length or None]
        source, target = struct.unpack_from("!HH", segment)
        payload = segment[(segment[12] >> 4) * 4 :]
        if target in self._ports:
            self.flows[target, source] += payload
        elif source in self._ports:
            self.flows[source, -target] += payload

    def get_streams(self, port: int) -> list[bytes]:
        """Return the data captured on `port` so far, with one item per connection and direction."""
        return [bytes(data) for (own, _), data in list(self.flows.items()) if own == port]


def main() -> int:
    """Capture loopback traffic while a command runs, and report secrets seen in plaintext."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--first-port", type=int, required=True)
    parser.add_argument("--until", type=Path, required=True)
    parser.add_argument("--value", type=Path, action="append", required=True)
    parser.add_argument("command", nargs="+")
    arguments = parser.parse_args()
    ports = Layout(Path(), Path(), Path(), arguments.first_port).ports
    try:
        listener = Listener(set(ports))
    except PermissionError as error:
        sys.stdout.write(f"cannot listen here: {error}\n")
        return NOT_PERMITTED
    done = subprocess.run(arguments.command, check=False)
    awaited = arguments.until.read_bytes().strip()
    deadline = time.monotonic() + _TIMEOUT_S
    while time.monotonic() < deadline:
        if any(awaited in stream for port in ports for stream in listener.get_streams(port)):
            break
        time.sleep(0.05)
    listener.stop()
    needles = {file.name: file.read_bytes().strip() for file in arguments.value}
    report(listener, ports, needles)
    return done.returncode


def report(listener: Listener, ports: dict[int, str], needles: dict[str, bytes]) -> None:
    """Print the number of bytes captured on each port, and the names of any secrets seen.

    `ports` maps each port to a description. `needles` has the secrets to search for, by name.
    """
    sys.stdout.write(f"{'PORT':<7}{'WHAT':<24}{'BYTES':>9}  IN CLEAR\n")
    for port, what in sorted(ports.items()):
        streams = listener.get_streams(port)
        if not streams:
            continue
        found = [
            name for name, needle in needles.items() if any(needle in stream for stream in streams)
        ]
        size = sum(len(stream) for stream in streams)
        sys.stdout.write(f"{port:<7}{what:<24}{size:>9}  {', '.join(found) or 'nothing'}\n")


if __name__ == "__main__":
    sys.exit(main())
