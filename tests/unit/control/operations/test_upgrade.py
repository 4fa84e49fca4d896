"""A cluster upgrade can be finished only once every manager supports the newest store format."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

import strongroom.cluster
from strongroom.cluster.backup.creating import RecoveryKeys
from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.operations.keys import RootKey
from strongroom.cluster.control.operations.scheduled import Scheduled
from strongroom.cluster.control.operations.upgrade import (
    ALIVE_PREFIX,
    Upgrade,
    liveness_value,
    outdated_managers,
)
from strongroom.cluster.control.rules.formats import require_format
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyDraft
from strongroom.cluster.protocol.api.rotations import RotationDraft, ScheduleDraft
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import FIRST_FORMAT, FORMAT_2, FORMAT_3, NEWEST_FORMAT, Keyring
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from tests.harness.components.stores import StoreFixture, open_sqlite_store
from tests.harness.fakes.hooks import CredentialIssuer
from tests.unit.control.lab import DEPLOYER, MANAGER, ControlLab

OWN = ALIVE_PREFIX + MANAGER


@pytest.fixture
async def stores(
    tmp_path: Path, seed: int, request: pytest.FixtureRequest
) -> AsyncIterator[StoreFixture]:
    """A test store in the data format of release 0.1.0. A test can choose another format by
    parametrising this fixture.
    """
    async with open_sqlite_store(tmp_path, seed, getattr(request, "param", FIRST_FORMAT)) as lab:
        yield lab


async def announce_manager(lab: ControlLab, name: str, sign: str) -> None:
    await lab.store.engine.campaign(ALIVE_PREFIX + name, sign, 60.0)


async def load_stored_format(stores: StoreFixture) -> int:
    wrapped = await load_wrapped_keyring(stores.engine)
    assert wrapped is not None
    return Keyring.unwrap(stores.root_key, wrapped).format


async def test_every_manager_learns_that_an_upgrade_is_finished(
    lab: ControlLab, second: ControlLab, stores: StoreFixture
) -> None:
    await announce_manager(lab, MANAGER, liveness_value(ManagerId(MANAGER)))
    with pytest.raises(Conflict, match="strongroom upgrade finish"):
        require_format(second.view, FORMAT_2, "an account")
    with pytest.raises(Conflict, match="a template needs the upgrade"):
        await lab.configs.create(lab.context(), "app", {}, SecretBytes(b"x"), is_template=True)
    await lab.configs.create(lab.context(), "plain", {}, SecretBytes(b"x"))
    await lab.create_secret("db")
    rotations = Scheduled(lab.requests, lab.entropy, CredentialIssuer())
    for change in (
        rotations.start(lab.context(), "db", RotationDraft(generator="{b:32}")),
        rotations.set_schedule(
            lab.context(), "db", ScheduleDraft(every_s=60.0, generator="{b:32}")
        ),
    ):
        with pytest.raises(Conflict, match="a rotation with a format needs the upgrade"):
            await change
    with pytest.raises(Conflict, match="the rotation of an authority needs the upgrade"):
        await Authorities(lab.requests, lab.entropy).rotate(lab.context(), "workload")
    assert await Upgrade(lab.requests).finish(lab.context()) == {"format": 8, "changed": True}
    await second.store.barrier()
    assert second.view.format == NEWEST_FORMAT == await load_stored_format(stores)
    require_format(second.view, FORMAT_2, "an account")
    await second.create_secret("other")
    again = await Upgrade(lab.requests).finish(lab.context())
    assert again == {"format": 8, "changed": False}


@pytest.mark.parametrize("stores", [FORMAT_2], indirect=True)
async def test_existing_features_work_during_an_unfinished_cluster_upgrade(
    lab: ControlLab, stores: StoreFixture
) -> None:
    await lab.configs.create(lab.context(), "app", {}, SecretBytes(b"x"), is_template=True)
    await lab.create_token(drained=True)
    await lab.operators.add(lab.context(), OperatorDraft(name="nightly", role="backup"))
    with pytest.raises(Conflict, match="strongroom upgrade finish"):
        require_format(lab.view, FORMAT_3, "a feature of format 3")
    assert await load_stored_format(stores) == FORMAT_2
    await announce_manager(lab, MANAGER, liveness_value(ManagerId(MANAGER)))
    assert await Upgrade(lab.requests).finish(lab.context()) == {"format": 8, "changed": True}
    require_format(lab.view, FORMAT_3, "a feature of format 3")


def test_features_require_a_fixed_store_format_rather_than_whichever_is_newest() -> None:
    """A feature must require a fixed store format. If it required `NEWEST_FORMAT`, it would stop
    working on existing stores whenever a release adds a format.
    """
    root = Path(strongroom.cluster.__file__).parent
    users = {
        str(path.relative_to(root))
        for path in root.rglob("*.py")
        if "NEWEST_FORMAT" in path.read_text()
    }
    assert users == {
        "api/routes_join.py",  # which format a joining manager reads
        "manager/membership/admission.py",
        "manager/membership/joining.py",
        "control/operations/upgrade.py",  # whether an upgrade is finished
        "manager/reporting/status.py",
        "seal/keyring.py",  # the format of new stores
        "store/view.py",
    }


@pytest.mark.parametrize("sign", ["m2", "m2 2", ""], ids=["runs 0.1.0", "runs 0.2.0", "is down"])
async def test_outdated_or_down_manager_blocks_finishing_an_upgrade(
    lab: ControlLab, stores: StoreFixture, sign: str
) -> None:
    await lab.write(
        ManagerRecord(
            id="m2", name="second", state=ManagerState.ACTIVE, api_address="a:1",
            join_address="a:2", joined_at=0.0,
        )
    )  # fmt: skip
    await announce_manager(lab, MANAGER, liveness_value(ManagerId(MANAGER)))
    if sign:
        await announce_manager(lab, "m2", sign)
    with pytest.raises(Conflict, match="second"):
        await Upgrade(lab.requests).finish(lab.context())
    assert await load_stored_format(stores) == FIRST_FORMAT


async def test_removed_manager_does_not_block_finishing_an_upgrade(lab: ControlLab) -> None:
    await lab.write(
        ManagerRecord(
            id="m2", name="second", state=ManagerState.REMOVED, api_address="a:1",
            join_address="a:2", joined_at=0.0,
        )
    )  # fmt: skip
    assert outdated_managers(lab.view, {OWN: liveness_value(ManagerId(MANAGER))}) == []


async def test_only_an_admin_finishes_an_upgrade(lab: ControlLab, stores: StoreFixture) -> None:
    await announce_manager(lab, MANAGER, liveness_value(ManagerId(MANAGER)))
    with pytest.raises(PermissionDenied):
        await Upgrade(lab.requests).finish(lab.context(DEPLOYER))
    assert await load_stored_format(stores) == FIRST_FORMAT


async def test_rotating_the_store_encryption_key_keeps_the_store_format(
    lab: ControlLab, stores: StoreFixture
):
    await lab.store.replace_keyring(lab.store.keyring.with_new_epoch(lab.entropy))
    assert await load_stored_format(stores) == FIRST_FORMAT


async def test_join_token_for_drained_nodes_is_refused_until_a_cluster_upgrade_is_finished(
    lab: ControlLab,
):
    """A manager of release 0.1.0 would ignore a join token's `drained` field, and so deliver
    secrets to nodes that should get none yet.
    """
    with pytest.raises(Conflict, match="strongroom upgrade finish"):
        await lab.create_token(drained=True)
    await lab.create_token()


async def test_root_key_rotation_is_refused_until_a_cluster_upgrade_is_finished(lab: ControlLab):
    """A rotation puts two root keys in a manager's key file, which release 0.1.0 cannot read."""
    with pytest.raises(Conflict, match="strongroom upgrade finish"):
        await RootKey(lab.requests).rotate(lab.context(), again=False)


async def test_backup_role_and_recovery_keys_are_refused_until_a_cluster_upgrade_is_finished(
    lab: ControlLab,
):
    """During an upgrade, some managers may still run release 0.1.0. Such a manager could not read
    an operator record with the role `backup`, and would drop recovery keys.
    """
    with pytest.raises(Conflict, match="the role `backup` needs the upgrade"):
        await lab.operators.add(lab.context(), OperatorDraft(name="nightly", role="backup"))
    key = RecoveryKey.generate(lab.entropy)
    with pytest.raises(Conflict, match="a recovery key needs the upgrade"):
        await RecoveryKeys(lab.requests).create(
            lab.context(),
            RecoveryKeyDraft(public_key=key.public_key, proof_key=key.proof_key.reveal()),
        )
