"""Required groups and domains, and the admin group."""

import pytest

from strongroom.cluster.features.sign_on import admission
from strongroom.cluster.features.sign_on.operations import DEMOTIONS_PER_WRITE
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.members import OperatorRole
from tests.servers.features.sign_on.scene import scene

__all__ = ["scene"]


@pytest.mark.threat("T-156")
@pytest.mark.control("T-156", without="cluster/features/sign_on/admission.py::check_requirements")
async def test_an_account_outside_the_required_groups_or_domains_is_no_operator(scene, monkeypatch):
    await scene.connect(
        required_groups=("staff", "guests"), required_domains=("example.org",), admin_group="root"
    )
    right = {"groups": ["guests"], "email_verified": True}
    for wrong in (
        {"groups": ["Staff"]},
        {"email_verified": None},
        {"email": "eve@sub.example.org"},
        {"email": "eve@example.org@example.com"},
    ):
        with pytest.raises(PermissionDenied, match="that this cluster requires"):
            await scene.login("eve", **{**right, **wrong})
    assert list(scene.founded.store.view.operators.rows) == ["ada"]
    assert (await scene.login("bob", **right))["role"] == "member"
    assert (await scene.login("carol", groups=["root"], email_verified=True))["role"] == "admin"
    loss, warning = await scene.connect(required_groups=("staff",), admin_group="root")
    assert "lose access" in loss
    assert loss.endswith(": bob-example.org") is True
    assert "--require-domain no longer applies" in warning
    monkeypatch.setattr(admission, "check_requirements", lambda *_: None)
    assert (await scene.login("eve"))["role"] == "member"


@pytest.mark.threat("T-156")
async def test_admins_of_a_replaced_group_are_demoted_at_once(scene):
    await scene.connect(admin_group="old")
    for number in range(2 * DEMOTIONS_PER_WRITE + 1):
        await scene.login(f"p{number}", groups=["old"])
    await scene.login("bob", groups=["old", "new"])

    def admins():
        operators = (stored.record for stored in scene.founded.store.view.operators.values())
        return {one.id for one in operators if one.role is OperatorRole.ADMIN}

    (warning,) = await scene.connect(admin_group="new")
    assert "p0-example.org" in warning
    assert admins() == {"ada", "bob-example.org"}
    await scene.sign_on.remove(scene.context())
    await scene.connect()
    assert admins() == {"ada"}
