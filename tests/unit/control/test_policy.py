"""Tests the authorisation policy: which role may perform which action."""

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
from tests.harness.components.stores import build_secret_record

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def build_principal(role: Role, kind: Kind = Kind.OPERATOR, subject: str = "one") -> Principal:
    identity = SpiffeId("lab.example", kind, subject)
    return Principal(identity, str(identity), role, {"team": "red"})


EVERYONE = {
    Role.ADMIN: build_principal(Role.ADMIN),
    Role.DEPLOYER: build_principal(Role.DEPLOYER),
    Role.MEMBER: build_principal(Role.MEMBER),
    Role.AUDITOR: build_principal(Role.AUDITOR),
    Role.BACKUP: build_principal(Role.BACKUP),
    Role.NODE: build_principal(Role.NODE, Kind.NODE),
    Role.MANAGER: build_principal(Role.MANAGER, Kind.MANAGER),
    Role.JOINING_MANAGER: build_principal(Role.JOINING_MANAGER, Kind.MANAGER),
    Role.LOCAL_ROOT: LOCAL_ROOT,
    Role.ANONYMOUS: anonymous("192.0.2.1"),
}
BEST_CASE = Resource("thing", "x", {"team": "red"}, owner="one")
"""A resource whose labels and owner match every caller, so that only the role decides."""

NOT_FOR_ADMINS = """
    secret.retire secret.warn secret.issue service.certificate node.rekey node.join node.return
    node.renew session.open operator.enrol operator.login operator.check manager.join
    manager.activate manager.renew manager.gone root-key.step authority.renew authority.step
    store.migrate backup.scheduled backup.restore quorum.recover placement.change rollout.update
    rotation.step record.sweep cluster.alive audit.trim audit.expire audit.copy key.drop
    hook.add hook.remove hook.try
"""
FOR_ROOT = """
    secret.rotate secret.mark-exposed node.list node.inspect node.exposure node.remove
    node.admit node.trust token.create token.list token.remove operator.add operator.list
    operator.remove operator.renew operator.admit waiting-right.list waiting-right.admit
    waiting-right.discard sign-on.read sign-on.remove manager.list manager.remove status.read
    key.rotate root-key.inspect root-key.rotate authority.renew audit.read
    store.migrate backup.create backup.restore quorum.recover hook.add hook.remove hook.list
"""
FOR_MANAGERS = """
    secret.retire secret.warn operator.check manager.activate manager.renew manager.gone
    root-key.step authority.renew authority.step backup.scheduled placement.change
    rollout.update rotation.step record.sweep cluster.alive audit.trim audit.expire audit.copy
    key.drop hook.try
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
    operator.confirm
"""


def list_allowed_actions(role: Role, resource: Resource = BEST_CASE, **rights: object) -> set[str]:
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
def test_node_may_only_open_sessions_and_get_secrets_and_certificates() -> None:
    own = {"session.open", "secret.issue", "node.renew", "service.certificate"}
    assert list_allowed_actions(Role.NODE) == own


def test_anonymous_caller_may_only_join_enrol_or_log_in() -> None:
    assert list_allowed_actions(Role.ANONYMOUS) == {
        "node.join",
        "node.return",
        "node.rekey",
        "operator.enrol",
        "operator.login",
        "manager.join",
    }


def test_auditor_may_only_read_and_renew_their_own_certificate() -> None:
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
    assert list_allowed_actions(Role.AUDITOR) == reads | {"operator.renew", "operator.confirm"}


def test_only_nodes_may_receive_secret_values() -> None:
    assert {role for role in Role if "secret.issue" in list_allowed_actions(role)} == {Role.NODE}


def test_deployer_has_no_access_to_nodes_operators_or_audit() -> None:
    allowed = list_allowed_actions(Role.DEPLOYER)
    areas = {action.partition(".")[0] for action in allowed}
    others = {"team.list", "team.inspect", "project.list", "operator.renew", "operator.confirm"}
    assert others <= allowed
    assert areas - {"team", "project", "operator"} == {
        "secret", "config", "service", "rollout", "event", "status", "image", "signing-key",
        "signing-policy",
    }  # fmt: skip
    assert {action for action in allowed if action.startswith(("team", "proj", "op"))} == others
    assert "signing-policy.update" not in allowed


def test_only_managers_may_perform_background_jobs() -> None:
    duties = {"placement.change", "rollout.update", "record.sweep", "cluster.alive"}
    assert duties <= list_allowed_actions(Role.MANAGER)
    for role in set(Role) - {Role.MANAGER}:
        assert not duties & list_allowed_actions(role)


