"""Tests services that run as an existing Unix account, and the uid range for all other services."""

import pytest

from strongroom.cluster.api.bodies import convert_body
from strongroom.cluster.control.rules.rollouts import rollbacks
from strongroom.cluster.protocol.api.service_specs import ServiceDraft
from strongroom.cluster.protocol.api.services import ServiceIdsChange
from strongroom.cluster.protocol.errors import Conflict, InvalidRequest, PermissionDenied
from strongroom.cluster.store.records.services import ServiceRecord, ServiceSpec
from strongroom.cluster.store.steps import Replace
from tests.unit.control.lab import ADMIN, DEPLOYER, ControlLab

RED = {"team": "red"}


def build_web_draft(**fields: object) -> ServiceDraft:
    return convert_body({"name": "web", "labels": RED, **fields}, ServiceDraft)


def get_spec(lab: ControlLab) -> ServiceSpec:
    stored = lab.view.service_by_name("web")
    assert stored is not None
    return stored.record.spec


@pytest.mark.threat("T-63")
async def test_only_an_admin_may_choose_the_unix_account_of_a_service(
    lab: ControlLab,
):
    with pytest.raises(PermissionDenied, match=r"service\.account"):
        await lab.services.create(lab.context(DEPLOYER), build_web_draft(account="postgres"))
    await lab.services.create(lab.context(DEPLOYER), build_web_draft())
    with pytest.raises(PermissionDenied, match=r"service\.account"):
        await lab.services.update(lab.context(DEPLOYER), "web", build_web_draft(account="postgres"))
    await lab.services.update(lab.context(ADMIN), "web", build_web_draft(account="postgres"))
    for fields in ({"replicas": 2}, {"replicas": 3, "account": "postgres"}):
        await lab.services.update(lab.context(DEPLOYER), "web", build_web_draft(**fields))
        assert get_spec(lab).account == "postgres"
    shown = lab.services.inspect(DEPLOYER, "web")["spec"]
    assert isinstance(shown, dict)
    assert shown["account"] == "postgres"


@pytest.mark.threat("T-63")
async def test_deployer_cannot_loosen_placement_constraints_of_a_service_with_a_unix_account(
    lab: ControlLab,
):
    own, others = "node.labels.team==red", "node.labels.team==blue"
    draft = build_web_draft(account="postgres", constraints=[own])
    await lab.services.create(lab.context(ADMIN), draft)
    for constraints in ([], [others]):
        with pytest.raises(PermissionDenied, match=r"service\.account"):
            await lab.services.update(
                lab.context(DEPLOYER), "web", build_web_draft(constraints=constraints)
            )
    narrower = build_web_draft(constraints=["node.name!=n1", own])
    await lab.services.update(lab.context(DEPLOYER), "web", narrower)
    assert get_spec(lab).account == "postgres"
    await lab.services.update(lab.context(ADMIN), "web", build_web_draft(constraints=[others]))
    await lab.services.rollback(lab.context(DEPLOYER), "web")
    assert get_spec(lab).account == "postgres"
    assert get_spec(lab).constraints == (others,)


@pytest.mark.threat("T-63")
async def test_rolling_back_or_recreating_a_service_does_not_restore_its_removed_unix_account(
    lab: ControlLab,
):
    await lab.services.create(lab.context(ADMIN), build_web_draft(account="postgres"))
    await lab.services.update(
        lab.context(ADMIN), "web", build_web_draft(account="", update={"canary": 1})
    )
    (rollout,) = (stored for stored in lab.view.rollouts.values() if stored.record.held_specs)
    assert rollout.record.held_specs[0].spec.account == "postgres"
    service = rollbacks.begin(lab.view, rollout, (), 0.0)[-1]
    assert isinstance(service, Replace)
    assert isinstance(service.record, ServiceRecord)
    assert service.record.spec.account == ""
    await lab.services.rollback(lab.context(DEPLOYER), "web")
    assert get_spec(lab).account == ""
    await lab.services.remove(lab.context(DEPLOYER), "web")
    await lab.services.create(lab.context(DEPLOYER), build_web_draft())
    assert get_spec(lab).account == ""


@pytest.mark.parametrize("account", ["root", "0", "a b", "../x", "-x", "x" * 33])
async def test_root_or_malformed_account_name_is_refused(lab: ControlLab, account: str) -> None:
    with pytest.raises(InvalidRequest):
        await lab.services.create(lab.context(), build_web_draft(account=account))


async def test_changing_the_uid_range_keeps_the_uids_of_existing_services(lab: ControlLab) -> None:
    await lab.services.create(lab.context(), build_web_draft())
    uid = get_spec(lab).uid
    assert get_spec(lab).own_ids
    with pytest.raises(PermissionDenied):
        await lab.services.ids.change(
            lab.context(DEPLOYER), ServiceIdsChange(first=70_000, last=70_001)
        )
    await lab.services.ids.change(lab.context(), ServiceIdsChange(first=70_000, last=70_001))
    assert lab.services.ids.show(DEPLOYER) == {"first": 70_000, "last": 70_001}
    await lab.services.update(lab.context(), "web", build_web_draft(replicas=2))
    assert get_spec(lab).uid == uid
    others = [ServiceDraft(name=f"s{number}") for number in range(3)]
    for draft in others[:2]:
        await lab.services.create(lab.context(), draft)
    with pytest.raises(Conflict, match=r"all ids from 70000-70001.*strongroom service ids"):
        await lab.services.create(lab.context(), others[2])
