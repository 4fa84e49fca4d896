"""Shows that each forbidden request is granted if the check that refuses it is disabled."""

from typing import Any

import pytest

from strongroom.cluster.control import callers, requests
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.dispatcher import assignments, health_notes, issue
from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.features.audit_reports.operations import AuditFilter, AuditQuery
from strongroom.cluster.pki import csr
from strongroom.cluster.protocol.errors import (
    ClusterError,
    NoQuorum,
    PermissionDenied,
    TokenRefused,
    Unauthenticated,
)
from strongroom.cluster.protocol.identity import Caller, Kind, SpiffeId
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.indexes import RolloutHolds
from strongroom.cluster.store.records.secrets import VersionState
from strongroom.cluster.store.view import View
from tests.processes.attacks.controls.allowing import allow
from tests.unit.control.lab import DEPLOYER, TRUST_DOMAIN
from tests.unit.control.rollout_lab import Fleet
from tests.unit.dispatcher.deliveries import issue_secret as ask
from tests.unit.dispatcher.deliveries import rotate_with_overlap
from tests.unit.dispatcher.health_reports import build_health_report, get_health, mount_service
from tests.unit.dispatcher.lab import DispatchLab, WatchedEngine

NODE = Principal(
    SpiffeId(TRUST_DOMAIN, Kind.NODE, "n1"), f"spiffe://{TRUST_DOMAIN}/node/n1", Role.NODE
)