def test_joining_manager_has_no_permission_except_to_activate_itself() -> None:
    assert list_allowed_actions(Role.JOINING_MANAGER) == {"manager.activate"}


def test_local_root_user_may_only_rotate_secrets_and_flag_them_as_compromised() -> None:
    allowed = list_allowed_actions(Role.LOCAL_ROOT)
    areas = {action.partition(".")[0] for action in allowed}
    assert not areas & {"config", "service", "session"}
    assert {action for action in allowed if action.startswith("secret.")} == {
        "secret.mark-exposed",
        "secret.rotate",
    }


@pytest.mark.parametrize("role", [Role.NODE, Role.JOINING_MANAGER])
@pytest.mark.threat("T-06")
def test_node_or_joining_manager_may_act_only_on_its_own_resources(role: Role) -> None:
    assert (
        list_allowed_actions(role, Resource("thing", "x", {"team": "red"}, owner="other")) == set()
    )
    assert list_allowed_actions(role, Resource("thing", "x", {"team": "red"})) == set()


def test_operator_cannot_renew_another_operators_certificate() -> None:
    for role in (Role.ADMIN, Role.DEPLOYER, Role.AUDITOR):
        others = list_allowed_actions(
            role, Resource("operator", "x", {"team": "red"}, owner="other")
        )
        assert "operator.renew" not in others


def test_audit_entry_names_caller_action_resource_and_outcome() -> None:
    entry = authorize(EVERYONE[Role.ADMIN], Action.NODE_LIST, Resource("node"), NOW)
    assert entry.caller == "spiffe://lab.example/operator/one"
    assert entry.action == "node.list"
    assert entry.resource == "node"
    assert entry.allowed is True
    denied = refusal(EVERYONE[Role.NODE], Action.NODE_LIST, Resource("node", "n1"), NOW)
    assert denied.resource == "node/n1"
    assert denied.allowed is False


@pytest.mark.threat("T-06")
def test_node_that_is_denied_an_action_gets_only_a_generic_error_message() -> None:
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
def test_denial_names_the_role_that_may_perform_the_action(role: Role, action: Action, step: str):
    with pytest.raises(PermissionDenied, match=step):
        authorize(EVERYONE[role], action, BEST_CASE, NOW)


@pytest.mark.parametrize(
    ("action", "advice"),
    [
        (Action.SECRET_CREATE, "add --label team=red"),
        (Action.SECRET_REMOVE, "or there is no such object"),
        (Action.MANAGER_LIST, "role deployer may not do manager.list"),
    ],
)
def test_denied_deployer_gets_a_reason_or_advice(action: Action, advice: str) -> None:
    with pytest.raises(PermissionDenied) as denied:
        authorize(EVERYONE[Role.DEPLOYER], action, Resource("thing", "x"), NOW)
    assert advice in denied.value.message


RED = ("team", "red")
OF_ANOTHER = replace(BEST_CASE, owner="other")


def test_admin_local_root_manager_and_backup_roles_have_exactly_their_specified_permissions():
    assert list_allowed_actions(Role.ADMIN) == set(Action) - set(NOT_FOR_ADMINS.split())
    assert list_allowed_actions(Role.LOCAL_ROOT) == set(FOR_ROOT.split())
    assert list_allowed_actions(Role.MANAGER) == set(FOR_MANAGERS.split())
    assert list_allowed_actions(Role.BACKUP) == {
        "backup.create",
        "operator.renew",
        "operator.confirm",
    }


@pytest.mark.parametrize(
    ("role", "only_own"),
    [
        (Role.ADMIN, "operator.renew operator.confirm signing-key.add image.sign"),
        (Role.MANAGER, "manager.activate manager.renew"),
        (Role.DEPLOYER, ON_THEIR_OWN),
        (Role.MEMBER, ON_THEIR_OWN),
    ],
    ids=["admin", "manager", "deployer", "member"],
)
def test_owner_only_actions_are_denied_on_another_owners_resource(role: Role, only_own: str):
    assert list_allowed_actions(role) - list_allowed_actions(role, OF_ANOTHER) == set(
        only_own.split()
    )


def test_caller_without_an_identity_owns_nothing() -> None:
    assert list_allowed_actions(Role.NODE, identity=None) == set()


@pytest.mark.parametrize("role", [Role.DEPLOYER, Role.MEMBER])
@pytest.mark.parametrize("level", Level, ids=lambda level: level.name)
def test_each_access_level_allows_exactly_the_actions_specified_for_it(role: Role, level: Level):
    expected = FILTERED.split()
    expected += WITH_VIEW.split() if level >= Level.VIEW else []
    expected += WITH_CONTROL.split() if level is Level.CONTROL else []
    assert list_allowed_actions(
        role, OF_ANOTHER, labels={"team": "blue"}, grants={RED: level}
    ) == set(expected)


