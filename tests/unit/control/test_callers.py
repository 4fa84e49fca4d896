"""From a certificate to a principal."""

import msgspec
import pytest

from strongroom.cluster.control.callers import granted, operator_rights, principal_of, serial_text
from strongroom.cluster.control.policy import Role
from strongroom.cluster.protocol.errors import (
    ClusterError,
    Evicted,
    PermissionDenied,
    Unauthenticated,
)
from strongroom.cluster.protocol.identity import Caller, Kind, SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.records.members import (
    NOT_ADMITTED,
    Level,
    NodeRecord,
    OperatorRecord,
    OperatorRole,
    TeamRecord,
)
from tests.harness.components.stores import cluster_record, view_of
from tests.unit.control.lab import ADMIN, DEPLOYER, TRUST_DOMAIN, ControlLab

SERIAL = (1 << 144) + 0xABC
KNOWN = (serial_text(SERIAL), "older")


def _caller(kind: Kind, subject: str = "x1", serial: int = SERIAL) -> Caller:
    return Caller(SpiffeId(TRUST_DOMAIN, kind, subject), serial, "f", 0.0)


def _operator(role: OperatorRole, removed_at: float | None = None) -> OperatorRecord:
    return OperatorRecord(id="x1", role=role, created_at=0.0, serials=KNOWN, removed_at=removed_at)


def _manager(state: ManagerState) -> ManagerRecord:
    return ManagerRecord(
        id="x1",
        name="x1",
        state=state,
        api_address="h:1",
        join_address="h:2",
        joined_at=0.0,
        serials=KNOWN,
    )


NODE = NodeRecord(id="x1", name="x1", created_at=0.0, serials=KNOWN)


@pytest.mark.parametrize(
    ("kind", "record", "role"),
    [
        (Kind.NODE, NODE, Role.NODE),
        (Kind.OPERATOR, _operator(OperatorRole.ADMIN), Role.ADMIN),
        (Kind.OPERATOR, _operator(OperatorRole.DEPLOYER), Role.DEPLOYER),
        (Kind.OPERATOR, _operator(OperatorRole.AUDITOR), Role.AUDITOR),
        (Kind.MANAGER, _manager(ManagerState.ACTIVE), Role.MANAGER),
        (Kind.MANAGER, _manager(ManagerState.PENDING), Role.JOINING_MANAGER),
    ],
)
async def test_rights_come_from_the_record(
    lab: ControlLab, kind: Kind, record: NodeRecord, role: Role
) -> None:
    with pytest.raises(Unauthenticated):
        principal_of(_caller(kind), lab.view)
    await lab.write(record)
    assert principal_of(_caller(kind), lab.view).role is role
    with pytest.raises(Unauthenticated):
        principal_of(_caller(kind, serial=SERIAL + 1), lab.view)
    with pytest.raises(Unauthenticated):
        principal_of(_caller(kind, "other"), lab.view)


@pytest.mark.parametrize(
    ("kind", "record", "refusal"),
    [
        (Kind.NODE, msgspec.structs.replace(NODE, revoked_at=1.0), Evicted),
        (Kind.OPERATOR, _operator(OperatorRole.ADMIN, removed_at=1.0), Unauthenticated),
        (Kind.MANAGER, _manager(ManagerState.REMOVED), Unauthenticated),
    ],
)
async def test_whoever_was_removed_is_refused_whatever_his_certificate(
    lab: ControlLab, kind: Kind, record: NodeRecord, refusal: type[ClusterError]
) -> None:
    await lab.write(record)
    with pytest.raises(refusal):
        principal_of(_caller(kind), lab.view)


async def test_service_certificate_stands_for_nobody(lab: ControlLab) -> None:
    with pytest.raises(Unauthenticated):
        principal_of(_caller(Kind.SERVICE), lab.view)


async def test_caller_without_certificate_is_known_by_his_address(lab: ControlLab) -> None:
    principal = principal_of(None, lab.view, "192.0.2.7")
    assert principal.role == Role.ANONYMOUS
    assert principal.name == "anonymous@192.0.2.7"