@pytest.mark.control("T-06", without="cluster/control/policy.py::authorize")
async def test_node_cannot_remove_a_secret(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(PermissionDenied):
        await lab.secrets.remove(lab.context(NODE), "db")
    await lab.create_secret("db")
    with pytest.raises(PermissionDenied):
        await lab.secrets.remove(lab.context(NODE), "db")
    monkeypatch.setattr(requests, "authorize", allow)
    await lab.secrets.remove(lab.context(NODE), "db")
    assert lab.view.secret_by_name("db") is None


@pytest.mark.control("T-47", without="cluster/control/policy.py::authorize")
async def test_label_that_limits_a_deployers_access_is_case_sensitive(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await lab.create_secret("db", team="Red")
    with pytest.raises(ClusterError):
        await lab.secrets.remove(lab.context(DEPLOYER), "db")
    monkeypatch.setattr(requests, "authorize", allow)
    await lab.secrets.remove(lab.context(DEPLOYER), "db")
    assert lab.view.secret_by_name("db") is None


@pytest.mark.control("T-42", without="cluster/features/audit_reports/operations.py::AuditQuery")
async def test_deployer_cannot_read_audit_log(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await lab.create_secret("db")
    query = AuditQuery(lab.requests)
    with pytest.raises(PermissionDenied):
        await query.read(DEPLOYER, AuditFilter())
    monkeypatch.setattr(requests, "authorize", allow)
    monkeypatch.setattr("strongroom.cluster.features.audit_reports.operations.authorize", allow)
    response = await query.read(DEPLOYER, AuditFilter())
    assert "secret/db" in str(response["entries"])


@pytest.mark.control("T-53", without="cluster/control/operations/configs.py::Configs")
async def test_deployer_cannot_read_config_of_another_team(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await lab.configs.create(lab.context(), "theirs", {"team": "blue"}, SecretBytes(b"content"))
    with pytest.raises(ClusterError):
        await lab.configs.read(DEPLOYER, "theirs")
    monkeypatch.setattr(requests, "authorize", allow)
    assert (await lab.configs.read(DEPLOYER, "theirs"))["name"] == "theirs"


def build_caller(kind: Kind, subject: str, serial: int = 1) -> Caller:
    return Caller(SpiffeId(TRUST_DOMAIN, kind, subject), serial, "f", 9e9)


@pytest.mark.control("T-27", without="cluster/control/callers.py::principal_of")
async def test_operator_certificate_is_refused_if_its_serial_number_is_not_in_the_store(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    dan = build_caller(Kind.OPERATOR, "dan", serial=0xBAD)
    with pytest.raises(Unauthenticated):
        callers.principal_of(dan, lab.view)
    monkeypatch.setattr(callers, "_check_serial", lambda *_: None)
    assert callers.principal_of(dan, lab.view).role is Role.DEPLOYER


@pytest.mark.control("T-11", without="cluster/control/rules/identity/join_tokens.py::spend")
async def test_single_use_join_token_cannot_be_used_by_a_second_node(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = await lab.create_token()

    async def join(name: str) -> object:
        request = csr.make_csr(csr.new_key())
        return (await lab.enrolment.join_node(token, request, name, "127.0.0.1"))["node_id"]

    assert await join("n1")
    with pytest.raises(TokenRefused):
        await join("n2")
    monkeypatch.setattr(
        "strongroom.cluster.control.rules.identity.join_tokens.spend", lambda record, *_: record
    )
    assert await join("n2")


# --- what a node is given ------------------------------------------------------------------------


@pytest.mark.control("T-05", without="cluster/dispatcher/assignments.py::assignments_of")
async def test_node_cannot_fetch_secret_assigned_to_another_node(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    thief = await lab.deploy_service("db")
    victim = await lab.deploy_service("theirs", service="blue")
    with pytest.raises(PermissionDenied):
        await ask(lab, thief, "blue", "theirs")

    def everybodys(view: View, node_id: NodeId, *_: object) -> dict[str, Any]:
        return {**assignments_of(view, victim), **assignments_of(view, node_id)}

    monkeypatch.setattr(issue, "assignments_of", everybodys)
    monkeypatch.setattr(lab.receipts.__class__, "ensure", _do_nothing)
    monkeypatch.setattr(lab.receipts.__class__, "missing", lambda *_: ())
    assert await ask(lab, thief, "blue", "theirs") == (1, b"theirs")


async def _do_nothing(*_: object, **__: object) -> None:
    return None


@pytest.mark.control("T-09", without="cluster/store/barrier.py::Barrier")
async def test_manager_without_quorum_sends_no_secret_to_evicted_node(
    lab: DispatchLab, engine: WatchedEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A manager that is cut off from the others may not know that a node was evicted. If it relied
    on its outdated copy of the store, it would keep sending secrets to that node.
    """
    node_id = await lab.deploy_service("db")
    await ask(lab, node_id, "red", "db")

    async def no_majority() -> None:
        raise NoQuorum

    elsewhere = DispatchLab(lab.stores, await lab.stores.open("m2"))
    engine.flowing.clear()
    await elsewhere.evict(node_id)
    engine.before_barrier = no_majority
    with pytest.raises(NoQuorum):
        await ask(lab, node_id, "red", "db")
    monkeypatch.setattr(lab.store.__class__, "barrier", _do_nothing)
    assert await ask(lab, node_id, "red", "db") == (1, b"db")
    # It was evicted all the while: the same manager refuses it once it hears of that.
    engine.flowing.set()
    await lab.view.wait_for(elsewhere.view.revision, 30.0)
    with pytest.raises(PermissionDenied):
        await ask(lab, node_id, "red", "db")


@pytest.mark.control("T-39", without="cluster/dispatcher/assignments.py::resolve")
async def test_old_secret_version_is_not_delivered_after_the_rotation_overlap_ends(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await rotate_with_overlap(lab)
    lab.clock.advance(60)
    await lab.run_rounds(lab.duty())
    stored = lab.view.secret_by_name("db")
    assert stored is not None
    old = stored.record.versions[0]
    assert old.state is VersionState.RETIRED
    assert assignments.resolve(stored.record, old.number) is None
    monkeypatch.setattr(assignments, "_ISSUED", frozenset(VersionState))
    assert assignments.resolve(stored.record, old.number) == old.number


@pytest.mark.control("T-36", without="cluster/dispatcher/assignments.py::is_about")
async def test_manager_ignores_health_report_for_a_secret_version_the_node_does_not_have(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, service_id, heard = await mount_service(lab, "db")
    lie = build_health_report(service_id, lab.key_of("db", 2))
    heard.take(lie)
    await heard.write()
    assert get_health(lab)[0] is None
    monkeypatch.setattr(health_notes, "is_about", lambda *_: True)
    heard.take(lie)
    await heard.write()
    assert get_health(lab)[0] is True


@pytest.mark.control("T-34", without="cluster/dispatcher/receipts.py::Receipts")
async def test_secret_is_not_sent_to_node_unless_the_delivery_is_recorded(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the list of secrets that a compromised node knew would be incomplete."""
    node_id = await lab.deploy_service("db")
    await ask(lab, node_id, "red", "db")
    assert len(lab.view.receipts) == 1
    other = await lab.deploy_service("more", service="blue")
    monkeypatch.setattr(lab.receipts.__class__, "ensure", _do_nothing)
    with pytest.raises(ClusterError):
        await ask(lab, other, "blue", "more")
    monkeypatch.setattr(lab.receipts.__class__, "missing", lambda *_: ())
    assert await ask(lab, other, "blue", "more") == (1, b"more")
    assert len(lab.view.receipts) == 1, "nothing tells of it"


@pytest.mark.control("T-41", without="cluster/store/indexes.py::RolloutHolds")
async def test_node_gets_old_secret_version_until_staged_rollout_reaches_that_node(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet = Fleet(lab)
    await fleet.set_up()
    await fleet.rotate()
    other = next(node for node in fleet.nodes if node != fleet.find_canary())
    assert await ask(lab, other, "app", "db") == (1, b"value")
    monkeypatch.setattr(RolloutHolds, "version", lambda *_: None)
    assert await ask(lab, other, "app", "db") == (2, b"next")
