"""Tests who may set a label that gives rights or has a quota, and which objects a team still
controls after it loses access to a label.
"""

import pytest

from strongroom.cluster.control.operations import teams as team_operations
from strongroom.cluster.control.operations.projects import Projects
from strongroom.cluster.control.operations.scheduled import Scheduled
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.rules.rights import write_checks
from strongroom.cluster.control.rules.secrets.generators import recipe
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.projects import ProjectDraft, ProjectLimits
from strongroom.cluster.protocol.api.rotations import RotationDraft
from strongroom.cluster.protocol.api.teams import TeamDraft, TeamUpdate
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    PermissionDenied,
    QuotaReached,
    SecretInUse,
)
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.unit.control.lab import ControlLab, build_service_draft

BLUE, SHOP, PROD = {"team": "blue"}, {"app": "shop"}, {"env": "prod"}
VALUE = SecretBytes(b"x")


@pytest.fixture(autouse=True)
async def blue_team(lab: ControlLab) -> None:
    for name, role, labels in (
        ("ann", OperatorRole.MEMBER, {}),
        ("ci", OperatorRole.DEPLOYER, SHOP),
        ("blue-ci", OperatorRole.DEPLOYER, BLUE | PROD),
    ):
        await lab.write(
            OperatorRecord(id=name, role=role, labels=labels, created_at=0.0, serials=("1",))
        )
    change = TeamDraft(name="blue", members={"ann": "control"}, grants={"team=blue": "control"})
    await Teams(lab.requests).create(lab.context(), change)
    await Projects(lab.requests).create(
        lab.context(), ProjectDraft(name="blue", label=BLUE, max_bytes=100)
    )


def build_context(lab, name):
    return lab.context(lab.principal(Kind.OPERATOR, name, "1"))


async def update_team(lab, **fields):
    result = await Teams(lab.requests).update(lab.context(), "blue", TeamUpdate(**fields))
    return result.body.get("still_reached", [])


async def plant(lab, monkeypatch, *creations):
    """Create objects as the deployer `ci`, as if their labels had no owner yet."""
    with monkeypatch.context() as patch:
        patch.setattr(write_checks, "check_labels_of_others", lambda *_: None)
        for create in creations:
            await create(build_context(lab, "ci"))


@pytest.mark.threat("T-103", "T-147")
@pytest.mark.parametrize("owner", ["team", "deployer", "project"])
async def test_deployer_cannot_set_a_label_that_others_own(lab: ControlLab, owner):
    foreign = {"team": {"env": "shared"}, "deployer": PROD, "project": {"tier": "free"}}[owner]
    ci, both = build_context(lab, "ci"), SHOP | foreign
    await lab.secrets.create(ci, "own", SHOP | {"any": "tag"}, VALUE)
    await lab.create_service("web", labels=both, uid=None)
    await lab.services.update(
        lab.context(), "web", build_service_draft("web", labels=SHOP, uid=None)
    )
    await update_team(lab, grants={"env=shared": "use"})
    await Projects(lab.requests).create(
        lab.context(), ProjectDraft(name="free", label={"tier": "free"})
    )
    for refused in (
        lambda ci: lab.secrets.create(ci, "new", both, VALUE),
        lambda ci: lab.configs.create(ci, "new", both, VALUE),
        lambda ci: lab.secrets.set_labels(ci, "own", LabelChange(add=foreign)),
        lambda ci: lab.services.create(ci, build_service_draft("new", labels=both, uid=None)),
        lambda ci: lab.services.update(
            ci, "web", build_service_draft("web", labels=both, uid=None)
        ),
        lambda ci: lab.services.rollback(ci, "web"),
    ):
        with pytest.raises(PermissionDenied, match=r"belongs to a team, .* may set it"):
            await refused(build_context(lab, "ci"))


async def test_owners_of_a_label_can_set_it(lab: ControlLab):
    await lab.secrets.create(build_context(lab, "ann"), "anns", BLUE, VALUE)
    await lab.secrets.create(build_context(lab, "blue-ci"), "deployed", BLUE | PROD, VALUE)
    await update_team(lab, members={"ci": "control"})
    await lab.secrets.create(build_context(lab, "ci"), "joint", BLUE | SHOP, VALUE)
    (project,) = Projects(lab.requests).list(lab.context().principal)["projects"]
    assert project["secrets"] == 3


