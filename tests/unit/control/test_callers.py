"""Tests how a caller's certificate is mapped to a principal with a role and grants."""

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
from strongroom.cluster.store.records.cluster import (
    SIGN_ON_ID,
    ManagerRecord,
    ManagerState,
    SignOnRecord,
)
from strongroom.cluster.store.records.members import (
    NOT_ADMITTED,
    Level,
    NodeRecord,
    OperatorRecord,
    OperatorRole,
    Person,
    TeamRecord,
)
from tests.harness.components.stores import build_cluster_record, build_store_view
from tests.unit.control.lab import ADMIN, DEPLOYER, TRUST_DOMAIN, ControlLab

SERIAL = (1 << 144) + 0xABC
KNOWN = (serial_text(SERIAL), "older")


def build_caller(kind: Kind, subject: str = "x1", serial: int = SERIAL) -> Caller:
    return Caller(SpiffeId(TRUST_DOMAIN, kind, subject), serial, "f", 0.0)


def build_operator(role: OperatorRole, removed_at: float | None = None) -> OperatorRecord:
    return OperatorRecord(id="x1", role=role, created_at=0.0, serials=KNOWN, removed_at=removed_at)


def build_manager(state: ManagerState) -> ManagerRecord:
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
        (Kind.OPERATOR, build_operator(OperatorRole.ADMIN), Role.ADMIN),
        (Kind.OPERATOR, build_operator(OperatorRole.DEPLOYER), Role.DEPLOYER),
        (Kind.OPERATOR, build_operator(OperatorRole.AUDITOR), Role.AUDITOR),
        (Kind.MANAGER, build_manager(ManagerState.ACTIVE), Role.MANAGER),
        (Kind.MANAGER, build_manager(ManagerState.PENDING), Role.JOINING_MANAGER),
    ],
)
async def test_callers_role_comes_from_the_record_with_their_certificate_serial(
    lab: ControlLab, kind: Kind, record: NodeRecord, role: Role
) -> None:
    with pytest.raises(Unauthenticated):
        principal_of(build_caller(kind), lab.view)
    await lab.write(record)
    assert principal_of(build_caller(kind), lab.view).role is role
    with pytest.raises(Unauthenticated):
        principal_of(build_caller(kind, serial=SERIAL + 1), lab.view)
    with pytest.raises(Unauthenticated):
        principal_of(build_caller(kind, "other"), lab.view)


@pytest.mark.parametrize(
    ("kind", "record", "refusal"),
    [
        (Kind.NODE, msgspec.structs.replace(NODE, revoked_at=1.0), Evicted),
        (Kind.OPERATOR, build_operator(OperatorRole.ADMIN, removed_at=1.0), Unauthenticated),
        (Kind.MANAGER, build_manager(ManagerState.REMOVED), Unauthenticated),
    ],
)
async def test_removed_node_operator_or_manager_is_refused_despite_valid_certificate(
    lab: ControlLab, kind: Kind, record: NodeRecord, refusal: type[ClusterError]
) -> None:
    await lab.write(record)
    with pytest.raises(refusal):
        principal_of(build_caller(kind), lab.view)


async def test_login_is_accepted_only_while_there_is_a_provider(lab: ControlLab) -> None:
    person = Person("https://id.example", "1")
    await lab.write(msgspec.structs.replace(build_operator(OperatorRole.ADMIN), person=person))
    with pytest.raises(Unauthenticated):
        principal_of(build_caller(Kind.OPERATOR), lab.view)
    await lab.write(
        SignOnRecord(
            id=SIGN_ON_ID,
            issuer=person.issuer,
            client_id="c",
            name_claim="n",
            groups_claim="g",
            ttl_s=300.0,
        )
    )
    assert principal_of(build_caller(Kind.OPERATOR), lab.view).role is Role.ADMIN


async def test_damaged_provider_does_not_end_logins(lab: ControlLab) -> None:
    person = Person("https://id.example", "1")
    await lab.write(msgspec.structs.replace(build_operator(OperatorRole.ADMIN), person=person))
    lab.view.sign_on.poison("a test")
    assert principal_of(build_caller(Kind.OPERATOR), lab.view).role is Role.ADMIN


async def test_service_certificate_does_not_authenticate_a_caller(lab: ControlLab) -> None:
    with pytest.raises(Unauthenticated):
        principal_of(build_caller(Kind.SERVICE), lab.view)


