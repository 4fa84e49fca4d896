"""The last enrolled admin can be removed only on the admin socket."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.policy import Role
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.store.records.cluster import SIGN_ON_ID, SignOnRecord
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole, Person
from tests.unit.control.lab import ControlLab, build_operator

PERSON = Person("https://id.example", "1")


async def write_admin(lab: ControlLab, name: str, **fields: object) -> None:
    admin = OperatorRecord(id=name, role=OperatorRole.ADMIN, created_at=0.0, serials=("a",))
    await lab.write(replace(admin, **{"not_after": lab.clock.now_s() + 60, **fields}))


@pytest.mark.parametrize(
    "fields",
    [
        {"serials": ()},
        {"not_after": 1.0},
        {"removed_at": 1.0},
        {"role": OperatorRole.AUDITOR},
        {"person": PERSON},
    ],
)
async def test_admin_cannot_remove_themselves_if_no_other_admin_can_act(lab, fields):
    await write_admin(lab, "ada")
    await write_admin(lab, "bob", **fields)
    with pytest.raises(Conflict, match="--admin-socket"):
        await lab.operators.remove(lab.context(), "ada")
    await lab.operators.remove(lab.context(LOCAL_ROOT), "ada")
    assert lab.view.operators["ada"].record.removed_at is not None


@pytest.mark.parametrize("fields", [{}, {"person": PERSON, "not_after": 1.0}])
async def test_admin_can_remove_themselves_if_another_is_enrolled_or_can_sign_on(lab, fields):
    await lab.write(
        SignOnRecord(
            id=SIGN_ON_ID,
            issuer=PERSON.issuer,
            client_id="c",
            name_claim="n",
            groups_claim="g",
            ttl_s=300.0,
        )
    )
    await write_admin(lab, "bob", **fields)
    await lab.operators.remove(lab.context(), "ada")
    assert lab.view.operators["ada"].record.removed_at is not None


async def test_two_last_admins_cannot_both_remove_themselves_at_different_managers(lab, stores):
    for name in ("ada", "bob"):
        await write_admin(lab, name)
    second = ControlLab(stores, await stores.open("m2", "b2"))
    await second.operators.remove(second.context(build_operator("bob", Role.ADMIN)), "bob")
    with pytest.raises(Conflict):
        await lab.operators.remove(lab.context(), "ada")
