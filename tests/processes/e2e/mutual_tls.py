"""A server and a client that talk mutual TLS with their services' certificates."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.harness.clusters.running import TRUST_DOMAIN, AgentProcess, Process, RunningCluster

PYTHON = "/usr/bin/python3"
_COMMON = """
import json, os, socket, ssl, time
RED = ("URI", "spiffe://{domain}/service/red")
seen, contexts = None, {{}}

def context(purpose):
    '''Load the set anew once it was swapped: all three files from one generation.'''
    global seen
    current = os.path.realpath("/run/secrets/..data")
    if current != seen:
        seen = current
        contexts.clear()
    if purpose not in contexts:
        made = ssl.create_default_context(purpose, cafile=current + "/ca.crt")
        made.minimum_version = ssl.TLSVersion.TLSv1_3
        made.verify_mode = ssl.CERT_REQUIRED
        made.load_cert_chain(current + "/tls.crt", current + "/tls.key")
        contexts[purpose] = made
    return contexts[purpose]

def say(**what):
    print(json.dumps(what), flush=True)
"""
SERVER = (
    _COMMON
    + """
listener = socket.create_server(("127.0.0.1", {port}))
while True:
    plain, _ = listener.accept()
    plain.settimeout(10)
    try:
        with context(ssl.Purpose.CLIENT_AUTH).wrap_socket(plain, server_side=True) as tls:
            peer = tls.getpeercert()
            allowed = RED in peer["subjectAltName"]
            if allowed:
                tls.sendall(tls.recv(5))
            say(serial=peer["serialNumber"], allowed=allowed)
    except OSError as error:
        say(error=repr(error))
"""
)
CLIENT = (
    _COMMON
    + """
while True:
    try:
        with socket.create_connection(("127.0.0.1", {port}), 10) as plain:
            made = context(ssl.Purpose.SERVER_AUTH)
            with made.wrap_socket(plain, server_hostname="red") as tls:
                peer = tls.getpeercert()
                tls.sendall(b"hello")
                echoed = tls.recv(5) == b"hello"
        say(serial=peer["serialNumber"], red=RED in peer["subjectAltName"], echoed=echoed)
    except OSError as error:
        say(error=repr(error))
    time.sleep(0.05)
"""
)


class App(Process):
    """A mutual TLS test client or server, run as a service by `strongroom-agent exec`.

    It prints its results as JSON lines.
    """

    def __init__(
        self, cluster: RunningCluster, agent: AgentProcess, service: str, program: str, port: int
    ) -> None:
        argv = [
            agent.argv[0], "exec", "--service", service,
            "--run-dir", str(agent.run_dir), "--",
            PYTHON, "-I", "-c", program.format(port=port, domain=TRUST_DOMAIN),
        ]  # fmt: skip
        number = len(list(cluster.base.glob("app-*.log")))
        super().__init__(service, argv, cluster.base / f"app-{number}.log", cluster.env)

    def lines(self) -> list[dict[str, Any]]:
        """Return the JSON lines that the program has printed so far."""
        return [json.loads(line) for line in self.text().splitlines() if line.startswith("{")]

    def serials(self) -> set[str]:
        """Return the serial numbers of the peer certificates that the program has seen."""
        return {line["serial"] for line in self.lines() if "serial" in line}


@contextmanager
def run_app(
    cluster: RunningCluster, agent: AgentProcess, service: str, program: str, port: int
) -> Iterator[App]:
    made = App(cluster, agent, service, program, port)
    made.start()
    try:
        yield made
    finally:
        made.kill()
