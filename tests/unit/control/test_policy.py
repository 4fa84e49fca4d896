"""The table: who may do what."""

from dataclasses import replace
from datetime import UTC, datetime

import msgspec
import pytest

from strongroom.cluster.control.callers import LOCAL_ROOT, anonymous
from strongroom.cluster.control.policy import (
    Action,
    Principal,
    Resource,
    Role,
    authorize,
    check_hook_right,
    hook_of,
    in_reach,
    level_on,
    refusal,
    scopes_of,
    sees_all,
)
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.identity import Caller, Kind, SpiffeId
from strongroom.cluster.store.records.members import Level
from strongroom.cluster.store.records.secrets import RotationSchedule
from tests.harness.components.stores import secret

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def principal(role: Role, kind: Kind = Kind.OPERATOR, subject: str = "one") -> Principal:
    identity = SpiffeId("lab.example", kind, subject)
    return Principal(identity, str(identity), role, {"team": "red"})


EVERYONE = {
    Role.ADMIN: principal(Role.ADMIN),
    Role.DEPLOYER: principal(Role.DEPLOYER),
    Role.MEMBER: principal(Role.MEMBER),
    Role.AUDITOR: principal(Role.AUDITOR),
    Role.BACKUP: principal(Role.BACKUP),
    Role.NODE: principal(Role.NODE, Kind.NODE),
    Role.MANAGER: principal(Role.MANAGER, Kind.MANAGER),
    Role.JOINING_MANAGER: principal(Role.JOINING_MANAGER, Kind.MANAGER),
    Role.LOCAL_ROOT: LOCAL_ROOT,
    Role.ANONYMOUS: anonymous("192.0.2.1"),
}
BEST_CASE = Resource("thing", "x", {"team": "red"}, owner="one")
"""A resource that is in everybody's reach: what is still refused, the table refuses."""

NOT_FOR_ADMINS = """
    secret.retire secret.warn secret.issue service.certificate node.rekey node.join node.return
    node.renew session.open operator.enrol operator.login operator.check manager.join
    manager.activate manager.renew manager.gone root-key.step authority.renew authority.step
    store.migrate backup.scheduled backup.restore quorum.recover placement.change rollout.update
    rotation.step record.sweep cluster.alive audit.trim audit.expire audit.copy key.drop
"""
FOR_ROOT = """
    secret.rotate secret.mark-exposed node.list node.inspect node.exposure node.remove
    node.admit node.trust token.create token.list token.remove operator.add operator.list
    operator.remove operator.renew operator.admit waiting-right.list waiting-right.admit
    waiting-right.discard sign-on.read sign-on.remove manager.list manager.remove status.read
    key.rotate root-key.inspect root-key.rotate authority.renew audit.read
    store.migrate backup.create backup.restore quorum.recover
"""
FOR_MANAGERS = """
    secret.retire secret.warn operator.check manager.activate manager.renew manager.gone
    root-key.step authority.renew authority.step backup.scheduled placement.change
    rollout.update rotation.step record.sweep cluster.alive audit.trim audit.expire audit.copy
    key.drop
"""
FILTERED = """
    secret.list secret.compare config.list service.list rollout.list team.list project.list
    signing-key.list image.list signing-policy.list status.read event.list
"""
WITH_VIEW = """
    secret.inspect secret.where config.inspect service.inspect service.tasks rollout.inspect
"""
WITH_CONTROL = """
    secret.create secret.rotate secret.remove secret.label secret.update secret.rollback
    secret.prune secret.access config.create config.read config.label config.remove
    service.create service.update service.rollback service.remove service.give-up-name
    service.logs rollout.pause rollout.resume rollout.rollback
"""
ON_THEIR_OWN = """
    operator.renew team.inspect signing-key.add signing-key.remove image.sign image.withdraw
"""


def _allowed(role: Role, resource: Resource = BEST_CASE, **rights: object) -> set[str]:
    caller = replace(EVERYONE[role], **rights)
    allowed = set()
    for action in Action:
        try:
            authorize(caller, action, resource, NOW)
        except PermissionDenied:
            continue
        allowed.add(action.value)
    return allowed


