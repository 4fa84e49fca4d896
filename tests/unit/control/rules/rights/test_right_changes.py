"""The audit says what changed in teams, projects and labels."""

from strongroom.cluster.control.operations.projects import Projects
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.api.projects import ProjectDraft, ProjectLimits
from strongroom.cluster.protocol.api.teams import TeamDraft, TeamUpdate
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.records.audit import audit_stream
from tests.unit.control.lab import ControlLab


async def test_rights_can_be_reconstructed_from_the_audit(lab: ControlLab) -> None:
    teams, projects = Teams(lab.requests), Projects(lab.requests)
    first = TeamDraft(
        name="red",
        members={"dan": "control"},
        groups={"a, b": "view"},
        grants={"env=prod": "control"},
    )
    await teams.create(lab.context(), first)
    await teams.update(lab.context(), "red", TeamUpdate(grants={"env=prod": "use"}))
    await lab.operators.remove(lab.context(), "dan")
    await teams.remove(lab.context(), "red")
    await projects.create(
        lab.context(), ProjectDraft(name="p", label={"team": "red"}, max_secrets=2)
    )
    await projects.update(lab.context(), "p", ProjectLimits(max_secrets=None, max_bytes=0))
    await projects.remove(lab.context(), "p")
    await lab.create_secret("db", env="prod")
    await lab.secrets.set_labels(
        lab.context(), "db", LabelChange(add={"team": "red"}, remove=["env"])
    )
    await lab.join("n1")
    await lab.nodes.update(lab.context(), "n1", NodeChange(add_labels={"env": "prod"}))
    group = "group 'a, b': none -> view"
    entries = [
        entry
        for lane in range(4)
        async for link in read_chain(
            lab.store.engine, lab.store.keyring, audit_stream("m1", "b1", lane)
        )
        for entry in link.entries
    ]
    assert {(entry.action, entry.detail) for entry in entries if entry.detail} == {
        (
            "team.create",
            f"member dan: none -> control, {group}, grant env=prod: none -> control",
        ),
        ("team.update", "grant env=prod: control -> use"),
        ("operator.remove", "team/red: member dan: control -> none"),
        ("team.remove", "group 'a, b': view -> none, grant env=prod: use -> none"),
        ("project.create", "label: none -> team=red, max-secrets: none -> 2"),
        ("project.update", "max-secrets: 2 -> none, max-bytes: none -> 0"),
        ("project.remove", "label: team=red -> none, max-bytes: 0 -> none"),
        ("node.update", "label env: none -> 'prod'"),
        ("secret.label", "label env: 'prod' -> none, label team: none -> 'red'"),
    }
