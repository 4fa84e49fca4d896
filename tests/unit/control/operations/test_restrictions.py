"""Tests nodes that run only services with certain labels, and secrets limited to certain nodes."""

import pytest

from strongroom.cluster.control.callers import grants_of
from strongroom.cluster.control.operations.restrictions import Restrictions
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.rules.rights import write_checks
from strongroom.cluster.control.rules.rights.reserved_labels import advise_on_shared_nodes
from strongroom.cluster.pki import csr
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.api.restrictions import RestrictionChange
from strongroom.cluster.protocol.errors import Conflict, InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import (
    Level,
    NodeState,
    OperatorRecord,
    OperatorRole,
    TeamRecord,
    TokenRole,
)
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, build_operator, build_service_draft
from tests.unit.control.operations.teams import PROD, confine, reserve

RED, BLUE = {"team": "red"}, {"team": "blue"}


async def add_team_member(lab, name, grants):
    await lab.write(OperatorRecord(id=name, role=OperatorRole.MEMBER, created_at=0.0))
    members = {name: Level.CONTROL}
    await lab.write(TeamRecord(id=name, members=members, groups={}, grants=grants, created_at=0.0))
    identity = build_operator(name, Role.MEMBER).identity
    granted = grants_of(lab.view, lab.view.operators[name].record)
    return Principal(identity, str(identity), Role.MEMBER, grants=granted)


async def place_service(lab, service):
    await lab.run_rounds(lab.duty())
    return lab.get_placed_nodes(service)


@pytest.fixture
async def nodes(lab):
    for name in ("prod", "laptop"):
        await lab.join(name)
    await lab.nodes.update(lab.context(), "prod", NodeChange(add_labels={"env": "prod"}))
    await lab.create_secret("db", **BLUE)


pytestmark = pytest.mark.usefixtures("nodes")


@pytest.mark.threat("T-140")
async def test_node_reserved_for_a_team_runs_only_services_of_that_team(lab):
    await lab.create_service("shop", labels=RED, is_global=True)
    await lab.create_service("pay", labels=BLUE, is_global=True, uid=21_001)
    assert await place_service(lab, "shop") == {"prod", "laptop"}
    await reserve(lab, "prod", "team=blue")
    assert await place_service(lab, "shop") == {"laptop"}
    assert lab.get_placed_nodes("pay") == {"prod", "laptop"}
    (ended,) = lab.services.list_tasks(DEPLOYER, "shop")["ended"]
    assert ended["reason"] == "node prod is reserved for a label that the service lacks"

    await reserve(lab, "prod", "team=red")
    assert await place_service(lab, "shop") == {"prod", "laptop"}
    await lab.services.update(
        lab.context(), "pay", build_service_draft("pay", is_global=True, uid=21_001)
    )
    assert await place_service(lab, "pay") == {"laptop"}
    await reserve(lab, "prod", remove=("team=red", "team=blue"))
    assert await place_service(lab, "pay") == {"prod", "laptop"}


async def test_replica_leaves_a_node_that_becomes_reserved_for_another_team(lab):
    await lab.create_service("shop", labels=RED)
    (first,) = await place_service(lab, "shop")
    await reserve(lab, first, "team=blue")
    (second,) = await place_service(lab, "shop")
    await reserve(lab, second, "team=blue")
    assert second != first
    assert await place_service(lab, "shop") == set()
    reason = lab.services.list_tasks(DEPLOYER, "shop")["waiting"]
    assert "every node is reserved for a label that the service lacks" in reason
    assert "blue" not in reason