@pytest.mark.threat("T-06")
def test_node_may_do_four_things() -> None:
    own = {"session.open", "secret.issue", "node.renew", "service.certificate"}
    assert _allowed(Role.NODE) == own


def test_caller_without_certificate_may_only_prove_himself() -> None:
    assert _allowed(Role.ANONYMOUS) == {
        "node.join",
        "node.return",
        "node.rekey",
        "operator.enrol",
        "operator.login",
        "manager.join",
    }


def test_auditor_changes_nothing_but_his_certificate() -> None:
    reads = {
        "secret.list",
        "secret.inspect",
        "secret.where",
        "secret.access",
        "config.list",
        "config.inspect",
        "service.list",
        "service.inspect",
        "service.tasks",
        "rollout.list",
        "rollout.inspect",
        "hook.list",
        "node.list",
        "node.inspect",
        "node.exposure",
        "token.list",
        "operator.list",
        "waiting-right.list",
        "sign-on.read",
        "team.list",
        "team.inspect",
        "project.list",
        "signing-key.list",
        "image.list",
        "signing-policy.list",
        "manager.list",
        "status.read",
        "metrics.read",
        "audit.read",
        "event.list",
        "recovery-key.list",
        "authority.list",
        "root-key.inspect",
        "unlock-key.list",
        "unlock-key.verify",
    }
    assert _allowed(Role.AUDITOR) == reads | {"operator.renew"}


def test_nobody_but_nodes_is_issued_values() -> None:
    assert {role for role in Role if "secret.issue" in _allowed(role)} == {Role.NODE}


def test_deployer_touches_neither_nodes_nor_operators_nor_the_audit() -> None:
    allowed = _allowed(Role.DEPLOYER)
    areas = {action.partition(".")[0] for action in allowed}
    others = {"team.list", "team.inspect", "project.list", "operator.renew"}
    assert others <= allowed
    assert areas - {"team", "project", "operator"} == {
        "secret", "config", "service", "rollout", "event", "status", "image", "signing-key",
        "signing-policy",
    }  # fmt: skip
    assert {action for action in allowed if action.startswith(("team", "proj", "op"))} == others
    assert "signing-policy.update" not in allowed


def test_duties_belong_to_managers() -> None:
    duties = {"placement.change", "rollout.update", "record.sweep", "cluster.alive"}
    assert duties <= _allowed(Role.MANAGER)
    for role in set(Role) - {Role.MANAGER}:
        assert not duties & _allowed(role)


def test_joining_manager_may_only_become_active() -> None:
    assert _allowed(Role.JOINING_MANAGER) == {"manager.activate"}


def test_local_root_handles_secrets_only_as_it_evicts_a_node() -> None:
    allowed = _allowed(Role.LOCAL_ROOT)
    areas = {action.partition(".")[0] for action in allowed}
    assert not areas & {"config", "service", "session"}
    assert {action for action in allowed if action.startswith("secret.")} == {
        "secret.mark-exposed",
        "secret.rotate",
    }


@pytest.mark.parametrize("role", [Role.NODE, Role.JOINING_MANAGER])
@pytest.mark.threat("T-06")
def test_own_means_own(role: Role) -> None:
    assert _allowed(role, Resource("thing", "x", {"team": "red"}, owner="other")) == set()
    assert _allowed(role, Resource("thing", "x", {"team": "red"})) == set()


def test_renewal_is_for_oneself() -> None:
    for role in (Role.ADMIN, Role.DEPLOYER, Role.AUDITOR):
        others = _allowed(role, Resource("operator", "x", {"team": "red"}, owner="other"))
        assert "operator.renew" not in others


def test_entries_tell_who_asked_for_what() -> None:
    entry = authorize(EVERYONE[Role.ADMIN], Action.NODE_LIST, Resource("node"), NOW)
    assert entry.caller == "spiffe://lab.example/operator/one"
    assert entry.action == "node.list"
    assert entry.resource == "node"
    assert entry.allowed is True
    denied = refusal(EVERYONE[Role.NODE], Action.NODE_LIST, Resource("node", "n1"), NOW)
    assert denied.resource == "node/n1"
    assert denied.allowed is False


