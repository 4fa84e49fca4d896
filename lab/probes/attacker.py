"""Tries one of the attacks that a compromised service might try.

The lab runs it as that service, where the attack should fail. To prove that the attack itself
works, the lab also runs it without the protection that blocks it.

    attacker.py file PATH | trace PID | socket PATH NAME     read another service's secret
    attacker.py remount PATH | namespace                     break the service's isolation
    attacker.py connect PATH | manager HOST PORT | kill PID  reach a process outside the service

If the attack succeeds, the program prints "got in" and exits with 0. Otherwise it exits with 1. If
it obtains a secret, it prints only the size.
"""

import ctypes
import os
import signal
import socket
import ssl
import sys
from pathlib import Path

_PTRACE_SEIZE = 0x4206
_MS_REMOUNT_BIND = 32 | 4096
_NEW_USER_AND_MOUNTS = 0x10000000 | 0x00020000
_RESPONSE_LIMIT = 1024 * 1024


def read_file(path: str) -> str:
    """Try to read `path`, for example a file of another process under /proc/PID/root."""
    return f"read {len(Path(path).read_bytes())} bytes"


def trace(pid: str) -> str:
    """Try to attach to a process with ptrace, which would expose its memory."""
    libc = ctypes.CDLL(None, use_errno=True)
    libc.ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]
    if libc.ptrace(_PTRACE_SEIZE, int(pid), None, None) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), f"ptrace {pid}")
    # It runs on, and is let go when this process ends.
    return f"traced process {pid}"


def ask_socket(path: str, name: str) -> str:
    """Try to fetch a secret by `name` through another service's socket, which is at `path`."""
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(10)
        client.connect(path)
        client.sendall(b'{"v":1,"op":"get","name":"%s"}\n' % name.encode())
        with client.makefile("rb") as response:
            head = response.readline(_RESPONSE_LIMIT)
    if b'"ok":true' not in head.replace(b" ", b""):
        raise PermissionError(f"the agent answers {head.decode().strip()}")
    return "the agent gave it"


def remount(path: str) -> str:
    """Try to make a read-only mount writable, which would allow planting files."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mount(b"none", path.encode(), None, _MS_REMOUNT_BIND, None) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), f"remount {path}")
    return f"{path} is writable"


def make_namespace() -> str:
    """Try to create user and mount namespaces, which would allow mounting file systems."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(_NEW_USER_AND_MOUNTS) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), "unshare")
    return "made a user and a mount namespace"


def connect(path: str) -> str:
    """Try to connect to another program's Unix socket."""
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(path)
    return "connected"


def ask_manager(host: str, port: str) -> str:
    """Try to fetch the list of secrets from a manager without a client certificate.

    This imitates a compromised application, which has no certificate for the managers' API.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with (
        socket.create_connection((host, int(port)), timeout=10) as plain,
        context.wrap_socket(plain) as client,
    ):
        client.sendall(b"GET /v1/secrets HTTP/1.1\r\nHost: manager\r\nConnection: close\r\n\r\n")
        response = client.recv(_RESPONSE_LIMIT)
    if not response:
        raise ConnectionError("the manager closed the connection")
    return f"the manager answers {len(response)} bytes"


def try_signal(pid: str) -> str:
    """Test with signal 0 whether a process could be killed."""
    os.kill(int(pid), 0)
    return f"could end process {pid}"


def attempt(words: list[str]) -> str:
    """Run the attack given by the arguments in `words`, such as `["file", PATH]`.

    Returns a description of what the attack achieved. Raises OSError if the attack is blocked.
    """
    match words:
        case ["file", path]:
            return read_file(path)
        case ["trace", pid]:
            return trace(pid)
        case ["socket", path, name]:
            return ask_socket(path, name)
        case ["remount", path]:
            return remount(path)
        case ["namespace"]:
            return make_namespace()
        case ["connect", path]:
            return connect(path)
        case ["manager", host, port]:
            return ask_manager(host, port)
        case ["kill", pid]:
            return try_signal(pid)
        case _:
            sys.exit(__doc__)


def main(words: list[str]) -> int:
    """Run one attack, print its result, and return 0 if it succeeded."""
    signal.alarm(30)
    try:
        result = attempt(words)
    except OSError as error:
        sys.stdout.write(f"kept out: {error}\n")
        return 1
    sys.stdout.write(f"got in: {result}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
