"""Placement constraints and preferences: what they accept, and which nodes they choose."""

import pytest

from strongroom.cluster.control.rules.services import constraints as constraint_rules
from strongroom.cluster.control.rules.services.constraints import (
    MAX_PREFERENCES,
    check_preferences,
    parse_constraint,
    unfit,
)
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.store.records.members import NodeRecord
from tests.unit.control.lab import AUDITOR, ControlLab, build_service_draft

NODE = NodeRecord(id="n" * 26, name="n1", labels={"zone": "a", "gpu": ""}, created_at=0.0)


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ("node.labels.zone==a", True),
        ("node.labels.zone==b", False),
        ("node.labels.zone!=a", False),
        ("node.labels.zone!=b", True),
        ("node.labels.absent==a", False),
        ("node.labels.absent!=a", True),
        ("node.labels.gpu==", True),
        ("node.labels.absent==", False),
        ("node.name==n1", True),
        ("node.name!=n1", False),
        (f"node.id=={'n' * 26}", True),
        (" node.name  ==  n1 ", True),
    ],
)
def test_constraints_match_nodes_by_label_name_and_id(text: str, holds: bool) -> None:
    assert parse_constraint(text).holds(NODE) is holds
    (normalised,) = constraint_rules.check([text])
    assert parse_constraint(normalised).holds(NODE) is holds


@pytest.mark.parametrize(
    "text",
    ["", "node.zone==a", "node.labels.==a", "node.labels.zone=a", "node.labels.zone>a",
     "node.name==a b", "node.name==a;rm", "zone==a", "node.name==n1\nnode.name==n2", "x" * 300],
)  # fmt: skip
def test_malformed_constraint_is_refused(text: str) -> None:
    with pytest.raises(InvalidRequest, match="write node"):
        parse_constraint(text)


def test_every_constraint_must_hold() -> None:
    constraints = [parse_constraint(t) for t in ("node.labels.zone==a", "node.name==n2")]
    assert unfit(NODE, constraints[:1]) == ""
    assert "node.name==n2" in unfit(NODE, constraints)


def test_placement_preferences_keep_their_order() -> None:
    texts = ("spread=node.labels.zone", "spread=node.labels.rack-1/x")
    assert check_preferences(texts) == texts


@pytest.mark.parametrize(
    "text",
    [
        "node.labels.zone",
        "spread=node.name",
        "spread=engine.labels.zone",
        "spread=node.labels.",
        "spread=node.labels.a b",
        "pack=node.labels.zone",
        "spread=node.labels.zone\n",
        f"spread=node.labels.{'x' * 65}",
    ],
)
def test_malformed_placement_preference_is_refused(text: str) -> None:
    with pytest.raises(InvalidRequest, match=r"write spread=node\.labels\.KEY"):
        check_preferences([text])


def test_duplicate_or_too_many_placement_preferences_are_refused() -> None:
    many = [f"spread=node.labels.l{number}" for number in range(MAX_PREFERENCES + 1)]
    for texts in (many, [many[0], many[0]]):
        with pytest.raises(InvalidRequest, match="each once"):
            check_preferences(texts)
    assert len(check_preferences(many[:-1])) == MAX_PREFERENCES


async def test_service_is_placed_according_to_its_placement_preferences_and_shows_them(
    lab: ControlLab,
):
    for name, zone in (("n1", "a"), ("n2", "a"), ("n3", "b")):
        await lab.join(name)
        await lab.nodes.update(lab.context(), name, NodeChange(add_labels={"zone": zone}))
    prefs = ("spread=node.labels.zone",)
    await lab.services.create(
        lab.context(), build_service_draft("web", placement_prefs=prefs, replicas=2)
    )
    spec = lab.services.inspect(AUDITOR, "web")["spec"]
    assert isinstance(spec, dict)
    assert spec["placement_prefs"] == list(prefs)
    await lab.run_rounds(lab.duty())
    assert len(lab.get_placed_nodes("web") & {"n1", "n2"}) == 1
    assert "n3" in lab.get_placed_nodes("web")