async def test_a_manager_that_lags_cannot_write_for_a_removed_operator(
    lab: ControlLab, second: ControlLab
) -> None:
    """The write compares the operator's record: what this view has not seen yet still counts."""
    context = lab.context(DEPLOYER)
    await second.operators.remove(second.context(), "dan")
    with pytest.raises((Unauthenticated, PermissionDenied)):
        await lab.secrets.create(context, "late", {"team": "red"}, SecretBytes(b"x"))


async def test_rights_taken_away_meanwhile_do_not_count(lab: ControlLab) -> None:
    context = lab.context(ADMIN)
    await lab.write(OperatorRecord(id="ada", role=OperatorRole.AUDITOR, created_at=0.0))
    with pytest.raises(Unauthenticated):
        await lab.secrets.create(context, "late", {}, SecretBytes(b"x"))


def test_certificate_of_another_cluster_or_without_a_cluster_stands_for_nobody() -> None:
    other = msgspec.structs.replace(cluster_record(), trust_domain="other.example")
    assert principal_of(_caller(Kind.NODE), view_of(cluster_record(), NODE)).role is Role.NODE
    for view in (view_of(other, NODE), view_of(NODE)):
        with pytest.raises(Unauthenticated):
            principal_of(_caller(Kind.NODE), view)


def test_only_the_holder_of_their_certificate_learns_that_an_operator_waits() -> None:
    view = view_of(cluster_record(), _operator(OperatorRole.ADMIN, removed_at=NOT_ADMITTED))
    with pytest.raises(Unauthenticated, match="backup rights ls"):
        principal_of(_caller(Kind.OPERATOR), view)
    with pytest.raises(Unauthenticated) as refused:
        principal_of(_caller(Kind.OPERATOR, serial=SERIAL + 1), view)
    assert refused.value.message == Unauthenticated.default_message


def _team(name: str, grants: dict[str, Level], **levels: dict[str, Level]) -> TeamRecord:
    levels = {"members": {"x1": Level.CONTROL}, "groups": {}, **levels}
    return TeamRecord(id=name, grants=grants, created_at=0.0, **levels)


@pytest.mark.parametrize("role", OperatorRole)
def test_teams_give_rights_only_to_deployers_and_members(role: OperatorRole) -> None:
    view = view_of(cluster_record(), _operator(role), _team("reds", {"team=red": Level.USE}))
    principal = principal_of(_caller(Kind.OPERATOR), view)
    has_teams = role in {OperatorRole.DEPLOYER, OperatorRole.MEMBER}
    assert principal.grants == ({("team", "red"): Level.USE} if has_teams else {})
    assert principal.name == str(principal.identity) == f"spiffe://{TRUST_DOMAIN}/operator/x1"


def test_rights_of_an_operator_who_is_not_calling_name_nobody() -> None:
    principal = operator_rights(view_of(), _operator(OperatorRole.ADMIN))
    assert principal.role == Role.ADMIN
    assert principal.identity is None
    assert principal.name == ""


def test_grant_is_capped_by_the_best_membership_and_the_best_team_counts() -> None:
    operator = msgspec.structs.replace(_operator(OperatorRole.MEMBER), groups=("staff",))
    teams = [
        _team(
            "a", {"k=capped": Level.CONTROL, "k=low": Level.VIEW},
            members={"x1": Level.VIEW}, groups={"staff": Level.USE, "others": Level.CONTROL},
        ),
        _team("b", {"k=capped": Level.VIEW}),
        _team("c", {"k=none": Level.CONTROL}, members={"other": Level.CONTROL}),
    ]  # fmt: skip
    assert granted(teams, operator) == {("k", "capped"): Level.USE, ("k", "low"): Level.VIEW}


def test_only_the_first_32_teams_count() -> None:
    teams = [_team(f"t{number:02}", {f"k={number}": Level.VIEW}) for number in range(33)]
    principal = operator_rights(view_of(*teams), _operator(OperatorRole.MEMBER))
    assert principal.grants.keys() == {("k", str(number)) for number in range(32)}