@pytest.mark.threat("T-142")
async def test_service_runs_only_on_the_nodes_to_which_its_secret_is_confined(lab):
    await lab.create_service("pay", "db", replicas=2)
    await confine(lab, "db", PROD)
    assert await place_service(lab, "pay") == {"prod"}
    assert "ruled out by the confined secret db" in lab.services.list_tasks(ADMIN, "pay")["waiting"]

    await lab.services.update(lab.context(), "pay", build_service_draft("pay", replicas=2))
    assert await place_service(lab, "pay") == {"prod", "laptop"}
    await lab.services.rollback(lab.context(), "pay")
    assert await place_service(lab, "pay") == {"prod"}
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"new"))
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=RED, keep_services=True))
    await lab.nodes.update(lab.context(), "prod", NodeChange(remove_labels=["env"]))
    assert await place_service(lab, "pay") == set()
    await confine(lab, "db", remove=(" node.labels.env == prod",))
    assert await place_service(lab, "pay") == {"prod", "laptop"}


async def test_global_service_that_no_node_may_run_reports_why(lab):
    await lab.secrets.create(lab.context(), "key", {}, SecretBytes(b"x"), confine=[PROD])
    await lab.create_service("debug", "key", is_global=True, constraints=("node.name==laptop",))
    assert await place_service(lab, "debug") == set()
    assert "the confined secret key" in lab.services.list_tasks(ADMIN, "debug")["waiting"]


async def test_restriction_that_would_end_running_tasks_needs_confirmation(lab):
    alice = await add_team_member(lab, "alice", {"team=blue": Level.CONTROL})
    await lab.create_service("pay", "db", labels=BLUE, is_global=True)
    await lab.create_service("shop", "db", labels=RED, is_global=True, uid=21_001)
    await lab.run_rounds(lab.duty())
    change = RestrictionChange(add=[PROD])
    preview = Restrictions(lab.requests).preview_confinement(alice, "db", change)
    assert preview["tasks"] == [{"service": "pay", "node": "laptop", "is_connected": True}]
    assert preview["hidden_tasks"] == 1
    assert "shop" not in str(preview)
    with pytest.raises(Conflict, match="--yes"):
        await confine(lab, "db", PROD, by=alice, confirmed=False)
    with pytest.raises(Conflict, match="--yes"):
        await reserve(lab, "prod", "team=blue", confirmed=False)
    assert await place_service(lab, "shop") == {"prod", "laptop"}
    await confine(lab, "db", PROD, by=alice)
    assert await place_service(lab, "shop") == {"prod"}


async def test_permission_to_use_a_secret_does_not_allow_changing_node_restrictions(lab):
    bob = await add_team_member(lab, "bob", {"team=red": Level.CONTROL, "team=blue": Level.USE})
    await confine(lab, "db", PROD)
    with pytest.raises(PermissionDenied):
        await confine(lab, "db", remove=(PROD,), by=bob)
    with pytest.raises(PermissionDenied):
        await reserve(lab, "prod", "team=red", by=bob)


@pytest.mark.threat("T-141")
@pytest.mark.control(
    "T-141", without="cluster/control/rules/rights/write_checks.py::check_labels_of_others"
)
async def test_labelling_a_service_for_reserved_nodes_is_refused_without_control_permission(
    lab, monkeypatch
):
    bob = await add_team_member(lab, "bob", {"team=red": Level.CONTROL, "zone=pci": Level.USE})
    tagged = {**RED, "zone": "pci"}
    await lab.create_service("old", labels=tagged)
    await lab.services.update(lab.context(), "old", build_service_draft("old", labels=RED))
    await reserve(lab, "prod", "zone=pci")
    for who in (bob, DEPLOYER):
        for attempt in (
            lambda context: lab.services.create(
                context, build_service_draft("new", labels=tagged, uid=21_001)
            ),
            lambda context: lab.services.update(
                context, "old", build_service_draft("old", labels=tagged)
            ),
            lambda context: lab.services.rollback(context, "old"),
        ):
            with pytest.raises(PermissionDenied, match="nodes are reserved for label zone=pci"):
                await attempt(lab.context(who))
    monkeypatch.setattr(write_checks, "check_labels_of_others", lambda *_: None)
    draft = build_service_draft("old", labels=tagged, is_global=True)
    await lab.services.update(lab.context(DEPLOYER), "old", draft)
    assert "prod" in await place_service(lab, "old")