async def test_deployer_can_change_an_object_that_keeps_a_label_of_others(lab: ControlLab):
    await lab.create_secret("db", **SHOP, **BLUE)
    await lab.create_service("web", labels=SHOP | BLUE, uid=None)
    await lab.secrets.rotate(build_context(lab, "ci"), "db", SecretBytes(b"new"))
    await lab.secrets.set_labels(build_context(lab, "ci"), "db", LabelChange(add={"any": "tag"}))
    with pytest.raises(PermissionDenied, match="may remove it; keep it"):
        await lab.secrets.set_labels(build_context(lab, "ci"), "db", LabelChange(remove=["team"]))
    draft = build_service_draft("web", "db", labels=SHOP | BLUE, uid=None)
    await lab.services.update(build_context(lab, "ci"), "web", draft)
    assert lab.view.secret_by_name("db").record.labels == SHOP | BLUE | {"any": "tag"}


async def test_project_cannot_be_opened(lab: ControlLab):
    projects = Projects(lab.requests)
    assert (await projects.update(lab.context(), "blue", ProjectLimits(closed=True))).body["closed"]
    with pytest.raises(InvalidRequest, match="give a team `control` of the label"):
        await projects.update(lab.context(), "blue", ProjectLimits(closed=False))


@pytest.mark.control(
    "T-147", without="cluster/control/rules/rights/write_checks.py::check_labels_of_others"
)
async def test_label_check_is_what_stops_outsiders_from_using_up_a_project_quota(lab, monkeypatch):
    def fill(ci):
        return lab.secrets.create(ci, "planted", SHOP | BLUE, SecretBytes(b"x" * 100))

    with pytest.raises(PermissionDenied):
        await fill(build_context(lab, "ci"))
    await plant(lab, monkeypatch, fill)
    with pytest.raises(QuotaReached):
        await lab.secrets.create(build_context(lab, "ann"), "own", BLUE, VALUE)


@pytest.mark.threat("T-147")
async def test_team_can_remove_objects_of_outsiders_that_count_against_its_quota(lab, monkeypatch):
    both = SHOP | BLUE
    await plant(
        lab,
        monkeypatch,
        lambda ci: lab.secrets.create(ci, "idle", both, VALUE),
        lambda ci: lab.secrets.create(ci, "used", both, VALUE),
        lambda ci: lab.configs.create(ci, "conf", both, VALUE),
        lambda ci: lab.services.create(
            ci, build_service_draft("in", "used", labels=both, uid=None)
        ),
    )
    await lab.services.create(
        build_context(lab, "ci"), build_service_draft("out", "used", labels=SHOP, uid=None)
    )
    await lab.secrets.remove(build_context(lab, "ann"), "idle")
    await lab.configs.remove(build_context(lab, "ann"), "conf")
    with pytest.raises(Conflict, match="is used by service 'in'"):
        await lab.secrets.set_labels(
            build_context(lab, "ann"), "used", LabelChange(remove=["team"], keep_services=True)
        )
    await lab.services.remove(build_context(lab, "ann"), "in")
    with pytest.raises(SecretInUse, match="`strongroom secret label used --label-rm team`"):
        await lab.secrets.remove(build_context(lab, "ann"), "used")
    await lab.secrets.set_labels(build_context(lab, "ann"), "used", LabelChange(remove=["team"]))
    (project,) = Projects(lab.requests).list(lab.context().principal)["projects"]
    assert project["secrets"] == 0
    assert project["bytes"] == 0
    assert project["services"] == 0


async def test_team_cannot_remove_the_team_label_from_its_own_secret(lab: ControlLab) -> None:
    await lab.secrets.create(build_context(lab, "ann"), "own", BLUE | {"tier": "web"}, VALUE)
    with pytest.raises(PermissionDenied):
        await lab.secrets.set_labels(build_context(lab, "ann"), "own", LabelChange(remove=["team"]))


