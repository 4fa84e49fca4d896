"""`node evict` treats a node's secrets as stolen, rotates them, and is safe to repeat."""

import pytest

from strongroom.cluster.control.operations.nodes import Evictions, operation_id
from strongroom.cluster.control.policy import Action, Role
from strongroom.cluster.control.requests import Result
from strongroom.cluster.protocol.api.exposure import Eviction
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.errors import NodeNotFound, PermissionDenied
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.records.members import NodeState, OperatorRecord, OperatorRole
from strongroom.cluster.store.records.secrets import SecretRecord, VersionState
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import AUDITOR, DEPLOYER, build_operator, build_service_draft
from tests.unit.control.operations.deliveries import deliver
from tests.unit.control.operations.rotating import FakeRotations, add_schedule
from tests.unit.control.rotation_lab import RotationLab
from tests.unit.dispatcher.lab import DispatchLab


@pytest.fixture
async def lab(stores: StoreFixture) -> DispatchLab:
    lab = DispatchLab(stores, await stores.open("m1"))
    await lab.initialise()
    return lab


async def join_node_with_secrets(lab: DispatchLab, *secrets: str) -> NodeId:
    """Create the named secrets, deliver them to a new node, and return the node's id."""
    node_id = await lab.deploy_service(*secrets)
    await deliver(lab, node_id)
    return node_id


def get_secret(lab: DispatchLab, name: str) -> SecretRecord:
    stored = lab.view.secret_by_name(name)
    assert stored is not None
    return stored.record


def get_outcomes(response: Result) -> dict[str, str]:
    report = response.body["secrets"]
    assert isinstance(report, list)
    return {row["secret"]: row["outcome"] for row in report}


NODE = "node-of-red"


@pytest.mark.threat("T-110")
@pytest.mark.parametrize("body", [Eviction(), Eviction(rotate=False)])
async def test_every_eviction_marks_the_secrets_of_the_node(lab: DispatchLab, body: Eviction):
    await join_node_with_secrets(lab, "db")
    response = await lab.evictions.evict(lab.context(), NODE, body)
    assert response.body["state"] == "evicted"
    assert get_secret(lab, "db").primary.exposed_by == NODE


async def test_removing_a_node_marks_no_secret(lab: DispatchLab):
    await join_node_with_secrets(lab, "db")
    await lab.nodes.remove(lab.context(), NODE)
    assert get_secret(lab, "db").primary.exposed_at is None


async def test_preview_and_eviction_name_the_services_that_no_other_node_can_take(lab: DispatchLab):
    await lab.join("n1")
    await lab.nodes.update(lab.context(), "n1", NodeChange(add_labels={"disk": "ssd"}))
    only_n1 = ("node.labels.disk==ssd",)
    services = {
        "moves": {},
        "everywhere": {"is_global": True},
        "constrained": {"constraints": only_n1},
        "global-and-constrained": {"is_global": True, "constraints": only_n1},
        "two-replicas": {"replicas": 2},
    }
    for uid, (name, fields) in enumerate(services.items(), 21_000):
        await lab.create_service(name, uid=uid, **fields)
    await lab.run_rounds(lab.duty())
    await lab.join("n2")
    await lab.set_node_state(await lab.join("down"), NodeState.DOWN)
    stranded = ["constrained", "global-and-constrained", "two-replicas"]
    assert (await lab.exposure.of_node(AUDITOR, "n1"))["stranded"] == stranded
    assert (await lab.evictions.evict(lab.context(), "n1", Eviction())).body["stranded"] == stranded


async def test_repeated_eviction_still_names_a_service_without_a_node(lab: DispatchLab):
    await join_node_with_secrets(lab, "db")
    (service,) = (stored.record.name for stored in lab.view.services.values())
    for _ in range(2):
        response = await lab.evictions.evict(lab.context(), NODE, Eviction())
        assert response.body["stranded"] == [service]