def test_highest_grant_among_an_objects_labels_decides_access() -> None:
    member = replace(EVERYONE[Role.MEMBER], grants={RED: Level.VIEW, ("app", "shop"): Level.USE})
    labels = {"team": "red", "app": "shop", "tier": "web"}
    assert level_on(member, labels) is Level.USE
    assert [in_reach(member, labels, level) for level in (Level.USE, Level.CONTROL)] == [
        True,
        False,
    ]


def test_deployer_controls_only_objects_with_all_of_their_labels() -> None:
    deployer = replace(EVERYONE[Role.DEPLOYER], labels={"team": "red", "app": "shop"})
    assert level_on(deployer, {"team": "red", "app": "shop", "tier": "web"}) is Level.CONTROL
    assert level_on(deployer, {"team": "red"}) is Level.NONE


def test_what_an_operator_can_see_depends_on_their_role_labels_and_grants() -> None:
    assert {role for role in Role if sees_all(EVERYONE[role])} == {Role.ADMIN, Role.AUDITOR}
    grants = {("app", "shop"): Level.VIEW}
    scopes = {role: scopes_of(replace(EVERYONE[role], grants=grants)) for role in Role}
    assert scopes[Role.ADMIN] == scopes[Role.AUDITOR] == ({},)
    assert scopes[Role.DEPLOYER] == ({"team": "red"}, {"app": "shop"})
    assert scopes[Role.MEMBER] == ({"app": "shop"},)


def test_only_an_admin_may_choose_the_value_of_a_secret_with_a_rotation_hook() -> None:
    plain = msgspec.structs.replace(build_secret_record("db", 1), labels={"team": "red"})
    hooked = msgspec.structs.replace(plain, schedule=RotationSchedule(0.0, "hex", hook="postgres"))
    assert hook_of(plain) == ""
    assert hook_of(hooked) == "postgres"
    check_hook_right(EVERYONE[Role.DEPLOYER], plain, NOW)
    check_hook_right(EVERYONE[Role.ADMIN], hooked, NOW)
    with pytest.raises(PermissionDenied):
        check_hook_right(EVERYONE[Role.DEPLOYER], hooked, NOW)


def get_denial_message(
    role: Role, action: Action, *, is_outcome: bool = False, **rights: object
) -> str:
    resource = Resource("thing", "hidden", is_outcome=is_outcome)
    with pytest.raises(PermissionDenied) as denied:
        authorize(replace(EVERYONE[role], **rights), action, resource, NOW)
    return denied.value.message


def test_permission_error_hides_the_name_of_the_secret_by_default() -> None:
    """A permission error names an object only if the caller has already been shown the name."""
    assert "hidden" not in get_denial_message(Role.DEPLOYER, Action.SECRET_LABEL)
    assert "hidden" in get_denial_message(Role.DEPLOYER, Action.SECRET_LABEL, is_outcome=True)


@pytest.mark.parametrize("role", [Role.DEPLOYER, Role.MEMBER])
@pytest.mark.parametrize("action", ["secret.create", "config.create", "service.create"])
def test_denied_creation_names_the_labels_that_would_allow_it(role: Role, action: str) -> None:
    grants = {RED: Level.CONTROL, ("team", "blue"): Level.USE}
    assert get_denial_message(role, Action(action), grants=grants).endswith(" add --label team=red")


@pytest.mark.parametrize(
    "action", ["signing-key.add", "signing-key.remove", "image.sign", "image.withdraw"]
)
def test_denial_of_a_signing_action_says_that_operators_manage_only_their_own_keys(action: str):
    assert "your own keys" in get_denial_message(Role.DEPLOYER, Action(action))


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
def test_denied_team_member_is_advised_which_command_to_run(
    action: Action, grants: dict, step: str
) -> None:
    assert step in get_denial_message(Role.MEMBER, action, grants=grants)


def test_denial_gives_no_advice_if_no_operator_may_perform_the_action() -> None:
    assert get_denial_message(Role.ADMIN, Action.KEY_DROP).endswith(Action.KEY_DROP.value)


def test_command_suggested_in_a_denial_has_a_placeholder_if_the_member_name_is_unknown() -> None:
    assert "--member NAME`" in get_denial_message(Role.MEMBER, Action.SECRET_REMOVE, identity=None)


def test_principal_equality_ignores_the_presented_certificate() -> None:
    admin = EVERYONE[Role.ADMIN]
    assert replace(admin, caller=Caller(admin.identity, 1, "f", 0.0)) == admin