async def relabel_prod_objects(lab):
    """Simulate a team using its access to label objects as its own. Give team blue control of all
    objects labelled `env=prod`, and create several. The team's member `ann` then puts the label
    `team=blue` on two of those secrets and on one service.
    """
    await update_team(lab, grants={"env=prod": "control"})
    for name in ("both", "moved", "untouched"):
        await lab.create_secret(name, **PROD)
    await lab.create_secret("own", **BLUE)
    await lab.create_service("web", labels=PROD)
    await lab.secrets.set_labels(build_context(lab, "ann"), "both", LabelChange(add=BLUE))
    await lab.secrets.set_labels(
        build_context(lab, "ann"), "moved", LabelChange(add=BLUE, remove=["env"])
    )
    await lab.services.update(
        build_context(lab, "ann"), "web", build_service_draft("web", labels=BLUE)
    )


@pytest.mark.threat("T-148")
@pytest.mark.parametrize("level", ["none", "use"])
async def test_revoking_a_team_permission_lists_objects_still_accessible_through_other_labels(
    lab: ControlLab, level
):
    await relabel_prod_objects(lab)
    assert await update_team(lab, grants={"env=prod": level}) == [
        {"kind": kind, "name": name, "level": "control", "through": BLUE, "operators": []}
        for kind, name in (("secret", "both"), ("secret", "moved"), ("service", "web"))
    ]
    assert await update_team(lab, grants={"env=prod": "control"}) == []


@pytest.mark.control(
    "T-148", without="cluster/control/rules/rights/remaining_reach.py::find_remaining_reach"
)
async def test_remaining_access_report_is_what_reveals_that_a_team_kept_access_by_relabelling(
    lab, monkeypatch
) -> None:
    await relabel_prod_objects(lab)
    assert await update_team(lab, grants={"env=prod": "use"}) != []
    monkeypatch.setattr(team_operations, "find_remaining_reach", lambda *_: {})
    assert await update_team(lab, grants={"env=prod": "none"}) == []
    await lab.secrets.rotate(build_context(lab, "ann"), "moved", VALUE)


async def test_removing_a_team_lists_objects_that_a_former_member_still_controls(lab: ControlLab):
    await update_team(lab, members={"ci": "control"})
    await lab.create_secret("db", **BLUE)
    await lab.secrets.set_labels(build_context(lab, "ci"), "db", LabelChange(add=SHOP))
    removed = await Teams(lab.requests).remove(lab.context(), "blue")
    assert removed.body["still_reached"] == [
        {"kind": "secret", "name": "db", "level": "control", "through": SHOP, "operators": ["ci"]}
    ]


@pytest.mark.threat("T-104")
async def test_pending_rotation_reserves_quota_for_the_value_that_it_will_generate(lab, tmp_path):
    scheduled = Scheduled(lab.requests, lab.entropy, Hooks(tmp_path))
    for name in ("a", "b"):
        await lab.create_secret(name, b"1", **BLUE)
    with pytest.raises(QuotaReached, match="has 2 of 100 bytes of values, and this adds 4,096"):
        await scheduled.start(
            build_context(lab, "ann"), "a", RotationDraft(generator="password", length=4096)
        )
    await scheduled.start(build_context(lab, "ann"), "a", RotationDraft(generator="hex"))
    with pytest.raises(QuotaReached):
        await scheduled.start(build_context(lab, "ann"), "b", RotationDraft(generator="hex"))
    await scheduled.start(build_context(lab, "ann"), "b", RotationDraft(generator="password"))


@pytest.mark.parametrize(
    "generator", ["password", "hex", "rsa", "ed25519", "ssh-ed25519", "é{b:20}"]
)
def test_estimated_size_of_a_generated_secret_is_within_5_percent_of_its_real_size(generator):
    made = recipe(generator, 2048 if generator == "rsa" else 0)
    assert 0.95 * made.max_bytes <= len(made.make(Entropy())) <= made.max_bytes


async def test_label_of_others_is_refused_before_advice_on_its_services(lab: ControlLab):
    await lab.create_secret("db", **SHOP, **BLUE)
    await lab.create_service("web", "db", labels=BLUE, uid=None)
    with pytest.raises(PermissionDenied, match="may remove it; keep it"):
        await lab.secrets.set_labels(build_context(lab, "ci"), "db", LabelChange(remove=["team"]))
