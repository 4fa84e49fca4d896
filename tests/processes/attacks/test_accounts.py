"""A service's commands run as a local account only if the service names that account."""

import pwd
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.config import AgentConfig
from tests.harness.polling import poll_until
from tests.processes.attacks.account_theft import OWN_UID, build_thief_service, key, victim
from tests.servers.agent.programs.services import (
    assign_services,
    config,
    get_verdict,
    run_agent_with,
    shared,
    wait_for_health_report,
)

__all__ = ["config", "key", "shared", "victim"]  # fixtures

pytestmark = [pytest.mark.needs_root, pytest.mark.threat("T-61")]


async def test_agent_skips_health_checks_of_an_existing_service_that_has_the_uid_of_a_host_user(
    config: AgentConfig, shared: Path, key: Path, victim: pwd.struct_passwd
) -> None:
    """Older managers allowed a service to have the uid of a user of the host. The agent still
    delivers secrets to such a service, but running its commands would expose that user's files.
    """
    stolen_copy = shared / "took"
    uid, gid = victim.pw_uid, victim.pw_gid
    async with run_agent_with(config, build_thief_service(uid, gid, key, stolen_copy)) as manager:
        healthy, detail = get_verdict(await wait_for_health_report(manager))
        assert healthy
        assert detail.startswith("not asked: uid")
        await assign_services(manager, build_thief_service(uid, gid, key, stolen_copy, 2))
        assert (config.run_dir / "secrets/red/a").read_bytes() == b"value of a version 2"
        assert not stolen_copy.exists()
        # The control: under ids that are nobody's the same programs run, and cannot read the file.
        await assign_services(manager, build_thief_service(OWN_UID, OWN_UID, key, stolen_copy))
        await poll_until(lambda: stolen_copy.exists() and bool(stolen_copy.read_text()))
        assert set(stolen_copy.read_text().splitlines()) == {"tried"}


async def test_agent_refuses_service_whose_uid_belongs_to_local_account(
    config: AgentConfig, shared: Path, key: Path, victim: pwd.struct_passwd
) -> None:
    stolen_copy = shared / "took"
    taken = build_thief_service(victim.pw_uid, victim.pw_gid, key, stolen_copy)
    async with run_agent_with(config, msgspec.structs.replace(taken, own_ids=True)) as manager:
        (result,) = manager.acks[-1].services
        assert result.error.startswith(f"uid {victim.pw_uid} is ")
        assert not (config.run_dir / "secrets/red").exists()
    assert not stolen_copy.exists()


async def test_health_check_runs_as_the_host_account_configured_for_the_service(
    config: AgentConfig, shared: Path, key: Path, victim: pwd.struct_passwd
) -> None:
    """The service specifies the account by name, because its uid may differ between machines."""
    stolen_copy = shared / "took"
    admitted = msgspec.structs.replace(
        build_thief_service(OWN_UID, OWN_UID, key, stolen_copy),
        account=victim.pw_name,
        own_ids=True,
    )
    async with run_agent_with(config, admitted) as manager:
        assert get_verdict(await wait_for_health_report(manager)) == (True, "")
        assert stolen_copy.read_text().startswith(key.read_text())
        for name, why in (("root", "is root on this node"), ("no-such-account", "has no account")):
            await assign_services(manager, msgspec.structs.replace(admitted, account=name))
            assert why in manager.acks[-1].services[0].error
