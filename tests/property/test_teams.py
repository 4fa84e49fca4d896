"""Compares the rights that teams grant with a model that follows the documentation."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.control.callers import grants_of
from strongroom.cluster.control.policy import (
    Action,
    Principal,
    Resource,
    Role,
    authorize,
    in_reach,
    scopes_of,
)
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.members import Level, OperatorRecord, OperatorRole, TeamRecord
from strongroom.cluster.store.view import Stored, View

NOW = datetime(2026, 1, 1, tzinfo=UTC)
LABELS = st.dictionaries(st.sampled_from(["team", "env"]), st.sampled_from("xy"))
LEVELS = st.sampled_from([Level.VIEW, Level.USE, Level.CONTROL])
TEAMS = st.lists(
    st.builds(
        lambda members, groups, grants: TeamRecord(
            id="", members=members, groups=groups, grants=grants, created_at=0.0
        ),
        st.dictionaries(st.sampled_from(["ann", "bob"]), LEVELS),
        st.dictionaries(st.sampled_from(["ops", "dev"]), LEVELS),
        st.dictionaries(st.sampled_from(["team=x", "team=y", "env=x", "env=y"]), LEVELS),
    ),
    max_size=4,
)
ANN = st.builds(
    lambda role, labels, groups: OperatorRecord(
        id="ann",
        role=role,
        labels=labels if role is OperatorRole.DEPLOYER else {},
        groups=tuple(groups),
        created_at=0.0,
    ),
    st.sampled_from([OperatorRole.MEMBER, OperatorRole.DEPLOYER]),
    st.dictionaries(st.sampled_from(["team", "env"]), st.sampled_from("xy"), min_size=1),
    st.sets(st.sampled_from(["ops", "dev"])),
)
NEEDED = {
    Action.SECRET_INSPECT: "view",
    Action.SERVICE_TASKS: "view",
    Action.ROLLOUT_INSPECT: "view",
    Action.SECRET_ROTATE: "control",
    Action.SECRET_LABEL: "control",
    Action.SERVICE_CREATE: "control",
    Action.SERVICE_LOGS: "control",
    Action.CONFIG_READ: "control",
}
RANKS = ["none", "view", "use", "control"]


def compute_expected_rank(
    ann: OperatorRecord, teams: Sequence[TeamRecord], labels: Mapping[str, str]
) -> int:
    """Compute the highest access level that the operator `ann` should have to an object with
    `labels`.

    Both her role and her teams can grant access. The level is returned as an index into `RANKS`.
    """
    ranks = [0]
    if ann.role is OperatorRole.DEPLOYER and all(
        key in labels and labels[key] == value for key, value in ann.labels.items()
    ):
        ranks.append(3)
    for team in teams:
        ways = [level for name, level in team.members.items() if name == "ann"]
        ways += [level for group, level in team.groups.items() if group in ann.groups]
        for grant, level in team.grants.items():
            if grant in [f"{key}={value}" for key, value in labels.items()]:
                ranks += [min(RANKS.index(str(way)), RANKS.index(str(level))) for way in ways]
    return max(ranks)


@given(ANN, TEAMS, LABELS)
def test_operator_gets_the_highest_access_level_that_any_of_their_teams_grants(
    ann: OperatorRecord, teams: list[TeamRecord], labels: dict[str, str]
) -> None:
    view = View(str.encode)
    for number, team in enumerate(teams):
        named = TeamRecord(
            id=f"t{number}", members=team.members, groups=team.groups, grants=team.grants,
            created_at=0.0,
        )  # fmt: skip
        view.put(Stored(named, 1, 1))
    principal = Principal(None, "ann", Role(ann.role.value), ann.labels, grants_of(view, ann))
    rank = compute_expected_rank(ann, teams, labels)
    for level in (Level.VIEW, Level.USE, Level.CONTROL):
        assert in_reach(principal, labels, level) is (rank >= RANKS.index(str(level)))
    for action, needed in NEEDED.items():
        try:
            authorize(principal, action, Resource("thing", "x", labels), NOW)
            allowed = True
        except PermissionDenied:
            allowed = False
        assert allowed is (rank >= RANKS.index(needed)), action
    listed = any(scope.items() <= labels.items() for scope in scopes_of(principal))
    assert listed is (rank > 0)
