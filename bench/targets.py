"""The performance targets, keyed by the name of the benchmark result.

They are this project's own aims, in the unit of their rows, and cover what users wait or pay for.
They apply to two quiet cores of an AMD EPYC; a 2 GHz Intel Xeon can take twice as long. A
benchmark's output says which are missed, but that fails nothing, and the docs do not show it.
"""

from dataclasses import dataclass
from typing import Final

AT_MOST: Final = "<="
AT_LEAST: Final = ">="


@dataclass(frozen=True, slots=True)
class Target:
    """An upper or lower bound for a benchmark result, in that result's unit."""

    bound: str
    value: float

    def is_met_by(self, value: float) -> bool:
        """Return whether `value` is within the bound."""
        return value <= self.value if self.bound == AT_MOST else value >= self.value


CREATE: Final = "create, 1 caller, no peer running"
CREATE_MANY: Final = "create, 64 callers"
CREATE_MANY_P99: Final = "create, 64 callers, p99"
CREATE_OVER_PUT: Final = "create over raw engine put, 1 caller"
ISSUE: Final = "issue by certificate, one manager, 32 connections"
TO_FILE: Final = "rotate to new bytes in the file, 1 node, no peer running, p50"
TO_FILE_P99: Final = "rotate to new bytes in the file, 1 node, no peer running, p99"
BESIDE_BULK: Final = "rotate to new bytes in the file while tasks are placed, p50"
BESIDE_BULK_P99: Final = "rotate to new bytes in the file while tasks are placed, p99"
FIRST_WRITE: Final = "kill -9 of the leader to first write, no peer running, p50"
FIRST_WRITE_MAX: Final = "kill -9 of the leader to first write, no peer running, max"
FROZEN_LEADER: Final = "secret create, its manager's etcd frozen as the leader, max"
FROZEN_FOLLOWER: Final = "secret create, its manager's etcd frozen as a follower, max"
GET: Final = "strongroom-agent.pyz get, cold"
LISTED: Final = "strongroom secret ls, 1000 secrets, cold, no peer running"
IMPORT: Final = "secret import, 1000 new values"
AGENT_MEMORY: Final = "memory of an agent, run from the checkout"
MEMORY_AT_FIRST: Final = "memory of a manager, 1 agent, 1000 secrets"
MANAGER_MEMORY: Final = "memory of a manager, 1000 agents, 1000 secrets"
ENGINE_MEMORY: Final = "memory of its etcd member, 1000 agents, 1000 secrets"
FLEET_LAST: Final = "rotate to the last of 1000 agents' files"
FLEET_ACKED: Final = "rotate to the last of 1000 agents' acks"
FLEET_BACK: Final = "1000 agents served again after a manager dies"
START: Final = "start of a manager, 100000 secrets"
DEV_READY: Final = "strongroom dev, ready"
BACKUP: Final = "backup of 100000 secrets"
RESTORE: Final = "restore of 100000 secrets"
RESTORE_MEMORY: Final = "restore of 100000 secrets, memory beyond the running manager's"
RESTORE_ON_ETCD: Final = "restore of 100000 secrets onto etcd"
RESTORE_ON_ETCD_MEMORY: Final = f"{RESTORE_ON_ETCD}, memory beyond the running manager's"
COPY_SLOWDOWN: Final = "{}, 10000 audit links: time with 50 ms for each sync, over a fast disk"
COPY_SYNCS: Final = "{}, 10000 audit links: disk syncs"
_COPIES: Final = ("restore", "restore onto etcd", "migration", "quorum recovery")
DELIVERY: Final = "cost per delivery, 1000 agents"
DELIVERY_OF_MANY: Final = "cost per delivery, 5000 agents"
IN_GROUPS: Final = "rotation in groups of 100, 5000 agents, one manager"
IN_GROUPS_GROWTH: Final = "rotation in groups of 100, 5000 agents over 500, one manager"
SECRETS_GROWTH: Final = "cost per delivery, 100000 secrets over 100"
SERVICES_GROWTH: Final = "cost per delivery, 1000 services over 1"
CREATE_MANY_AHEAD: Final = "create, 64 callers: ahead of OpenBao"
SOCKET_READS_AHEAD: Final = "read 1 KB on the local socket, 16 callers: ahead of OpenBao"
KEEP_ALIVE_READS_AHEAD: Final = (
    "read 1 KB on the local socket, 16 callers, --keep-alive: ahead of OpenBao"
)
SOCKET_READS_FAILED: Final = "failed reads in all of these rounds: Strongroom"
LIST_AHEAD: Final = "list 1000 secrets by command: ahead of OpenBao"
SLOWEST_VIEW: Final = "slowest view of the web page, 100000 secrets, 1000 nodes"
LONGEST_STRETCH: Final = "longest hold of the event loop, 100000 receipts, secrets: {}, nodes: {}"
IDLE_ON_SQLITE: Final = "idle writes of a manager on SQLite"
IDLE_ON_ETCD: Final = "idle writes of one of three managers, with etcd"
CHECKS: Final = "a node's processor time for command and process checks"
AGED_ROTATION: Final = "processor time of a rotation after 10000 rotations, over that after 1000"
AGED_MEMORY: Final = "anonymous memory that 10000 rotations add to a manager"
RESIDENT: Final = "resident memory of a manager on SQLite"
LISTING: Final = "time for `secret ls`"
GETTING: Final = "time for `strongroom-agent get`"
CREATE_ALONE: Final = "time for a create, 1 caller"
CREATE_TOGETHER: Final = "time for a create, 64 callers"
ROTATION: Final = "rotation to one file"
FAILOVER: Final = "failover"
LOCAL_READ: Final = "read on the local socket"
GET_PROCESSOR: Final = ("get, processor time", "get -n, processor time")
GET_INSTRUCTIONS: Final = (
    "get, instructions over a bare Python's",
    "get -n, instructions over a bare Python's",
)
EXEC_BASELINE: Final = "a257249e"
"""The commit at which the target for the start of `exec` was set."""
EXEC_OVER_BASELINE: Final = f"exec, processor time over that of commit {EXEC_BASELINE}"
IDLE_PROGRAMS: Final = "share of a core for 30 idle restartable programs"
BOOT_DELAY_S: Final = 5
"""How much later an unrelated container may start than beside Docker's local volumes."""

