"""Whose ids are on this machine, and what becomes of a service that has them."""

import asyncio
import json
import subprocess
import sys
import threading
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.config import AgentConfig, MountKind, Overrides, load
from strongroom.agent.programs.confinement.service_ids import (
    WITHHELD,
    Facts,
    NodeIds,
    with_allowed_ids,
)
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.service_ids import IdRange
from strongroom.cluster.protocol.wire import HealthCheck
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import service

CHECK = HealthCheck("exec", ("/bin/check",))
RED = msgspec.structs.replace(
    service("red", ("a", 1), uid=20_001), gid=20_001, health=CHECK, on_change_command=("/bin/told",)
)
OWN = msgspec.structs.replace(RED, own_ids=True)
FREE = Facts({(20_001, 20_001): ""}, {"db": (70, 71), "boss": (0, 0), "wheel": (70, 0)})
TAKEN = Facts({(20_001, 20_001): "uid 20001 is the account ann"})


def test_a_service_with_ids_of_its_own_is_taken_as_it_is() -> None:
    assert with_allowed_ids(OWN, False, FREE) is OWN


@pytest.mark.threat("T-61")
def test_ids_of_somebody_else_refuse_what_is_new_and_silence_what_is_there() -> None:
    assert "account ann" in with_allowed_ids(OWN, False, TAKEN).fault
    for known, there in ((OWN, True), (RED, False), (RED, True)):
        found = with_allowed_ids(known, there, TAKEN)
        assert found.fault == ""
        assert found.files == RED.files
        assert found.on_change_command == ()
        assert found.health is not None
        assert found.health.kind == WITHHELD
        assert found.health.command == ()


def test_checks_that_give_no_rights_stay() -> None:
    check = HealthCheck("http", url="http://127.0.0.1:1/")
    found = with_allowed_ids(msgspec.structs.replace(RED, health=check), True, TAKEN)
    assert found.health is check


@pytest.mark.threat("T-63")
def test_an_account_is_found_by_name_and_is_never_root() -> None:
    def as_account(name: str) -> tuple[int, int, str]:
        found = with_allowed_ids(msgspec.structs.replace(OWN, account=name), False, FREE)
        return found.uid, found.gid, found.fault

    assert as_account("db") == (70, 71, "")
    assert "root" in as_account("boss")[2]
    assert "root" in as_account("wheel")[2]
    assert "could not be determined" in as_account("unasked")[2]


OTHER = msgspec.structs.replace(OWN, service_id="id-blue", uid=20_002)


async def test_a_directory_service_that_hangs_holds_nothing_up(tmp_path: Path) -> None:
    """What it said before still counts; of what it never said, files come and commands do not."""
    goes_on = threading.Event()
    asked: list[object] = []

    def look_up(services: object) -> Facts:
        asked.append(services)
        if len(asked) > 1:
            goes_on.wait()
        return FREE

    ids = NodeIds(AgentConfig(run_dir=tmp_path), ManualClock(), look_up, 0.05)
    try:
        assert list(await ids.check([OWN], ())) == [OWN]
        for _ in range(2):
            known, unknown = await ids.check([OWN, OTHER], ())
            assert known == OWN
            assert unknown.fault == ""
            assert unknown.files == OWN.files
            assert unknown.on_change_command == ()
            assert unknown.health is None, "no check, no result: a rollout waits"
        assert len(asked) == 2, "one question at a time"
        assert not ids.has_late_result
    finally:
        goes_on.set()


@pytest.mark.threat("T-61")
@pytest.mark.parametrize("answer", [FREE, TAKEN])
async def test_a_late_answer_counts_and_is_not_asked_for_again(
    tmp_path: Path, answer: Facts
) -> None:
    """Else a service had no commands on a node with a slow directory service."""
    goes_on = threading.Event()
    asked: list[object] = []

    def look_up(services: object) -> Facts:
        asked.append(services)
        goes_on.wait()
        return answer

    ids = NodeIds(AgentConfig(run_dir=tmp_path), ManualClock(), look_up, 0.05)
    try:
        (unknown,) = await ids.check([OWN], ())
        assert unknown.health is None
    finally:
        goes_on.set()
    async with asyncio.timeout(10):
        while not ids.has_late_result:  # noqa: ASYNC110  # nothing signals it
            await asyncio.sleep(0.01)
    (known,) = await ids.check([OWN], ())
    assert known == with_allowed_ids(OWN, False, answer)
    assert len(asked) == 1


