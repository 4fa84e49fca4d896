"""Search, filters and orders over all objects of a kind."""

import pytest

from strongroom.cluster.features.ui.manager.deliveries import Deliveries
from strongroom.cluster.features.ui.manager.search import Query, Search
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.lab import ADMIN, DEPLOYER, ControlLab


def find(lab: ControlLab, kind="secret", principal=ADMIN, **query) -> tuple[list[str], int]:
    result = Search(lab.requests).find(principal, kind, Query(**query))
    return [one["name"] for one in result[f"{kind}s"]], result["found"]


@pytest.fixture
async def filled(lab: ControlLab) -> ControlLab:
    for name, team in (("b-Stripe", "red"), ("c-db", "red"), ("a-stripe-key", "blue")):
        await lab.create_secret(name, team=team)
        lab.clock.advance(1)
    terms = VersionTerms(expires_in_s=3600)
    await lab.secrets.create(lab.context(), "d-token", {}, SecretBytes(b"value"), terms)
    return lab


async def test_any_part_of_a_name_and_labels_select(filled: ControlLab) -> None:
    assert find(filled, contains="STRIPE") == (["a-stripe-key", "b-Stripe"], 2)
    assert find(filled, contains="stripe", labels=["team=red"]) == (["b-Stripe"], 1)
    assert find(filled, labels=["team"])[1] == 3
    assert find(filled, only_attention=True) == (["d-token"], 1)
    matrix = Deliveries(filled.requests).matrix(
        ADMIN, limit=20, label=["team=red"], contains="STRIPE"
    )
    assert [one["name"] for one in matrix["secrets"]] == ["b-Stripe"]
    assert Deliveries(filled.requests).matrix(ADMIN, limit=20, delivered=True)["secrets"] == []


@pytest.mark.parametrize(
    ("sort", "forwards", "backwards"),
    [
        ("name", "abcd", "dcba"),
        ("state", "dabc", "abcd"),
        ("changed", "bcad", "dacb"),
        ("expires", "dabc", "abcd"),
    ],
)
async def test_pages_are_cut_after_sorting(filled: ControlLab, sort, forwards, backwards) -> None:
    for is_reversed, expected in ((False, forwards), (True, backwards)):
        pages = [
            find(filled, sort=sort, is_reversed=is_reversed, skip=n, limit=1) for n in range(5)
        ]
        assert "".join(name[0] for names, _ in pages for name in names) == expected
        assert {found for _, found in pages} == {4}


async def test_what_is_out_of_reach_is_neither_found_nor_counted(filled: ControlLab) -> None:
    assert find(filled, principal=DEPLOYER, contains="stripe") == (["b-Stripe"], 1)
    assert find(filled, principal=DEPLOYER, labels=["team=blue"]) == ([], 0)
    assert find(filled, principal=DEPLOYER, only_attention=True) == ([], 0)
    await filled.create_service("web")
    await filled.configs.create(filled.context(), "site", {}, SecretBytes(b"text"))
    for kind in ("service", "config"):
        assert find(filled, kind)[1] == 1
        assert find(filled, kind, DEPLOYER)[1] == 0
    with pytest.raises(PermissionDenied):
        find(filled, "node", DEPLOYER)


async def test_failing_services_and_absent_nodes_come_first(lab: ControlLab) -> None:
    await lab.join("n1")
    await lab.set_node_state(await lab.join("n2"), NodeState.DOWN)
    await lab.create_service("idle", replicas=0)
    await lab.create_service("unplaced")
    assert find(lab, "node", sort="state") == (["n2", "n1"], 2)
    assert find(lab, "service", sort="state") == (["unplaced", "idle"], 2)
    with pytest.raises(InvalidRequest, match="only secrets"):
        find(lab, "node", sort="expires")