_BESIDE_RELEASE: Final = dict.fromkeys(
    (
        IDLE_ON_SQLITE, IDLE_ON_ETCD, CHECKS, AGED_MEMORY, RESIDENT, GETTING, CREATE_ALONE,
        CREATE_TOGETHER, ROTATION, FAILOVER, LOCAL_READ,
    ),
    Target(AT_MOST, 1.05),
)  # fmt: skip
"""The targets for the ratio of this checkout's cost to the previous release's."""

_TARGETS: Final[dict[str, Target]] = {
    CREATE: Target(AT_LEAST, 200),  # a program creates 1,000 in 5 s, one after the other
    ISSUE: Target(AT_LEAST, 1_000),  # each of 1,000 connected nodes asks one manager for one in 1 s
    BACKUP: Target(AT_MOST, 30),
    RESTORE: Target(AT_MOST, 90),
    RESTORE_MEMORY: Target(AT_MOST, 100),
    RESTORE_ON_ETCD: Target(AT_MOST, 90),
    RESTORE_ON_ETCD_MEMORY: Target(AT_MOST, 100),
    **{COPY_SLOWDOWN.format(copy): Target(AT_MOST, 2) for copy in _COPIES},
    **{COPY_SYNCS.format(copy): Target(AT_MOST, 100) for copy in _COPIES},
    TO_FILE: Target(AT_MOST, 15),
    TO_FILE_P99: Target(AT_MOST, 50),
    BESIDE_BULK_P99: Target(AT_MOST, 500),
    FIRST_WRITE: Target(AT_MOST, 0.8),
    FIRST_WRITE_MAX: Target(AT_MOST, 1.2),
    FROZEN_LEADER: Target(AT_MOST, 8),
    FROZEN_FOLLOWER: Target(AT_MOST, 8),
    GET: Target(AT_MOST, 45),
    LISTED: Target(AT_MOST, 120),
    IMPORT: Target(AT_MOST, 5),
    AGENT_MEMORY: Target(AT_MOST, 40),
    MEMORY_AT_FIRST: Target(AT_MOST, 80),
    MANAGER_MEMORY: Target(AT_MOST, 140),
    ENGINE_MEMORY: Target(AT_MOST, 100),
    FLEET_LAST: Target(AT_MOST, 1_500),
    FLEET_BACK: Target(AT_MOST, 3),
    START: Target(AT_MOST, 9),
    DEV_READY: Target(AT_MOST, 3),
    DELIVERY: Target(AT_MOST, 1.6),
    DELIVERY_OF_MANY: Target(AT_MOST, 1.6),
    IN_GROUPS: Target(AT_MOST, 2),
    IN_GROUPS_GROWTH: Target(AT_MOST, 1.3),
    SECRETS_GROWTH: Target(AT_MOST, 1.2),
    SERVICES_GROWTH: Target(AT_MOST, 1.2),
    "cost per delivery, 5000 files on the node over 500": Target(AT_MOST, 1.3),
    "cost per secret of an eviction, 5000 secrets over 500": Target(AT_MOST, 1.3),
    SLOWEST_VIEW: Target(AT_MOST, 300),
    **{LONGEST_STRETCH.format(*of): Target(AT_MOST, 200) for of in ((5, 10), (50, 1), (1, 10))},
    **_BESIDE_RELEASE,
    LISTING: Target(AT_MOST, 0.85),
    AGED_ROTATION: Target(AT_MOST, 1.2),
    "rotate to new bytes in the service's file: ahead of OpenBao": Target(AT_LEAST, 27),
    "rotate to new bytes in the service's file: ahead of Docker Swarm": Target(AT_LEAST, 20),
    CREATE_MANY_AHEAD: Target(AT_LEAST, 2),
    KEEP_ALIVE_READS_AHEAD: Target(AT_LEAST, 1.5),
    SOCKET_READS_AHEAD: Target(AT_LEAST, 1),
    SOCKET_READS_FAILED: Target(AT_MOST, 0),
    LIST_AHEAD: Target(AT_LEAST, 1.2),
    **{f"{work}: ahead of OpenBao": Target(AT_LEAST, 5) for work in GET_PROCESSOR},
    **{f"{work}: Strongroom": Target(AT_MOST, 1.3) for work in GET_INSTRUCTIONS},
    f"{EXEC_OVER_BASELINE}: Strongroom": Target(AT_MOST, 0.75),
    f"{IDLE_PROGRAMS}: Strongroom": Target(AT_MOST, 1),
}


def get_target(name: str) -> Target | None:
    """Return the target for the benchmark result called `name`, or None if it has none."""
    return _TARGETS.get(name)
