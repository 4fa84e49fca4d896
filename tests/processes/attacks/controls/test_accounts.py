"""Shows that a service can run as a local account if the checks of its uid are disabled."""

import asyncio
import pwd
from pathlib import Path

import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.main import TICK_S
from strongroom.agent.programs.confinement.service_ids import NodeIds
from strongroom.cluster.control.rules.services import user_ids
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied
from tests.harness.components.running_agent import run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.polling import poll_until
from tests.processes.attacks.account_theft import OWN_UID, build_thief_service, key, victim
from tests.servers.agent.programs.services import (
    config,
    run_agent_with,
    shared,
    wait_for_health_report,
)
from tests.unit.control.lab import DEPLOYER, ControlLab, build_service_draft

__all__ = ["config", "key", "shared", "victim"]

RED = {"team": "red"}


async def skip_id_check(ids: NodeIds, services: object, _mounted: object) -> object:
    """Replace `NodeIds.check`: accept every service's uid and gid, as agent 0.1.0 does."""
    ids.have_checked = True
    return services


@pytest.mark.needs_root
@pytest.mark.control("T-61", without="agent/programs/confinement/service_ids.py::NodeIds")
async def test_health_check_cannot_read_file_of_local_account(
    config: AgentConfig,
    shared: Path,
    key: Path,
    victim: pwd.struct_passwd,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A service could ask for the uid of a user of the host. If the agent did not check uids, the
    service's health check would run as that user, and could copy the user's private files.
    """
    stolen_copy = shared / "took"
    service = build_thief_service(victim.pw_uid, victim.pw_gid, key, stolen_copy)
    async with run_agent_with(config, service) as manager:
        await wait_for_health_report(manager)
    assert not stolen_copy.exists()
    monkeypatch.setattr(NodeIds, "check", skip_id_check)
    async with run_agent_with(config, service):
        await poll_until(lambda: stolen_copy.exists() and "tried" in stolen_copy.read_text())
    assert stolen_copy.read_text().startswith(key.read_text())


@pytest.mark.control("T-61", without="cluster/control/rules/services/user_ids.py::first_ids")
async def test_deployer_cannot_give_service_the_uid_of_a_login_user(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def create_with_uid(name: str) -> int:
        draft = build_service_draft(name, uid=1_000, labels=RED)
        await lab.services.create(lab.context(DEPLOYER), draft)
        stored = lab.view.service_by_name(name)
        assert stored is not None
        return stored.record.spec.uid

    with pytest.raises(InvalidRequest):
        await create_with_uid("web")
    monkeypatch.setattr(user_ids, "_check", lambda *_: None)
    assert await create_with_uid("web") == 1_000


@pytest.mark.control("T-63", without="cluster/control/rules/services/user_ids.py::action_for")
async def test_deployer_cannot_make_a_service_run_as_a_host_user_account(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    draft = build_service_draft("web", labels=RED, account="postgres")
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
async def test_upgraded_agent_runs_no_health_check_before_validating_service_uids(
    config: AgentConfig,
    shared: Path,
    key: Path,
    victim: pwd.struct_passwd,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An older agent may have accepted a service whose uid belongs to a user of the host.

    If the upgraded agent resumed that service's health check, the check could read the user's
    files. The test keeps the agent offline and lets a secret's lease expire, because that makes the
    agent process its saved services again.
    """
    stolen_copy, clock = shared / "took", ManualClock.from_real_time()
    left = build_thief_service(victim.pw_uid, victim.pw_gid, key, stolen_copy)
    lapses = build_service_assignment("blue", ("b", 1), uid=OWN_UID, wipe=True)

    async def runs_again(ticks: int) -> bool:
        with monkeypatch.context() as old:
            old.setattr(NodeIds, "check", skip_id_check)
            async with run_agent_with(config, left, lapses):
                await poll_until(stolen_copy.exists)
        stolen_copy.unlink()
        async with run_agent(config, clock):
            for _ in range(ticks):
                clock.advance(120.0)
                await asyncio.sleep(TICK_S)
                if stolen_copy.exists():
                    return True
        return False

    assert not await runs_again(6)
    monkeypatch.setattr(NodeIds, "have_checked", True)
    assert await runs_again(100)
