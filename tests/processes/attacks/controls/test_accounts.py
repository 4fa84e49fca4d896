"""Controls of whom a service's programs run as."""

import asyncio
import pwd
from pathlib import Path

import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.main import TICK_S
from strongroom.agent.programs.confinement.service_ids import NodeIds
from strongroom.cluster.control.rules.services import user_ids
from strongroom.cluster.dispatcher.manifests import AgentAbilities
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.service_ids import IdRange
from strongroom.cluster.protocol.wire import ServiceAssignment
from tests.harness.components.running_agent import running, until
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import service
from tests.processes.attacks.account_theft import OWN_UID, key, thief, victim
from tests.servers.agent.programs.services import config, placed, shared, told
from tests.unit.control.lab import DEPLOYER, ControlLab, drafted

__all__ = ["config", "key", "shared", "victim"]

RED = {"team": "red"}


async def as_sent(ids: NodeIds, services: object, _mounted: object) -> object:
    """What an agent of 0.1.0 makes of services."""
    ids.have_checked = True
    return services


@pytest.mark.needs_root
@pytest.mark.control("T-61", without="agent/programs/confinement/service_ids.py::NodeIds")
async def test_no_check_reads_an_accounts_file(
    config: AgentConfig,
    shared: Path,
    key: Path,
    victim: pwd.struct_passwd,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Without the look at whose ids are, a check copies a file that one account alone can read."""
    took = shared / "took"
    service = thief(victim.pw_uid, victim.pw_gid, key, took)
    async with placed(config, service) as manager:
        await told(manager)
    assert not took.exists()
    monkeypatch.setattr(NodeIds, "check", as_sent)
    async with placed(config, service):
        await until(lambda: took.exists() and "tried" in took.read_text())
    assert took.read_text().startswith(key.read_text())


@pytest.mark.control("T-61", without="cluster/control/rules/services/user_ids.py::first_ids")
async def test_no_deployer_names_a_uid(lab: ControlLab, monkeypatch: pytest.MonkeyPatch) -> None:
    async def takes(name: str) -> int:
        draft = drafted(name, uid=1_000, labels=RED)
        await lab.services.create(lab.context(DEPLOYER), draft)
        stored = lab.view.service_by_name(name)
        assert stored is not None
        return stored.record.spec.uid

    with pytest.raises(InvalidRequest):
        await takes("web")
    monkeypatch.setattr(user_ids, "_check", lambda *_: None)
    assert await takes("web") == 1_000


@pytest.mark.needs_root
@pytest.mark.control("T-62", without="cluster/dispatcher/manifests.py::AgentAbilities")
async def test_no_check_reads_an_accounts_file_by_an_old_agent(
    config: AgentConfig,
    shared: Path,
    key: Path,
    victim: pwd.struct_passwd,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The agent runs what it is sent, as 0.1.0 does; without the manager's care, the thief."""
    monkeypatch.setattr(NodeIds, "check", as_sent)
    took = shared / "took"
    service = thief(victim.pw_uid, victim.pw_gid, key, took)

    def sent() -> ServiceAssignment:
        return AgentAbilities(is_blind=True, renders=True).assigned({"red": service}, IdRange())[
            "red"
        ]

    async with placed(config, sent()) as manager:
        assert (await told(manager)).healthy
    assert not took.exists()
    monkeypatch.setattr(AgentAbilities, "assigned", lambda _, assignments, __: assignments)
    async with placed(config, sent()):
        await until(took.exists)


@pytest.mark.control("T-63", without="cluster/control/rules/services/user_ids.py::action_for")
async def test_no_deployer_names_an_account(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    draft = drafted("web", labels=RED, account="postgres")
    with pytest.raises(PermissionDenied):
        await lab.services.create(lab.context(DEPLOYER), draft)
    monkeypatch.setattr(
        "strongroom.cluster.control.rules.services.user_ids.action_for", lambda usual, *_: usual
    )
    await lab.services.create(lab.context(DEPLOYER), draft)
    stored = lab.view.service_by_name("web")
    assert stored is not None
    assert stored.record.spec.account == "postgres"


@pytest.mark.needs_root
@pytest.mark.control("T-61", without="agent/programs/confinement/service_ids.py::NodeIds")
async def test_what_an_old_agent_left_waits_for_a_judgement(
    config: AgentConfig,
    shared: Path,
    key: Path,
    victim: pwd.struct_passwd,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It reaches no manager, and a lease that ends has it look at what is mounted."""
    took, clock = shared / "took", ManualClock.from_here()
    left = thief(victim.pw_uid, victim.pw_gid, key, took)
    lapses = service("blue", ("b", 1), uid=OWN_UID, wipe=True)

    async def runs_again(ticks: int) -> bool:
        with monkeypatch.context() as old:
            old.setattr(NodeIds, "check", as_sent)
            async with placed(config, left, lapses):
                await until(took.exists)
        took.unlink()
        async with running(config, clock):
            for _ in range(ticks):
                clock.advance(120.0)
                await asyncio.sleep(TICK_S)
                if took.exists():
                    return True
        return False

    assert not await runs_again(6)
    monkeypatch.setattr(NodeIds, "have_checked", True)
    assert await runs_again(100)