@pytest.mark.threat("T-06")
def test_nodes_learn_nothing_from_a_denial() -> None:
    with pytest.raises(PermissionDenied) as denied:
        authorize(EVERYONE[Role.NODE], Action.SECRET_LIST, Resource("secret"), NOW)
    assert denied.value.message == PermissionDenied.default_message


@pytest.mark.parametrize(
    ("role", "action", "step"),
    [
        (Role.MEMBER, Action.NODE_LIST, "; ask an admin"),
        (Role.AUDITOR, Action.SECRET_ROTATE, "; ask an admin"),
        (Role.BACKUP, Action.STATUS_READ, "; ask an admin"),
        (Role.LOCAL_ROOT, Action.NODE_UPDATE, "as an admin, without --admin-socket"),
        (Role.ADMIN, Action.STORE_MIGRATE, "as root on a manager"),
        (Role.MEMBER, Action.STORE_MIGRATE, "as root on a manager"),
    ],
)
def test_denial_for_a_role_names_who_may(role: Role, action: Action, step: str) -> None:
    with pytest.raises(PermissionDenied, match=step):
        authorize(EVERYONE[role], action, BEST_CASE, NOW)


@pytest.mark.parametrize(
    ("action", "said"),
    [
        (Action.SECRET_CREATE, "add --label team=red"),
        (Action.SECRET_REMOVE, "or there is no such object"),
        (Action.MANAGER_LIST, "role deployer may not do manager.list"),
    ],
)
def test_deployer_learns_what_to_do(action: Action, said: str) -> None:
    with pytest.raises(PermissionDenied) as denied:
        authorize(EVERYONE[Role.DEPLOYER], action, Resource("thing", "x"), NOW)
    assert said in denied.value.message


RED = ("team", "red")
OF_ANOTHER = replace(BEST_CASE, owner="other")


def test_admin_root_manager_and_backup_may_do_exactly_their_part() -> None:
    assert _allowed(Role.ADMIN) == set(Action) - set(NOT_FOR_ADMINS.split())
    assert _allowed(Role.LOCAL_ROOT) == set(FOR_ROOT.split())
    assert _allowed(Role.MANAGER) == set(FOR_MANAGERS.split())
    assert _allowed(Role.BACKUP) == {"backup.create", "operator.renew"}


@pytest.mark.parametrize(
    ("role", "only_own"),
    [
        (Role.ADMIN, "operator.renew signing-key.add image.sign"),
        (Role.MANAGER, "manager.activate manager.renew"),
        (Role.DEPLOYER, ON_THEIR_OWN),
        (Role.MEMBER, ON_THEIR_OWN),
    ],
    ids=["admin", "manager", "deployer", "member"],
)
def test_some_actions_are_only_for_the_owner(role: Role, only_own: str) -> None:
    assert _allowed(role) - _allowed(role, OF_ANOTHER) == set(only_own.split())


def test_caller_without_an_identity_owns_nothing() -> None:
    assert _allowed(Role.NODE, identity=None) == set()


@pytest.mark.parametrize("role", [Role.DEPLOYER, Role.MEMBER])
@pytest.mark.parametrize("level", Level, ids=lambda level: level.name)
def test_each_level_of_a_grant_allows_exactly_its_actions(role: Role, level: Level) -> None:
    expected = FILTERED.split()
    expected += WITH_VIEW.split() if level >= Level.VIEW else []
    expected += WITH_CONTROL.split() if level is Level.CONTROL else []
    assert _allowed(role, OF_ANOTHER, labels={"team": "blue"}, grants={RED: level}) == set(expected)


def test_highest_grant_on_an_objects_labels_counts() -> None:
    member = replace(EVERYONE[Role.MEMBER], grants={RED: Level.VIEW, ("app", "shop"): Level.USE})
    labels = {"team": "red", "app": "shop", "tier": "web"}
    assert level_on(member, labels) is Level.USE
    assert [in_reach(member, labels, level) for level in (Level.USE, Level.CONTROL)] == [
        True,
        False,
    ]