@pytest.mark.threat("T-34")
async def test_eviction_flags_only_the_secrets_that_the_node_had_as_compromised(lab: DispatchLab):
    await join_node_with_secrets(lab, "db", "key")
    await lab.create_secret("other")
    response = await lab.evictions.evict(lab.context(), NODE, Eviction())
    assert get_outcomes(response) == {"db": "must be rotated", "key": "must be rotated"}
    assert response.body["must_rotate"] == 2
    assert response.body["rotating"] == 0
    for name in ("db", "key"):
        assert lab.secrets.inspect(AUDITOR, name)["must_rotate"] == (
            f"must be rotated: node {NODE} was evicted"
        )
        assert get_secret(lab, name).primary.exposed_by == NODE
    assert lab.secrets.inspect(AUDITOR, "other")["must_rotate"] == ""


async def test_warning_about_a_compromised_version_ends_when_that_version_is_retired(
    lab: DispatchLab,
):
    await join_node_with_secrets(lab, "db")
    await lab.evictions.evict(lab.context(), NODE, Eviction())
    await lab.rotate("db", b"second")
    for _ in range(3):
        await lab.run_rounds(lab.duty())
    assert get_secret(lab, "db").primary.exposed_at is None
    live = {VersionState.PRIMARY, VersionState.ACTIVE}
    still = [v.number for v in get_secret(lab, "db").versions if v.state in live and v.exposed_at]
    shown = str(lab.secrets.inspect(AUDITOR, "db")["must_rotate"])
    assert still == []
    assert shown == ""


async def test_compromised_version_that_a_service_pins_is_still_flagged_after_a_rotation(
    lab: DispatchLab,
):
    node_id = await lab.join(NODE)
    await lab.create_secret("db", b"first")
    pinned = (ReferenceDraft(source="db", version=1),)
    await lab.services.create(lab.context(), build_service_draft("red", references=pinned))
    await lab.run_rounds(lab.duty())
    await deliver(lab, node_id)
    await lab.evictions.evict(lab.context(), NODE, Eviction())
    await lab.rotate("db", b"second")
    response = await lab.evictions.evict(lab.context(), NODE, Eviction())
    assert get_outcomes(response) == {"db": "must be rotated"}
    assert lab.secrets.inspect(AUDITOR, "db")["must_rotate"] == (
        f"has version 1, which must be retired: node {NODE} was evicted"
    )


async def test_eviction_rotates_secrets_that_have_a_rotation_schedule_and_lists_the_others(
    lab: DispatchLab,
):
    await join_node_with_secrets(lab, "db", "key")
    await add_schedule(lab, "db")
    assert (await lab.exposure.of_node(AUDITOR, NODE))["eviction"] == [
        {"secret": "db", "versions": [1], "rotates": True},
        {"secret": "key", "versions": [1], "rotates": False},
    ]
    rotations = FakeRotations(lab)
    evictions = Evictions(lab.requests, lab.nodes, rotations)
    response = await evictions.evict(lab.context(), NODE, Eviction())
    assert [name for name, _ in rotations.requests] == ["db"]
    assert get_outcomes(response)["key"] == "must be rotated"
    row = response.body["secrets"][0]
    assert (row["outcome"], row["versions"]) == ("rotating", [1]), "although it has ended already"
    assert (response.body["rotating"], response.body["settled"]) == (1, 0)
    assert get_secret(lab, "db").primary.number == 2
    again = await evictions.evict(lab.context(), NODE, Eviction())
    assert len(rotations.requests) == 1, "its primary was never on the node"
    assert get_outcomes(again)["db"] == "nothing to do"
    assert again.body["operation"] == response.body["operation"]


async def test_repeating_an_eviction_retries_a_rotation_that_could_not_start(
    lab: DispatchLab,
) -> None:
    node_id = await join_node_with_secrets(lab, "db")
    await add_schedule(lab, "db")
    rotations = FakeRotations(lab)
    evictions = Evictions(lab.requests, lab.nodes, rotations)
    rotations.refuse = True
    response = await evictions.evict(lab.context(), NODE, Eviction())
    assert get_outcomes(response) == {"db": "must be rotated"}
    assert "the hook cannot be reached" in str(response.body["secrets"])
    rotations.refuse = False
    await evictions.evict(lab.context(), NODE, Eviction())
    assert len(rotations.requests) == 2
    assert get_secret(lab, "db").primary.number == 2
    assert response.body["operation"] == operation_id(node_id)


