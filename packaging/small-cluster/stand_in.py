"""Responds to Docker on the volume plugin's socket while the agent is away.

Docker never forgets a plugin while it runs. It asks every plugin whenever any project lists volumes
or creates one, and retries for 15 s if nobody listens. So `plugin.sh` starts this program in a
container before it stops the agent. The program has no secrets, and mounts nothing. A request to
mount waits for the agent for as long as Docker would have retried it, and is then refused. If the
agent returns in time, a redirect makes Docker repeat the request on the agent's socket. Closing the
connection would not do, because Docker retries without the request's body.

It must still confirm the agent's volumes: Docker forgets a volume that its plugin denies, and would
then start a container with an empty local volume of the same name. The only argument is a JSON list
of their names.

The program prints "waiting" until the agent has gone, and then "responding". It ends when an agent
takes the socket back. Signals:

    USR1    end, unless the agent has gone by now
    HUP     the cluster is uninstalled: deny all volumes, and print "empty"
    TERM    Docker is stopping: remove the socket, which would delay its next start, and end

It uses only the standard library, because the image may be of an earlier release.
"""

import json
import os
import signal
import socket
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import UnixStreamServer

SOCKET = Path("/run/docker/plugins/strongroom.sock")
REFUSAL = "strongroom: the small cluster is not running; run `small-cluster start --key FILE`"
POLL_S = 0.1
REQUEST_TIMEOUT_S = 2
MOUNT = "/VolumeDriver.Mount"
MOUNT_WAIT_S = 15
REDIRECT = f"HTTP/1.0 307 Temporary Redirect\r\nLocation: {MOUNT}\r\n\r\n"
REFUSE = f"HTTP/1.0 200 OK\r\n\r\n{json.dumps({'Err': REFUSAL})}"
LONGEST_WAIT_S = 600
"""How long the agent may take to go. An interrupted script never sends USR1."""
ENGINE_STOP_S = 6
"""Docker stops all containers at once, and only then asks to unmount their volumes."""


class StandIn(UnixStreamServer):
    """The plugin's socket, and the names of the volumes that exist."""

    request_queue_size = 128
    timeout = 5 * POLL_S
    volumes: list[str]
    mounts: dict[socket.socket, float]
    """The connections of the mount requests that wait, each with the time to refuse it."""

    def shutdown_request(self, request: socket.socket | tuple[bytes, socket.socket]) -> None:
        """Close a connection, unless its mount request waits."""
        if request not in self.mounts:
            super().shutdown_request(request)

    def end_mounts(self, response: str, due_by: float = float("inf")) -> None:
        """Send `response` to the waiting mount requests whose time is up at `due_by`."""
        for connection, deadline in list(self.mounts.items()):
            if deadline <= due_by:
                del self.mounts[connection]
                with suppress(OSError):  # Docker has given up
                    connection.sendall(response.encode())
                self.shutdown_request(connection)


class PluginCall(BaseHTTPRequestHandler):
    """One call of Docker's volume plugin protocol."""

    server: StandIn
    timeout = REQUEST_TIMEOUT_S

    def do_POST(self) -> None:
        """Confirm that the volumes exist, let a mount wait, and refuse everything else."""
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        name = (json.loads(body or b"{}") or {}).get("Name")
        if self.path == MOUNT and name in self.server.volumes:
            self.server.mounts[self.request] = time.monotonic() + MOUNT_WAIT_S - StandIn.timeout
            return
        responses: dict[str, object] = {
            # Docker remembers these two for the agent, so they must be the same as its own.
            "/Plugin.Activate": {"Implements": ["VolumeDriver", "secretprovider"]},
            "/VolumeDriver.Capabilities": {"Capabilities": {"Scope": "local"}},
            "/VolumeDriver.List": {"Volumes": [{"Name": known} for known in self.server.volumes]},
            "/VolumeDriver.Path": {},
            "/VolumeDriver.Unmount": {},
        }
        if name in self.server.volumes:
            responses["/VolumeDriver.Get"] = {"Volume": {"Name": name}}
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(responses.get(self.path, {"Err": REFUSAL})).encode())


def has_received(number: signal.Signals) -> bool:
    """Return whether a signal has arrived since the last call."""
    return signal.sigtimedwait([number], 0) is not None


def fetch_volumes() -> list[str]:
    """Ask the agent for the names of its volumes."""
    with closing(HTTPConnection("plugin")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(REQUEST_TIMEOUT_S)
        connection.sock.connect(str(SOCKET))
        connection.request("POST", "/VolumeDriver.List", "{}")
        return [volume["Name"] for volume in json.load(connection.getresponse())["Volumes"]]


def wait_until_agent_leaves(volumes: list[str]) -> list[str] | None:
    """Return the agent's last volumes once nobody listens on the socket; None if it stays."""
    deadline = time.monotonic() + LONGEST_WAIT_S
    while not has_received(signal.SIGTERM):
        is_last_try = has_received(signal.SIGUSR1) or time.monotonic() > deadline
        try:
            volumes = fetch_volumes()
        except (FileNotFoundError, ConnectionRefusedError):
            return volumes
        except (OSError, HTTPException):
            pass  # the agent is paused, or is just ending
        if is_last_try:
            break
        time.sleep(POLL_S)
    return None


def read_inode() -> int | None:
    """Return the inode of the socket's file, which changes when an agent takes over."""
    with suppress(FileNotFoundError):
        return SOCKET.stat().st_ino
    return None


def is_agent_listening() -> bool:
    """Return whether the socket's new file accepts connections yet."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(POLL_S)
        return probe.connect_ex(str(SOCKET)) == 0


def respond(volumes: list[str]) -> None:
    """Take the socket, and serve it until an agent returns or Docker stops."""
    SOCKET.unlink(missing_ok=True)
    with StandIn(str(SOCKET), PluginCall) as server:
        server.volumes, server.mounts = volumes, {}
        inode, deadline = read_inode(), float("inf")
        sys.stdout.write("responding\n")
        while read_inode() == inode:
            if has_received(signal.SIGHUP):
                server.volumes = []
                sys.stdout.write("empty\n")
            if has_received(signal.SIGTERM):
                deadline = time.monotonic() + (ENGINE_STOP_S if server.volumes else 0)
            may_return = server.volumes and deadline == float("inf")
            server.end_mounts(REFUSE, time.monotonic() if may_return else float("inf"))
            if time.monotonic() >= deadline:
                SOCKET.unlink()
                return
            server.handle_request()
        while server.mounts and not is_agent_listening():
            server.end_mounts(REFUSE, time.monotonic())
            time.sleep(POLL_S)
        server.end_mounts(REDIRECT)


def main() -> None:
    """Wait until the agent has gone, and respond in its place."""
    os.umask(0o177)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGHUP, signal.SIGTERM])
    sys.stdout.write("waiting\n")
    volumes = wait_until_agent_leaves(json.loads(sys.argv[1]))
    if volumes is not None:
        respond(volumes)


if __name__ == "__main__":
    main()
