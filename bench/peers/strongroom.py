"""Runs Strongroom for the comparison: three managers on etcd, and an agent with kernel mounts."""

import contextlib
import itertools
import json
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from bench.commands import enrol_operator, fill_with_secrets, list_secrets
from bench.deliveries import AdminConnection, time_delivery
from bench.elections import time_failover
from bench.load import Request, Target, start_generator
from bench.peers.sides import FILE_WRITER, OURS, SERVER, Amount, Work
from bench.testbed import SECRET, SERVICE, Size, Testbed, build_create_request, start_testbed
from tests.harness.clusters.issuing import IssueCaller
from tests.harness.clusters.running import Credential, parse_node_id


class StrongroomSide:
    """Runs the compared operations on Strongroom."""

    notes: Final[Mapping[Work, str]] = {
        Work.CREATE_ALONE: "audit entry in the same transaction",
        Work.CREATE_TOGETHER: "audit entry in the same transaction",
        Work.CREATE_AT_LEADER: "audit entry in the same transaction",
        Work.ISSUE: "`POST /v1/issue` by certificate; receipt and a barrier of the quorum first",
        Work.ROTATE: "push; no restart; file 0440; receipt committed first",
    }

    def __init__(self, testbed: Testbed, name: str = OURS) -> None:
        self.name = name
        self._testbed = testbed
        self._number = itertools.count()
        fill_with_secrets(testbed, 1_000)
        self._shell = enrol_operator(testbed, "auditor")

    def sample(self, work: Work, amount: Amount) -> float | None:
        """Run the operation `work` on Strongroom, and return its rate or duration."""
        leader = self._testbed.cluster.leader().api
        match work:
            case Work.CREATE_ALONE:
                target = Target.with_credential([leader], self._testbed.operator)
                return self._measure_rate(
                    target, self._build_create(), 1, max(amount.creates // 10, 30)
                )
            case Work.CREATE_TOGETHER:
                return self._measure_rate(
                    self._testbed.build_target(), self._build_create(), 64, amount.creates
                )
            case Work.CREATE_AT_LEADER:
                target = Target.with_credential([leader], self._testbed.operator)
                return self._measure_rate(target, self._build_create(), 64, amount.creates)
            case Work.ISSUE:
                return self._measure_issue_rate(amount.issues)
            case Work.ROTATE:
                operator = AdminConnection(self._testbed, leader)
                found = time_delivery(operator, self._testbed.read_secret_file)
                operator.close()
                return found.readable / 1_000
            case Work.LOSE_LEADER:
                return time_failover(self._testbed.cluster, next(self._number))
            case Work.LIST:
                started = time.perf_counter()
                list_secrets(self._shell)
                return (time.perf_counter() - started) * 1_000

    def processes(self) -> Mapping[str, Sequence[int]]:
        """Return the process ids of the managers and the agent, by role."""
        managers = [manager.pid for manager in self._testbed.cluster.managers]
        return {SERVER: managers, FILE_WRITER: [self._testbed.agent.pid]}

    def _build_create(self) -> Request:
        return build_create_request(f"peer-{next(self._number)}")

    def _measure_rate(self, target: Target, request: Request, callers: int, count: int) -> float:
        with start_generator(target, request, callers, processes=min(callers, 2)) as generator:
            return generator.run_round(count).rate

    def _measure_issue_rate(self, count: int) -> float:
        node = Credential.load_from_node(self._testbed.agent.data_dir)
        body = json.dumps(IssueCaller(parse_node_id(node)).build_request(SERVICE, SECRET)).encode()
        target = Target.with_credential(self._testbed.endpoints, node)
        return self._measure_rate(target, Request("POST", "/v1/issue", body), 32, count)


@contextlib.contextmanager
def start_strongroom(size: Size) -> Iterator[StrongroomSide]:
    """Yield a running Strongroom cluster that is ready for the comparison."""
    with start_testbed(size) as testbed:
        yield StrongroomSide(testbed)