async def test_repeating_an_eviction_starts_no_second_rotation(lab: DispatchLab) -> None:
    rotating = RotationLab(lab)
    await rotating.initialise()
    await deliver(lab, rotating.node_id)
    evictions = Evictions(lab.requests, lab.nodes, rotating.scheduled)
    context = lab.context()
    first = await evictions.evict(context, "n1", Eviction())
    assert get_outcomes(first) == {"db": "rotating"}
    begun = [stored.record.id for stored in lab.view.rotations.values()]
    assert len(begun) == 1
    await evictions.evict(context, "n1", Eviction())
    await lab.write(OperatorRecord(id="eve", role=OperatorRole.ADMIN, created_at=0.0))
    other = lab.context(build_operator("eve", Role.ADMIN))
    assert get_outcomes(await evictions.evict(other, "n1", Eviction())) == {"db": "rotating"}
    assert [stored.record.id for stored in lab.view.rotations.values()] == begun
    await rotating.carry_out(step_s=1.0)
    assert rotating.secret.primary.number == 2
    assert get_outcomes(await evictions.evict(lab.context(), "n1", Eviction()))["db"] != "rotating"
    assert len(lab.view.rotations) == 1


async def test_rotation_that_fails_before_the_report_is_still_one_to_follow(lab: DispatchLab):
    """`node evict` exits with 1 if a row goes from "rotating" to "must be rotated"."""

    class FailingAtOnce:
        async def start(self, context, name):
            return Result(202, {})

    await join_node_with_secrets(lab, "db")
    await add_schedule(lab, "db")
    evictions = Evictions(lab.requests, lab.nodes, FailingAtOnce())
    response = await evictions.evict(lab.context(), NODE, Eviction())
    assert get_outcomes(response) == {"db": "rotating"}
    (row,) = (await lab.exposure.of_node(AUDITOR, NODE))["secrets"]
    assert (row["outcome"], row["is_primary"]) == ("must be rotated", True)


async def test_repeating_an_interrupted_eviction_finishes_it(lab: DispatchLab) -> None:
    await join_node_with_secrets(lab, "db")
    await lab.nodes.remove(lab.context(), NODE)
    for _ in range(2):
        response = await lab.evictions.evict(lab.context(), NODE, Eviction())
        assert get_outcomes(response) == {"db": "must be rotated"}
    links = [e for e in await list_audited_actions(lab) if e == Action.SECRET_EXPOSE.value]
    assert len(links) == 1, "the second time there was nothing left to write"


async def test_resent_eviction_request_gets_the_original_response(lab: DispatchLab) -> None:
    await join_node_with_secrets(lab, "db")
    context = lab.context()
    first = await lab.evictions.evict(context, NODE, Eviction())
    again = await lab.evictions.evict(context, NODE, Eviction())
    assert first.body == again.body


async def test_evicting_a_node_with_many_secrets_flags_them_all_as_compromised(
    lab: DispatchLab,
):
    """There are more secrets than one store transaction can flag."""
    names = [f"secret-{number:02}" for number in range(35)]
    await join_node_with_secrets(lab, *names)
    response = await lab.evictions.evict(lab.context(), NODE, Eviction())
    assert response.body["must_rotate"] == len(names)
    assert all(get_secret(lab, name).primary.exposed_by == NODE for name in names)


async def test_eviction_flags_secrets_as_compromised_even_if_another_manager_delivered_them(
    lab: DispatchLab, stores: StoreFixture
) -> None:
    node_id = await lab.deploy_service("db")
    second = DispatchLab(stores, await stores.open("m2", "b2"))
    await deliver(second, node_id)
    response = await lab.evictions.evict(lab.context(), NODE, Eviction())
    assert get_outcomes(response) == {"db": "must be rotated"}


async def test_only_admins_evict(lab: DispatchLab) -> None:
    await join_node_with_secrets(lab, "db")
    for principal in (AUDITOR, DEPLOYER):
        with pytest.raises(PermissionDenied):
            await lab.evictions.evict(lab.context(principal), NODE, Eviction())
    assert get_secret(lab, "db").primary.exposed_at is None
    with pytest.raises(NodeNotFound):
        await lab.evictions.evict(lab.context(), "no-such", Eviction())


async def list_audited_actions(lab: DispatchLab) -> list[str]:
    actions = []
    for stream in lab.view.audit_streams:
        async for link in read_chain(lab.store.engine, lab.store.keyring, stream):
            actions += [entry.action for entry in link.entries]
    return actions
