"""Fixtures that serve workload sockets, and an HTTP client that keeps its connection open."""

import asyncio
import json
import os
import socket

import pytest

from strongroom.agent.features.vault_api import kv
from strongroom.agent.workload import connection
from strongroom.agent.workload.call import short_address
from strongroom.agent.workload.socket import WorkloadServer
from tests.harness.components.node import InMemoryLocalApi

BIG = b"x" * 500_000
BOTH_MODES = pytest.mark.parametrize("keep_alive", [False, True])


def build_request(name="db", *headers, method="GET", version="1.1"):
    lines = [f"{method} /v1/secret/{name} HTTP/{version}", "Host: x", *headers, "", ""]
    return "\r\n".join(lines).encode()


POOLED = build_request("db", "Accept-Encoding: gzip")


class Client:
    def __init__(self, path):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.setblocking(False)
        with short_address(path) as address:
            self.socket.connect(address)
        self.received = b""

    def send(self, data):
        self.socket.sendall(data)
        return self

    async def receive_more(self):
        async with asyncio.timeout(20):
            data = await asyncio.get_running_loop().sock_recv(self.socket, 1 << 20)
        self.received += data
        return data

    async def response(self):
        """Read an HTTP response; return its status, any secret value in it, and whether the
        connection stays open.
        """
        while b"\r\n\r\n" not in self.received:
            assert await self.receive_more()
        head, _, self.received = self.received.partition(b"\r\n\r\n")
        size = int(head.partition(b"content-length: ")[2].split()[0])
        while len(self.received) < size:
            assert await self.receive_more()
        body, self.received = json.loads(self.received[:size]), self.received[size:]
        return int(head[9:12]), body.get("data", {}).get("value"), b"connection: close" not in head

    async def has_ended(self):
        return not self.received and not await self.receive_more()


class Sockets:
    """Runs the agent's server for the Unix sockets on which two test services, `red` and `blue`,
    read their secrets. It records the order in which requests are handled.
    """

    def __init__(self, directory, keep_alive):
        self.keep_alive = keep_alive
        self.values = {
            "red": {"db": b"red", "other": b"other", "big": BIG},
            "blue": {"db": b"blue"},
        }
        self.server = WorkloadServer(
            directory, InMemoryLocalApi(self.values), self._record_and_handle
        )
        self.clients = []
        self.served = []

    def _record_and_handle(self, source, service, method, target, headers):
        self.served.append((service, target.rpartition("/")[2]))
        return kv.handle_request(source, service, method, target, headers)

    async def open(self, service):
        return await self.server.open(
            service, service, os.geteuid(), os.getegid(), keep_alive=self.keep_alive
        )

    def connect(self, service="red"):
        self.clients.append(Client(self.server.socket_path(service)))
        return self.clients[-1]


@pytest.fixture
def keep_alive():
    return True


@pytest.fixture
async def sockets(tmp_path_factory, monkeypatch, keep_alive):
    made = Sockets(tmp_path_factory.mktemp("s"), keep_alive)
    monkeypatch.setattr(connection, "REQUEST_TIMEOUT_S", 60.0)
    await made.open("red")
    await made.open("blue")
    yield made
    for client in made.clients:
        client.socket.close()
    await made.server.close_all()


async def run_loop(iterations=300):
    for _ in range(iterations):
        await asyncio.sleep(0)
