"""A TCP relay that simulates the network cable between a node and the managers.

    cable.py PORT TARGET_HOST TARGET_PORT

SIGSTOP simulates a pulled cable: no data arrives, and neither side gets an error. The relay sees
only ciphertext.
"""

import contextlib
import socket
import sys
import threading

HOST = "127.0.0.1"
SIZE = 65_536


def forward(source: socket.socket, sink: socket.socket) -> None:
    """Copy data from `source` to `sink` until EOF or an error, then shut down both sockets."""
    with contextlib.suppress(OSError):
        while chunk := source.recv(SIZE):
            sink.sendall(chunk)
    for end in (source, sink):
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)


def main(port: int, target: tuple[str, int]) -> None:
    """Forward each connection on `port` to `target`, until the process is stopped."""
    with socket.create_server((HOST, port)) as listener:
        sys.stdout.write(f"cable: plugged in, to port {target[1]}\n")
        sys.stdout.flush()
        while True:
            near, _ = listener.accept()
            try:
                far = socket.create_connection(target)
            except OSError:
                near.close()
                continue
            for ends in ((near, far), (far, near)):
                threading.Thread(target=forward, args=ends, daemon=True).start()


if __name__ == "__main__":
    main(int(sys.argv[1]), (sys.argv[2], int(sys.argv[3])))