async def test_operator_with_control_permission_can_label_a_service_for_reserved_nodes(lab):
    await reserve(lab, "prod", "team=red", "zone=pci")
    alice = await add_team_member(lab, "alice", {"zone=pci": Level.CONTROL})
    draft = build_service_draft("pay", labels={"zone": "pci"}, is_global=True)
    await lab.services.create(lab.context(alice), draft)
    draft = build_service_draft("shop", labels=RED, is_global=True, uid=21_001)
    await lab.services.create(lab.context(DEPLOYER), draft)
    assert await place_service(lab, "pay") == lab.get_placed_nodes("shop") == {"prod", "laptop"}


async def test_reserving_a_node_for_a_label_lists_services_of_other_teams_with_that_label(lab):
    await lab.create_service("shop", labels={**RED, "zone": "pci"})
    await lab.create_service("pay", labels={"zone": "pci"}, uid=21_001)
    with pytest.raises(Conflict):
        await reserve(lab, "prod", "zone=pci", confirmed=False)
    assert (await reserve(lab, "prod", "zone=pci"))["tagged_services"] == ["shop"]


async def test_join_token_can_reserve_new_nodes_for_services_with_a_given_label(lab):
    token = await lab.create_token(reserved_for=["zone=pci"])
    draft = build_service_draft("shop", labels={**RED, "zone": "pci"})
    with pytest.raises(PermissionDenied):
        await lab.services.create(lab.context(DEPLOYER), draft)
    reply = await lab.enrolment.join_node(token, csr.make_csr(csr.new_key()), "vault", "127.0.0.1")
    await lab.set_node_state(reply["node_id"], NodeState.READY)
    await lab.create_service("shop", labels=RED, is_global=True)
    assert await place_service(lab, "shop") == {"prod", "laptop"}
    assert lab.nodes.inspect(ADMIN, "vault")["reserved_for"] == ["zone=pci"]
    with pytest.raises(InvalidRequest, match="only a worker token"):
        await lab.create_token(TokenRole.MANAGER, reserved_for=["zone=pci"])


async def test_invalid_placement_restrictions_are_refused(lab):
    for wrong in ("team", "=blue", "team=a b", "team==blue"):
        with pytest.raises(InvalidRequest):
            await reserve(lab, "prod", wrong)
    with pytest.raises(InvalidRequest, match=r"node\.labels\.KEY==VALUE"):
        await confine(lab, "db", "env=prod")
    with pytest.raises(Conflict, match="is not reserved for team=blue"):
        await reserve(lab, "prod", remove=("team=blue",))


async def test_status_suggests_separate_nodes_when_services_of_two_teams_share_a_node(lab):
    alice = await add_team_member(lab, "alice", {"team=blue": Level.CONTROL})
    outsider = await add_team_member(lab, "sam", {"team=green": Level.CONTROL})
    await add_team_member(lab, "ops", {"team=blue": Level.CONTROL, "team=red": Level.CONTROL})
    await lab.create_service("pay", labels=BLUE, constraints=("node.name==prod",))
    await lab.create_service("backup", is_global=True, uid=21_002)
    await lab.run_rounds(lab.duty())
    assert advise_on_shared_nodes(lab.view, ADMIN) == []
    await lab.create_service("shop", labels=RED, is_global=True, uid=21_001)
    await lab.run_rounds(lab.duty())
    assert "--reserve" in advise_on_shared_nodes(lab.view, AUDITOR)[0]
    assert "--confine" in advise_on_shared_nodes(lab.view, alice)[0]
    assert advise_on_shared_nodes(lab.view, outsider) == []
    await reserve(lab, "prod", "team=blue")
    assert advise_on_shared_nodes(lab.view, ADMIN) == []
