"""Whoever may change a service has programs run on its nodes: never as an account of the node."""

import pwd
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.config import AgentConfig
from tests.harness.components.running_agent import until
from tests.processes.attacks.account_theft import OWN_UID, key, thief, victim
from tests.servers.agent.programs.services import change, config, placed, shared, told, verdict

__all__ = ["config", "key", "shared", "victim"]  # fixtures

pytestmark = [pytest.mark.needs_root, pytest.mark.threat("T-61")]


async def test_a_service_from_before_runs_nothing_as_an_account(
    config: AgentConfig, shared: Path, key: Path, victim: pwd.struct_passwd
) -> None:
    """Nor one of an earlier manager, which takes any uid. Files are there all the same."""
    took = shared / "took"
    uid, gid = victim.pw_uid, victim.pw_gid
    async with placed(config, thief(uid, gid, key, took)) as manager:
        healthy, detail = verdict(await told(manager))
        assert healthy
        assert detail.startswith("not asked: uid")
        await change(manager, thief(uid, gid, key, took, 2))
        assert (config.run_dir / "secrets/red/a").read_bytes() == b"value of a version 2"
        assert not took.exists()
        # The control: under ids that are nobody's the same programs run, and cannot read the file.
        await change(manager, thief(OWN_UID, OWN_UID, key, took))
        await until(lambda: took.exists() and bool(took.read_text()))
        assert set(took.read_text().splitlines()) == {"tried"}


async def test_a_service_is_refused_where_somebody_has_its_ids(
    config: AgentConfig, shared: Path, key: Path, victim: pwd.struct_passwd
) -> None:
    took = shared / "took"
    taken = thief(victim.pw_uid, victim.pw_gid, key, took)
    async with placed(config, msgspec.structs.replace(taken, own_ids=True)) as manager:
        (result,) = manager.acks[-1].services
        assert result.error.startswith(f"uid {victim.pw_uid} is ")
        assert not (config.run_dir / "secrets/red").exists()
    assert not took.exists()


async def test_a_service_with_an_account_runs_as_it(
    config: AgentConfig, shared: Path, key: Path, victim: pwd.struct_passwd
) -> None:
    """By its name: its number is another one on the next machine."""
    took = shared / "took"
    admitted = msgspec.structs.replace(
        thief(OWN_UID, OWN_UID, key, took), account=victim.pw_name, own_ids=True
    )
    async with placed(config, admitted) as manager:
        assert verdict(await told(manager)) == (True, "")
        assert took.read_text().startswith(key.read_text())
        for name, why in (("root", "is root on this node"), ("no-such-account", "has no account")):
            await change(manager, msgspec.structs.replace(admitted, account=name))
            assert why in manager.acks[-1].services[0].error