async def test_caller_without_certificate_is_anonymous_and_named_by_address(lab: ControlLab):
    principal = principal_of(None, lab.view, "192.0.2.7")
    assert principal.role == Role.ANONYMOUS
    assert principal.name == "anonymous@192.0.2.7"


async def test_lagging_manager_cannot_write_for_a_removed_operator(
    lab: ControlLab, second: ControlLab
) -> None:
    """A manager's cache may still list an operator whom another manager has just removed. Each
    write transaction therefore checks the operator's record in the store, so the removed operator's
    write fails.
    """
    context = lab.context(DEPLOYER)
    await second.operators.remove(second.context(), "dan")
    with pytest.raises((Unauthenticated, PermissionDenied)):
        await lab.secrets.create(context, "late", {"team": "red"}, SecretBytes(b"x"))


async def test_write_is_refused_if_operator_was_demoted_during_the_request(lab: ControlLab) -> None:
    context = lab.context(ADMIN)
    await lab.write(OperatorRecord(id="ada", role=OperatorRole.AUDITOR, created_at=0.0))
    with pytest.raises(Unauthenticated):
        await lab.secrets.create(context, "late", {}, SecretBytes(b"x"))


def test_certificate_is_refused_unless_it_has_the_clusters_trust_domain() -> None:
    other = msgspec.structs.replace(build_cluster_record(), trust_domain="other.example")
    assert (
        principal_of(build_caller(Kind.NODE), build_store_view(build_cluster_record(), NODE)).role
        is Role.NODE
    )
    for view in (build_store_view(other, NODE), build_store_view(NODE)):
        with pytest.raises(Unauthenticated):
            principal_of(build_caller(Kind.NODE), view)


def test_operator_needs_a_matching_certificate_to_learn_that_their_account_awaits_approval():
    view = build_store_view(
        build_cluster_record(), build_operator(OperatorRole.ADMIN, removed_at=NOT_ADMITTED)
    )
    with pytest.raises(Unauthenticated, match="backup rights ls"):
        principal_of(build_caller(Kind.OPERATOR), view)
    with pytest.raises(Unauthenticated) as refused:
        principal_of(build_caller(Kind.OPERATOR, serial=SERIAL + 1), view)
    assert refused.value.message == Unauthenticated.default_message


def build_team(name: str, grants: dict[str, Level], **levels: dict[str, Level]) -> TeamRecord:
    levels = {"members": {"x1": Level.CONTROL}, "groups": {}, **levels}
    return TeamRecord(id=name, grants=grants, created_at=0.0, **levels)


@pytest.mark.parametrize("role", OperatorRole)
def test_team_grants_apply_only_to_the_deployer_and_member_roles(role: OperatorRole) -> None:
    view = build_store_view(
        build_cluster_record(), build_operator(role), build_team("reds", {"team=red": Level.USE})
    )
    principal = principal_of(build_caller(Kind.OPERATOR), view)
    has_teams = role in {OperatorRole.DEPLOYER, OperatorRole.MEMBER}
    assert principal.grants == ({("team", "red"): Level.USE} if has_teams else {})
    assert principal.name == str(principal.identity) == f"spiffe://{TRUST_DOMAIN}/operator/x1"


def test_looking_up_the_rights_of_an_operator_gives_their_role_without_their_identity() -> None:
    principal = operator_rights(build_store_view(), build_operator(OperatorRole.ADMIN))
    assert principal.role == Role.ADMIN
    assert principal.identity is None
    assert principal.name == ""


def test_access_through_a_team_is_capped_at_the_membership_level() -> None:
    operator = msgspec.structs.replace(build_operator(OperatorRole.MEMBER), groups=("staff",))
    teams = [
        build_team(
            "a", {"k=capped": Level.CONTROL, "k=low": Level.VIEW},
            members={"x1": Level.VIEW}, groups={"staff": Level.USE, "others": Level.CONTROL},
        ),
        build_team("b", {"k=capped": Level.VIEW}),
        build_team("c", {"k=none": Level.CONTROL}, members={"other": Level.CONTROL}),
    ]  # fmt: skip
    assert granted(teams, operator) == {("k", "capped"): Level.USE, ("k", "low"): Level.VIEW}


def test_operator_gets_grants_from_at_most_32_teams() -> None:
    teams = [build_team(f"t{number:02}", {f"k={number}": Level.VIEW}) for number in range(33)]
    principal = operator_rights(build_store_view(*teams), build_operator(OperatorRole.MEMBER))
    assert principal.grants.keys() == {("k", str(number)) for number in range(32)}
