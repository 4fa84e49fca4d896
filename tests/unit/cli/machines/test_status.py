"""`strongroom status` at a terminal, with what a real manager reports."""

import re
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.manager.reporting import object_findings
from strongroom.cluster.store.records.members import NodeState
from tests.harness.components.stores import node, secret
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager import statuses as cluster
from tests.servers.manager.founded import Founded, founded_cluster
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run, enter_dev

pytestmark = pytest.mark.usefixtures("context")

NAMES = [f"shop-api-password-{number:02}" for number in range(40)]
NEW_FIELDS = {"code", "problem", "step", "see"}


@pytest.fixture
async def ailing(tmp_path: Path, clock: ManualClock, seed: int) -> AsyncIterator[Founded]:
    """An evicted node had 40 secrets, a node and all managers are down, and a service fails."""
    async with founded_cluster(tmp_path, clock, seed) as founded:
        for stored in (secret(name, 1) for name in NAMES):
            stolen = msgspec.structs.replace(stored.versions[0], exposed_at=1.0, exposed_by="n1")
            await cluster.write(founded, msgspec.structs.replace(stored, versions=(stolen,)))
        down = msgspec.structs.replace(node("n2"), serials=("1",), not_after=clock.now_s())
        await cluster.write(founded, down, cluster.standing("n2", NodeState.DOWN))
        await cluster.write(founded, cluster.manager("m2"))
        await cluster.run_service(founded, "web", "red", "n2", error="\x1b[2Jno room")
        yield founded


async def read(founded: Founded, principal: Principal = cluster.ADMIN) -> Any:
    return await cluster.status_of(founded, Path("/run/key")).read(principal)


@pytest.fixture
def look(run: Run, manager: Canned, monkeypatch: pytest.MonkeyPatch):
    """Run `status` on a terminal without colours."""

    def look(status: Any, *words: str, width: int = 80) -> str:
        manager.on("GET /v1/status", (200, status))
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        monkeypatch.setenv("COLUMNS", str(width))
        monkeypatch.setenv("TERM", "dumb")
        done = run("status", *words)
        assert done.code == 0
        assert done.err == ""
        return done.out

    return look


@pytest.mark.parametrize("width", [80, 120])
async def test_it_fits_and_names_every_exposed_secret(ailing: Founded, look, width: int) -> None:
    shown = look(await read(ailing), width=width)
    lines = shown.splitlines()
    assert lines[0] == "6 problems, 2 weak points. 0 of 2 managers and 0 of 1 node are ready."
    assert max(map(len, lines)) <= width
    assert [name for name in NAMES if name not in shown] == []
    assert shown.count("must be rotated") == shown.count("start it, then".capitalize()) == 1
    order = ["must be rotated", "m2 is down", "Nodes down", "web fails", "- m1 unlocks by itself"]
    assert sorted(order, key=shown.index) == order
    assert f"    strongroom secret rotate {NAMES[0]} FILE" in lines
    assert "\x1b" not in shown


async def test_a_narrow_screen_breaks_no_command(ailing: Founded, look) -> None:
    status = await read(ailing)
    shown = look(status, width=30)
    for finding in (one for one in status["findings"] if one["code"] != "secret_exposed"):
        fixes = [fix["command"] for fix in finding.get("fixes", [])]
        for command in (*re.findall("`(.*?)`", finding["why"]), *fixes):
            assert command in shown


async def test_commands_name_the_context_that_was_given(ailing: Founded, look) -> None:
    shown = look(await read(ailing), "--context", "lab")
    plain = set(re.findall(r"strongroom (?!--context lab )([\w-]+(?: --admin-socket)?)", shown))
    assert plain == {"setup", "unlock", "status --admin-socket"}


async def test_secrets_that_are_not_named_are_counted(
    ailing: Founded, look, monkeypatch: pytest.MonkeyPatch
) -> None:
    of_another_team = look(await read(ailing, cluster.RED))
    assert "was evicted: 40." in of_another_team
    assert NAMES[0] not in of_another_team
    monkeypatch.setattr(object_findings, "MAX_EXPOSED", 25)
    assert "More exposed secrets: 15." in look(await read(ailing))


async def test_findings_without_a_code_are_shown_whole(ailing: Founded, look) -> None:
    """As managers up to 0.4.0 send them."""
    status = await read(ailing)
    del status["exposed"]
    status["findings"] = [
        {key: value for key, value in finding.items() if key not in NEW_FIELDS}
        for finding in status["findings"]
    ]
    shown = " ".join(look(status).split())
    for finding in status["findings"]:
        assert finding["why"].partition("\x1b")[0] in shown


async def test_pipes_and_a_chosen_format_get_the_released_lines(
    ailing: Founded, look, run: Run, manager: Canned
) -> None:
    status = await read(ailing)
    manager.on("GET /v1/status", (200, status))
    piped = run("status").out
    assert piped.startswith("cluster      ")
    assert "\nunhealthy: manager m2 is down or locked; start it, then run `strongroom" in piped
    assert look(status, "-q") == "unlocked\n"
    assert run("status", "--format", "table").out == piped  # still on the terminal of `look`


async def test_sealed_comes_with_its_assumption(ailing: Founded, look) -> None:
    assert '"sealed" assumes that no unlock key was ever written' in look(await read(ailing))


async def test_a_manager_without_a_majority_calls_no_node_ready(ailing: Founded, look) -> None:
    status = await read(ailing)
    status["findings"][0]["code"] = "no_majority"
    assert look(status).splitlines()[0].endswith(". 0 of 2 managers are ready.")


async def test_the_verdict_agrees_with_the_count_of_nodes(ailing: Founded, look) -> None:
    status = {**await read(ailing), "findings": []}
    del status["exposed"]
    status["managers"] = [{**status["managers"][0], "state": "ready"}]
    starting = look({**status, "nodes": {"unknown": 3}})
    assert starting.startswith("Waiting for 3 nodes. 1 of 1 manager and 0 of 3 nodes are ready.")
    assert look({**status, "nodes": {"ready": 3}}).startswith("No problem. ")


async def test_only_the_cluster_of_dev_gets_no_advice_for_production(
    ailing: Founded, look, context: Context, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    status = await read(ailing)
    of_dev = {**status, "managers": [{**status["managers"][0], "name": "dev-manager"}]}
    advice = "tolerate no failure"
    assert advice in look(of_dev)
    enter_dev(context, tmp_path / "dev", monkeypatch)
    assert advice in look(status)
    assert advice in look(of_dev, "--format", "table")
    shown = look(of_dev)
    assert advice not in shown
    assert "web fails" in shown
    assert shown.endswith("`strongroom status --format table`.\n")


def test_a_locked_manager_gives_the_command_for_its_socket(
    look, admin: Canned, tmp_path: Path
) -> None:
    admin.on(
        "GET /admin/status",
        (200, {"name": "m1", "state": "locked", "reason": "the manager is locked"}),
    )
    socket = str(tmp_path / "admin.sock")
    assert look({}, "--admin-socket", socket).splitlines() == [
        "Manager m1 is locked.",
        "  Unlock it:",
        f"    strongroom unlock --admin-socket {socket}",
    ]
