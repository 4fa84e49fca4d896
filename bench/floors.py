"""Measures this machine's basic costs: an fsync, a TLS handshake and a quorum read from etcd."""

import asyncio
import os
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from bench.distances import HANDSHAKE
from bench.requests import PUT, UNUSED_PREFIX, get_engine_socket
from bench.rows import Row
from bench.testbed import VALUE_BYTES, Testbed
from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_channel import RANGE, EtcdChannel
from strongroom.cluster.pki.tls import client_context, server_context
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority

SAMPLES: Final = 100
FSYNC: Final = "fsync of 1 KB, appended"
READ: Final = "raw engine read by the quorum"


def measure_floors(testbed: Testbed) -> list[Row]:
    """Time fsyncs, TLS handshakes and quorum reads, and return a row for each."""
    leader = testbed.cluster.leader()
    read = asyncio.run(_time_engine_reads(get_engine_socket(leader)))
    return [
        Row.of(FSYNC, "ms", _time_fsyncs(testbed)),
        Row.of(HANDSHAKE, "ms", _time_handshakes(), note="processor time, in one process"),
        Row.of(READ, "ms", read, note="what a barrier asks"),
    ]


def _time_fsyncs(testbed: Testbed) -> list[float]:
    path = testbed.cluster.base / "fsync"
    with path.open("wb", buffering=0) as file:

        def append() -> None:
            file.write(bytes(VALUE_BYTES))
            os.fsync(file.fileno())

        taken = [_time_call(append, time.perf_counter) for _ in range(SAMPLES)]
    path.unlink()
    return taken


def _time_handshakes() -> list[float]:
    """Run mutual TLS handshakes in memory, and return the processor milliseconds of each."""
    authority = ClusterAuthority()
    manager, node = authority.issue(Kind.MANAGER, "m1"), authority.issue(Kind.NODE, "w1")
    serving = server_context(manager.chain_pem, manager.key_pem, authority.control_der)
    calling = client_context(authority.control_der, node.chain_pem, node.key_pem)
    return [
        _time_call(lambda: _run_handshake(serving, calling), time.process_time)
        for _ in range(SAMPLES)
    ]


def _run_handshake(serving: ssl.SSLContext, calling: ssl.SSLContext) -> None:
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = serving.wrap_bio(up, down, server_side=True)
    client = calling.wrap_bio(down, up, server_hostname="m1")
    waiting = [client, server]
    while waiting:
        for end in list(waiting):
            try:
                end.do_handshake()
                waiting.remove(end)
            except ssl.SSLWantReadError:
                continue


async def _time_engine_reads(socket: Path) -> list[float]:
    """Time quorum reads from etcd, each directly after a write, and return the milliseconds."""
    channel = EtcdChannel(socket)
    put = pb.PutRequest(key=UNUSED_PREFIX + b"floor", value=os.urandom(VALUE_BYTES))
    get = pb.RangeRequest(key=UNUSED_PREFIX + b"floor", keys_only=True)
    await channel.ask(PUT, put)  # connects
    read = []
    for _ in range(SAMPLES):
        await channel.ask(PUT, put)
        started = time.perf_counter()
        await channel.ask(RANGE, get)
        read.append((time.perf_counter() - started) * 1_000)
    await channel.close()
    return read


def _time_call(work: Callable[[], None], clock: Callable[[], float]) -> float:
    started = clock()
    work()
    return (clock() - started) * 1_000
