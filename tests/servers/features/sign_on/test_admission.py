"""How required groups, required domains and the admin group decide a login and its role."""

import pytest

from strongroom.cluster.features.sign_on import admission
from strongroom.cluster.features.sign_on.operations import OPERATORS_PER_WRITE
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied
from strongroom.cluster.store.records.members import OperatorRole
from tests.servers.features.sign_on.provider_cluster import cluster

__all__ = ["cluster"]


@pytest.mark.threat("T-156")
@pytest.mark.control("T-156", without="cluster/features/sign_on/admission.py::check_requirements")
async def test_login_outside_required_groups_or_domains_is_refused(cluster, monkeypatch):
    await cluster.connect(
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
            await cluster.login("eve", **{**right, **wrong})
    assert list(cluster.parts.store.view.operators.rows) == ["ada"]
    assert (await cluster.login("bob", **right))["role"] == "member"
    assert (await cluster.login("carol", groups=["root"], email_verified=True))["role"] == "admin"
    (loss,) = await cluster.connect(required_groups=("staff",), admin_group="root", may_widen=True)
    assert "lose access" in loss
    assert loss.endswith(": bob-example.org") is True
    monkeypatch.setattr(admission, "check_requirements", lambda *_: None)
    assert (await cluster.login("eve"))["role"] == "member"


@pytest.mark.threat("T-156")
@pytest.mark.parametrize(
    "restriction", [{"required_groups": ("staff",)}, {"required_domains": ("example.com",)}]
)
async def test_forgotten_restriction_lets_nobody_in(cluster, restriction):
    await cluster.connect(**restriction)
    with pytest.raises(Conflict, match="--restrictions-rm"):
        await cluster.connect(ttl_s=600.0)
    with pytest.raises(PermissionDenied):
        await cluster.login("eve")
    await cluster.connect(may_widen=True)
    assert (await cluster.login("eve"))["role"] == "member"


@pytest.mark.threat("T-156")
async def test_changing_the_admin_group_demotes_members_of_the_old_group_at_once(cluster):
    await cluster.connect(admin_group="old")
    for number in range(2 * OPERATORS_PER_WRITE + 1):
        await cluster.login(f"p{number}", groups=["old"])
    await cluster.login("bob", groups=["old", "new"])

    def admins():
        operators = (stored.record for stored in cluster.parts.store.view.operators.values())
        return {operator.id for operator in operators if operator.role is OperatorRole.ADMIN}

    (warning,) = await cluster.connect(admin_group="new")
    assert "p0-example.org" in warning
    assert admins() == {"ada", "bob-example.org"}
    await cluster.sign_on.remove(cluster.context())
    await cluster.connect()
    assert admins() == {"ada"}
