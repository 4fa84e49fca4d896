"""Property tests of authorization, with random principals, actions and resources."""

from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.control.policy import Action, Principal, Resource, Role, authorize, in_reach
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.identity import Kind, SpiffeId

NOW = datetime(2026, 1, 1, tzinfo=UTC)
LABELS = st.dictionaries(st.sampled_from("abc"), st.sampled_from("xy"), max_size=3)
PRINCIPALS = st.builds(
    lambda role, labels, subject: Principal(
        SpiffeId("lab.example", Kind.OPERATOR, subject), subject, role, labels
    ),
    st.sampled_from(Role),
    LABELS,
    st.sampled_from(["one", "two"]),
)
RESOURCES = st.builds(
    Resource, st.just("thing"), st.just("x"), LABELS, st.sampled_from(["", "one", "two"])
)


LISTS = frozenset(
    {
        Action.SECRET_LIST,
        Action.SECRET_COMPARE,  # as a list does, it leaves out the secrets of others
        Action.CONFIG_LIST,
        Action.SERVICE_LIST,
        Action.ROLLOUT_LIST,
        Action.TEAM_LIST,
        Action.PROJECT_LIST,
        Action.SIGNING_KEY_LIST,
        Action.IMAGE_LIST,
        Action.SIGNING_POLICY_LIST,
        Action.EVENT_LIST,
        Action.STATUS_READ,
    }
)
"""Actions that a deployer may always call, because the results are filtered by label."""
OWN = frozenset(
    {
        Action.OPERATOR_RENEW,
        Action.OPERATOR_CONFIRM,
        Action.TEAM_INSPECT,
        Action.SIGNING_KEY_ADD,
        Action.SIGNING_KEY_REMOVE,
        Action.IMAGE_SIGN,
        Action.IMAGE_WITHDRAW,
    }
)
"""Actions that operators may use on their own certificate, keys, signatures and teams."""


def _list_allowed(principal: Principal, resource: Resource) -> set[Action]:
    return {action for action in Action if _allows(principal, action, resource)}


def _allows(principal: Principal, action: Action, resource: Resource) -> bool:
    try:
        return authorize(principal, action, resource, NOW).allowed
    except PermissionDenied:
        return False


@given(LABELS, RESOURCES)
def test_deployer_cannot_change_an_object_outside_their_label_scope_unless_they_own_it(
    labels: dict[str, str], resource: Resource
) -> None:
    identity = SpiffeId("lab.example", Kind.OPERATOR, "one")
    allowed = _list_allowed(Principal(identity, "one", Role.DEPLOYER, labels), resource)
    assert allowed & OWN == (OWN if resource.owner == "one" else set())
    if not labels.items() <= resource.labels.items():
        assert allowed - LISTS <= OWN


@given(PRINCIPALS, RESOURCES, LABELS)
def test_adding_labels_to_an_object_never_reduces_anyones_permissions_on_it(
    principal: Principal, resource: Resource, more: dict[str, str]
) -> None:
    labelled = Resource(resource.kind, resource.name, {**more, **resource.labels}, resource.owner)
    assert _list_allowed(principal, resource) <= _list_allowed(principal, labelled)


@given(PRINCIPALS, RESOURCES)
def test_admin_has_every_right_of_deployer_and_auditor(
    principal: Principal, resource: Resource
) -> None:
    if principal.role not in {Role.DEPLOYER, Role.AUDITOR}:
        return
    admin = Principal(principal.identity, principal.name, Role.ADMIN)
    assert _list_allowed(principal, resource) <= _list_allowed(admin, resource)


@given(PRINCIPALS, LABELS)
def test_deployers_see_only_objects_with_their_labels_while_admins_and_auditors_see_all(
    principal: Principal, labels: dict[str, str]
) -> None:
    shown = in_reach(principal, labels)
    if principal.role is Role.DEPLOYER:
        assert shown is (principal.labels.items() <= labels.items())
    else:
        assert shown is (principal.role in {Role.ADMIN, Role.AUDITOR})
