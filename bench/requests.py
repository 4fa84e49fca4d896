"""Measures how many secrets the API creates and serves per second, compared with plain etcd."""

import asyncio
import itertools
import json
import os
import time
from pathlib import Path
from typing import Final

from bench import targets
from bench.distances import RAW_MERGED, WRITE
from bench.load import Generator, Request, RoundResult, Target, describe_load, start_generator
from bench.rows import Row, percentile
from bench.testbed import SECRET, SERVICE, VALUE_BYTES, Testbed, build_create_request
from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_channel import STATUS, TXN, EtcdChannel, Method
from tests.harness.clusters.issuing import IssueCaller
from tests.harness.clusters.running import Credential, ManagerProcess, parse_node_id

PUT: Final = Method("KV/Put", pb.PutRequest, pb.PutResponse)
UNUSED_PREFIX: Final = b"z"
"""An etcd key prefix that managers ignore, for the benchmark's direct writes."""
MERGED: Final = 32
"""The number of puts per etcd transaction in the measurement of batched writes."""


def measure_requests(testbed: Testbed) -> list[Row]:
    """Measure how many secrets the API creates per second, and how many it serves to a node."""
    return [
        *measure_serial_creates(testbed),
        *measure_parallel_creates(testbed),
        measure_issues(testbed),
    ]


# --- creates ------------------------------------------------------------------------------------


def measure_serial_creates(testbed: Testbed) -> list[Row]:
    """Measure how fast one client creates secrets, with raw etcd writes as a baseline."""
    manager = testbed.cluster.leader()
    target = Target.with_credential([manager.api], testbed.operator)
    count = max(testbed.size.creates // 10, 50)
    created: list[RoundResult] = []
    put: list[float] = []
    with start_generator(target, build_create_request("alone"), 1) as generator:
        for _ in range(testbed.size.rounds):
            put.append(measure_raw_puts(manager, count, 1))
            created.append(generator.run_round(count))
    rates = [round_.rate for round_ in created]
    ratios = [rate / raw for rate, raw in zip(rates, put, strict=True)]
    return [
        Row.of(targets.CREATE, "1/s", rates, note=describe_load(created)),
        Row.of(WRITE, "1/s", put),
        Row.of(targets.CREATE_OVER_PUT, "ratio", ratios),
    ]


def measure_parallel_creates(testbed: Testbed) -> list[Row]:
    """Measure the create rate of 64 concurrent clients, spread over the managers."""
    before = fetch_raft_term(testbed.cluster.managers[0])
    with start_generator(
        testbed.build_target(), build_create_request("together"), 64, processes=2
    ) as generator:
        done, put, merged, cost = _run_rounds(testbed, generator)
    elections = fetch_raft_term(testbed.cluster.managers[0]) - before
    note = f"{cost}; {describe_load(done)}"
    p99 = [percentile(round_.latencies_ms, 0.99) for round_ in done]
    return [
        Row.of(targets.CREATE_MANY, "1/s", [round_.rate for round_ in done], note=note),
        Row.of(targets.CREATE_MANY_P99, "ms", p99),
        Row.of("raw engine put of 1 KB, 64 callers", "1/s", put, note="one put a transaction"),
        Row.of(RAW_MERGED, "1/s", merged, note=f"{64 // MERGED} transactions under way"),
        Row.of("elections under that load", "count", [elections], note="nobody died"),
    ]


def _run_rounds(
    testbed: Testbed, generator: Generator
) -> tuple[list[RoundResult], list[float], list[float], str]:
    leader = testbed.cluster.leader()
    generator.run_round(200)  # the first requests of a connection are slower
    done: list[RoundResult] = []
    put: list[float] = []
    merged: list[float] = []
    used_s = 0.0
    for _ in range(testbed.size.rounds):
        before = testbed.read_processor_s()
        done.append(generator.run_round(testbed.size.creates))
        used_s += testbed.read_processor_s() - before
        put.append(measure_raw_puts(leader, testbed.size.creates, 64))
        merged.append(measure_raw_puts(leader, testbed.size.creates, 64, MERGED))
    return done, put, merged, describe_cost(used_s, testbed.size.creates * len(done))


# --- the raw engine -----------------------------------------------------------------------------


def get_engine_socket(manager: ManagerProcess) -> Path:
    """Return the socket of a manager's etcd member."""
    return manager.base / "run" / "engine" / f"{manager.name}.sock:0"


def measure_raw_puts(manager: ManagerProcess, count: int, callers: int, together: int = 1) -> float:
    """Write `count` values of 1 KB directly to a manager's etcd; return the puts per second.

    `together` is the number of puts in each transaction.
    """
    return asyncio.run(_measure_raw_puts(get_engine_socket(manager), count, callers, together))


async def _measure_raw_puts(socket: Path, count: int, callers: int, together: int) -> float:
    channel = EtcdChannel(socket)
    run = os.urandom(8)
    numbers = iter(range(count))

    def of(number: int) -> pb.PutRequest:
        return pb.PutRequest(
            key=UNUSED_PREFIX + run + number.to_bytes(4), value=os.urandom(VALUE_BYTES)
        )

    async def work() -> None:
        while puts := [of(number) for number in itertools.islice(numbers, together)]:
            if together == 1:
                await channel.ask(PUT, puts[0])
            else:
                operations = [pb.RequestOp(request_put=put) for put in puts]
                await channel.ask(TXN, pb.TxnRequest(success=operations))

    await channel.ask(PUT, pb.PutRequest(key=UNUSED_PREFIX, value=b""))  # connects
    started = time.perf_counter()
    async with asyncio.TaskGroup() as group:
        for _ in range(callers // together):
            group.create_task(work())
    took_s = time.perf_counter() - started
    await channel.close()
    return count / took_s


def fetch_raft_term(manager: ManagerProcess) -> int:
    """Return etcd's raft term, which rises with each election."""

    async def ask() -> int:
        channel = EtcdChannel(get_engine_socket(manager))
        status = await channel.ask(STATUS, pb.StatusRequest())
        await channel.close()
        return status.header.raft_term

    return asyncio.run(ask())


# --- issues -------------------------------------------------------------------------------------


def measure_issues(testbed: Testbed) -> Row:
    """Measure how many times per second a node can fetch a 1 KB secret with `POST /v1/issue`.

    The manager records the delivery only once, so each timed request costs a quorum read but no
    write.
    """
    node = Credential.load_from_node(testbed.agent.data_dir)
    body = json.dumps(IssueCaller(parse_node_id(node)).build_request(SERVICE, SECRET)).encode()
    target = Target.with_credential([testbed.cluster.leader().api], node)
    with start_generator(target, Request("POST", "/v1/issue", body), 32) as generator:
        generator.run_round(200)
        before = testbed.read_processor_s()
        done = [generator.run_round(testbed.size.issues) for _ in range(testbed.size.rounds)]
        cost = describe_cost(testbed.read_processor_s() - before, testbed.size.issues * len(done))
    rates = [round_.rate for round_ in done]
    return Row.of(targets.ISSUE, "1/s", rates, note=f"{cost}; {describe_load(done)}")


def describe_cost(used_s: float, count: int) -> str:
    """Return a note with the processor time per request, if `count` requests used `used_s`."""
    return f"{used_s / count * 1_000:.2f} ms of processor time each"