def test_deployer_controls_only_what_has_all_of_their_labels() -> None:
    deployer = replace(EVERYONE[Role.DEPLOYER], labels={"team": "red", "app": "shop"})
    assert level_on(deployer, {"team": "red", "app": "shop", "tier": "web"}) is Level.CONTROL
    assert level_on(deployer, {"team": "red"}) is Level.NONE


def test_scopes_cover_what_an_operator_reaches() -> None:
    assert {role for role in Role if sees_all(EVERYONE[role])} == {Role.ADMIN, Role.AUDITOR}
    grants = {("app", "shop"): Level.VIEW}
    scopes = {role: scopes_of(replace(EVERYONE[role], grants=grants)) for role in Role}
    assert scopes[Role.ADMIN] == scopes[Role.AUDITOR] == ({},)
    assert scopes[Role.DEPLOYER] == ({"team": "red"}, {"app": "shop"})
    assert scopes[Role.MEMBER] == ({"app": "shop"},)


def test_only_an_admin_chooses_what_a_hook_receives() -> None:
    plain = msgspec.structs.replace(secret("db", 1), labels={"team": "red"})
    hooked = msgspec.structs.replace(plain, schedule=RotationSchedule(0.0, "hex", hook="postgres"))
    assert hook_of(plain) == ""
    assert hook_of(hooked) == "postgres"
    check_hook_right(EVERYONE[Role.DEPLOYER], plain, NOW)
    check_hook_right(EVERYONE[Role.ADMIN], hooked, NOW)
    with pytest.raises(PermissionDenied):
        check_hook_right(EVERYONE[Role.DEPLOYER], hooked, NOW)


def _denial(role: Role, action: Action, *, is_outcome: bool = False, **rights: object) -> str:
    resource = Resource("thing", "hidden", is_outcome=is_outcome)
    with pytest.raises(PermissionDenied) as denied:
        authorize(replace(EVERYONE[role], **rights), action, resource, NOW)
    return denied.value.message


def test_denial_names_the_object_only_if_the_caller_was_shown_it_before() -> None:
    assert "hidden" not in _denial(Role.DEPLOYER, Action.SECRET_LABEL)
    assert "hidden" in _denial(Role.DEPLOYER, Action.SECRET_LABEL, is_outcome=True)


@pytest.mark.parametrize("role", [Role.DEPLOYER, Role.MEMBER])
@pytest.mark.parametrize("action", ["secret.create", "config.create", "service.create"])
def test_denied_creation_names_the_labels_that_would_allow_it(role: Role, action: str) -> None:
    grants = {RED: Level.CONTROL, ("team", "blue"): Level.USE}
    assert _denial(role, Action(action), grants=grants).endswith(" add --label team=red")


@pytest.mark.parametrize(
    "action", ["signing-key.add", "signing-key.remove", "image.sign", "image.withdraw"]
)
def test_denial_for_the_key_or_signature_of_another_does_not_blame_labels(action: str) -> None:
    assert "your own keys" in _denial(Role.DEPLOYER, Action(action))


@pytest.mark.parametrize(
    ("action", "grants", "step"),
    [
        (Action.SECRET_REMOVE, {}, "`strongroom team update TEAM --member one`"),
        (Action.SECRET_REMOVE, {RED: Level.USE}, "`strongroom team ls`"),
        (Action.SECRET_CREATE, {RED: Level.USE}, "`control`"),
        (Action.NODE_LIST, {RED: Level.USE}, "`strongroom context ls`"),
        (Action.NODE_LIST, {}, "`strongroom context ls`"),
    ],
)
def test_member_learns_what_to_do(action: Action, grants: dict, step: str) -> None:
    assert step in _denial(Role.MEMBER, action, grants=grants)


def test_denial_names_no_step_if_no_operator_may() -> None:
    assert _denial(Role.ADMIN, Action.KEY_DROP).endswith(Action.KEY_DROP.value)


def test_member_who_is_not_calling_is_advised_with_a_placeholder() -> None:
    assert "--member NAME`" in _denial(Role.MEMBER, Action.SECRET_REMOVE, identity=None)


def test_rights_are_the_same_whichever_certificate_was_shown() -> None:
    admin = EVERYONE[Role.ADMIN]
    assert replace(admin, caller=Caller(admin.identity, 1, "f", 0.0)) == admin
