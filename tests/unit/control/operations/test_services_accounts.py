"""Services that run as an account of the nodes, and the range of ids that the others have."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from strongroom.cluster.api.bodies import convert_body
from strongroom.cluster.control.rules.rollouts import rollbacks
from strongroom.cluster.protocol.api.service_specs import ServiceDraft
from strongroom.cluster.protocol.api.services import ServiceIdsChange
from strongroom.cluster.protocol.errors import Conflict, InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.service_ids import IdRange
from strongroom.cluster.seal.keyring import FIRST_FORMAT, FORMAT_2, NEWEST_FORMAT
from strongroom.cluster.store.records.codec import INTRODUCED
from strongroom.cluster.store.records.services import ServiceRecord, ServiceSpec
from strongroom.cluster.store.steps import Replace
from tests.harness.components.stores import StoreLab, sqlite_lab
from tests.unit.control.lab import ADMIN, DEPLOYER, ControlLab

RED = {"team": "red"}
as_first_release = pytest.mark.parametrize("stores", [FIRST_FORMAT], indirect=True)


@pytest.fixture
async def stores(
    tmp_path: Path, seed: int, request: pytest.FixtureRequest
) -> AsyncIterator[StoreLab]:
    async with sqlite_lab(tmp_path, seed, getattr(request, "param", NEWEST_FORMAT)) as lab:
        yield lab


def web(**fields: object) -> ServiceDraft:
    return convert_body({"name": "web", "labels": RED, **fields}, ServiceDraft)


def spec(lab: ControlLab) -> ServiceSpec:
    stored = lab.view.service_by_name("web")
    assert stored is not None
    return stored.record.spec


@pytest.mark.threat("T-63")
async def test_an_admin_names_an_account_and_a_deployer_keeps_it(lab: ControlLab) -> None:
    with pytest.raises(PermissionDenied, match=r"service\.account"):
        await lab.services.create(lab.context(DEPLOYER), web(account="postgres"))
    await lab.services.create(lab.context(DEPLOYER), web())
    with pytest.raises(PermissionDenied, match=r"service\.account"):
        await lab.services.update(lab.context(DEPLOYER), "web", web(account="postgres"))
    await lab.services.update(lab.context(ADMIN), "web", web(account="postgres"))
    for fields in ({"replicas": 2}, {"replicas": 3, "account": "postgres"}):
        await lab.services.update(lab.context(DEPLOYER), "web", web(**fields))
        assert spec(lab).account == "postgres"
    shown = lab.services.inspect(DEPLOYER, "web")["spec"]
    assert isinstance(shown, dict)
    assert shown["account"] == "postgres"


@pytest.mark.threat("T-63")
async def test_no_deployer_takes_an_account_to_other_nodes(lab: ControlLab) -> None:
    own, others = "node.labels.team==red", "node.labels.team==blue"
    draft = web(account="postgres", constraints=[own])
    await lab.services.create(lab.context(ADMIN), draft)
    for constraints in ([], [others]):
        with pytest.raises(PermissionDenied, match=r"service\.account"):
            await lab.services.update(lab.context(DEPLOYER), "web", web(constraints=constraints))
    narrower = web(constraints=["node.name!=n1", own])
    await lab.services.update(lab.context(DEPLOYER), "web", narrower)
    assert spec(lab).account == "postgres"
    await lab.services.update(lab.context(ADMIN), "web", web(constraints=[others]))
    await lab.services.rollback(lab.context(DEPLOYER), "web")
    assert spec(lab).account == "postgres"
    assert spec(lab).constraints == (others,)


@pytest.mark.threat("T-63")
async def test_no_way_back_leads_to_an_account_that_was_taken_away(lab: ControlLab) -> None:
    await lab.services.create(lab.context(ADMIN), web(account="postgres"))
    await lab.services.update(lab.context(ADMIN), "web", web(account="", update={"canary": 1}))
    (rollout,) = (one for one in lab.view.rollouts.values() if one.record.held_specs)
    assert rollout.record.held_specs[0].spec.account == "postgres"
    service = rollbacks.begin(lab.view, rollout, "it failed", 0.0)[-1]
    assert isinstance(service, Replace)
    assert isinstance(service.record, ServiceRecord)
    assert service.record.spec.account == ""
    await lab.services.rollback(lab.context(DEPLOYER), "web")
    assert spec(lab).account == ""
    await lab.services.remove(lab.context(DEPLOYER), "web")
    await lab.services.create(lab.context(DEPLOYER), web())
    assert spec(lab).account == ""


@pytest.mark.parametrize("account", ["root", "0", "a b", "../x", "-x", "x" * 33])
async def test_what_is_no_account_for_a_service_is_refused(lab: ControlLab, account: str) -> None:
    with pytest.raises(InvalidRequest):
        await lab.services.create(lab.context(), web(account=account))


async def test_the_range_can_be_changed_and_services_keep_their_ids(lab: ControlLab) -> None:
    await lab.services.create(lab.context(), web())
    uid = spec(lab).uid
    assert spec(lab).own_ids
    with pytest.raises(PermissionDenied):
        await lab.services.ids.change(
            lab.context(DEPLOYER), ServiceIdsChange(first=70_000, last=70_001)
        )
    await lab.services.ids.change(lab.context(), ServiceIdsChange(first=70_000, last=70_001))
    assert lab.services.ids.show(DEPLOYER) == {"first": 70_000, "last": 70_001}
    await lab.services.update(lab.context(), "web", web(replicas=2))
    assert spec(lab).uid == uid
    others = [ServiceDraft(name=f"s{number}") for number in range(3)]
    for draft in others[:2]:
        await lab.services.create(lab.context(), draft)
    with pytest.raises(Conflict, match=r"all ids from 70000-70001.*strongroom service ids"):
        await lab.services.create(lab.context(), others[2])


@as_first_release
async def test_before_the_upgrade_is_finished_the_usual_range_holds(lab: ControlLab) -> None:
    await lab.services.create(lab.context(), web())
    assert spec(lab).uid in IdRange()
    assert not spec(lab).own_ids
    with pytest.raises(Conflict, match="strongroom upgrade finish"):
        await lab.services.update(lab.context(), "web", web(account="postgres"))
    with pytest.raises(Conflict, match="strongroom upgrade finish"):
        await lab.services.ids.change(lab.context(), ServiceIdsChange(first=70_000, last=80_000))


@as_first_release
async def test_a_new_field_of_the_spec_waits_for_the_upgrade_without_a_check_of_its_own(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(INTRODUCED, FORMAT_2, {*INTRODUCED[FORMAT_2], "service.spec.logs"})
    with pytest.raises(Conflict, match="the field `logs` needs the upgrade"):
        await lab.services.create(lab.context(), web(logs=True))
    await lab.services.create(lab.context(), web())
    with pytest.raises(Conflict, match="the field `logs` needs the upgrade"):
        await lab.services.update(lab.context(), "web", web(logs=True))
    assert not spec(lab).logs