async def test_a_late_answer_is_taken_though_no_service_is_left(tmp_path: Path) -> None:
    """Else the agent would check, and acknowledge, at each turn of its loop."""
    goes_on = threading.Event()

    def look_up(_: object) -> Facts:
        goes_on.wait()
        return FREE

    ids = NodeIds(AgentConfig(run_dir=tmp_path), ManualClock(), look_up, 0.05)
    await ids.check([OWN], ())
    goes_on.set()
    async with asyncio.timeout(10):
        while not ids.has_late_result:  # noqa: ASYNC110  # nothing signals it
            await asyncio.sleep(0.01)
    assert list(await ids.check([], ())) == []
    assert not ids.has_late_result


async def test_ids_that_are_nobodys_are_asked_for_once_a_minute(tmp_path: Path) -> None:
    asked: list[object] = []
    said = [FREE, TAKEN, FREE]

    def look_up(services: object) -> Facts:
        asked.append(services)
        return said[len(asked) - 1]

    clock = ManualClock()
    ids = NodeIds(AgentConfig(run_dir=tmp_path), clock, look_up)
    for _ in range(2):
        assert list(await ids.check([OWN], ())) == [OWN]
    assert len(asked) == 1
    clock.advance(60.0)
    assert [one.fault != "" for one in await ids.check([OWN], ())] == [True]
    # What is in the way may go: it is looked for each time.
    assert list(await ids.check([OWN], ())) == [OWN]


async def test_ids_mean_nothing_on_given_volumes(tmp_path: Path) -> None:
    config = AgentConfig(mounts=MountKind.GIVEN, given_root=tmp_path)
    ids = NodeIds(config, ManualClock(), lambda _: TAKEN)
    assert list(await ids.check([OWN], ())) == [OWN]


def test_the_range_of_a_node_is_a_setting(tmp_path: Path) -> None:
    file = tmp_path / "agent.toml"
    file.write_text('service_ids = "40000-49999"\n')
    assert load(Overrides(), file).service_ids == IdRange(40_000, 49_999)
    assert load(Overrides(service_ids="41000-42000"), file).service_ids == IdRange(41_000, 42_000)
    with pytest.raises(InvalidRequest, match="FIRST-LAST"):
        load(Overrides(service_ids="all"))


# --- on a machine with other accounts -----------------------------------------------------------

MACHINE = {
    "passwd": "root:x:0:0::/:/bin/sh\nann:x:20001:20001::/:/bin/sh\nbob:x:20002:20009::/:/bin/sh\n",
    "group": "root:x:0:\ndocker:x:20003:\n",
    "subuid": "ann:30000:100\n",
    "subgid": "ann:40000:100\n",
}
ASKS = """
import ctypes, json, sys
from strongroom.agent.host import linux
from strongroom.agent.programs.confinement.service_ids import owner_of
from strongroom.cluster.protocol.service_ids import IdRange
linux.unshare(linux.CLONE_NEWNS)
linux.mount("none", "/", "", linux.MS_REC | linux.MS_PRIVATE)
for name in ("passwd", "group", "subuid", "subgid"):
    linux.mount(f"{sys.argv[1]}/{name}", f"/etc/{name}", "", 4096)  # MS_BIND
allowed = IdRange(20_000, 45_000)
print(json.dumps([owner_of(*ids, allowed) for ids in json.loads(sys.argv[2])]))
"""


@pytest.mark.needs_root
@pytest.mark.threat("T-61")
def test_owners_are_found_in_every_file_that_gives_ids(tmp_path: Path) -> None:
    for name, text in MACHINE.items():
        (tmp_path / name).write_text(text)
        Path(f"/etc/{name}").touch()
    cases = {
        (20_005, 20_005): "",
        (20_001, 20_005): "uid 20001 is the account ann on this node",
        (20_005, 20_003): "gid 20003 is the group docker on this node",
        (20_005, 20_009): "gid 20009 is the group of the account bob on this node",
        (30_099, 20_005): "uid 30099 is in the subuids of ann on this node",
        (30_100, 20_005): "",
        (20_005, 40_000): "gid 40000 is in the subgids of ann on this node",
        (50_000, 20_005): "uid 50000 is outside 20000-45000, the service_ids of this node",
    }
    asked = [sys.executable, "-c", ASKS, str(tmp_path), json.dumps([*cases])]
    done = subprocess.run(asked, capture_output=True, text=True, check=True)
    assert json.loads(done.stdout) == [*cases.values()]
