"""Tests searching, filtering and sorting of secrets, configs, services and nodes in the web UI."""

import pytest

from strongroom.cluster.features.ui.manager.deliveries import Deliveries
from strongroom.cluster.features.ui.manager.search import Query, Search
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.lab import ADMIN, DEPLOYER, ControlLab


def find_names(lab: ControlLab, kind="secret", principal=ADMIN, **query) -> tuple[list[str], int]:
    result = Search(lab.requests).find(principal, kind, Query(**query))
    return [row["name"] for row in result[f"{kind}s"]], result["found"]


@pytest.fixture
async def lab_with_secrets(lab: ControlLab) -> ControlLab:
    for name, team in (("b-Stripe", "red"), ("c-db", "red"), ("a-stripe-key", "blue")):
        await lab.create_secret(name, team=team)
        lab.clock.advance(1)
    terms = VersionTerms(expires_in_s=3600)
    await lab.secrets.create(lab.context(), "d-token", {}, SecretBytes(b"value"), terms)
    return lab


async def test_search_filters_by_name_substring_and_labels(lab_with_secrets: ControlLab) -> None:
    assert find_names(lab_with_secrets, contains="STRIPE") == (["a-stripe-key", "b-Stripe"], 2)
    assert find_names(lab_with_secrets, contains="stripe", labels=["team=red"]) == (["b-Stripe"], 1)
    assert find_names(lab_with_secrets, labels=["team"])[1] == 3
    assert find_names(lab_with_secrets, only_attention=True) == (["d-token"], 1)
    matrix = await Deliveries(lab_with_secrets.requests).matrix(
        ADMIN, limit=20, label=["team=red"], contains="STRIPE"
    )
    assert [row["name"] for row in matrix["secrets"]] == ["b-Stripe"]
    assert (await Deliveries(lab_with_secrets.requests).matrix(ADMIN, limit=20, delivered=True))[
        "secrets"
    ] == []


@pytest.mark.parametrize(
    ("sort", "forwards", "backwards"),
    [
        ("name", "abcd", "dcba"),
        ("state", "dabc", "abcd"),
        ("changed", "bcad", "dacb"),
        ("expires", "dabc", "abcd"),
    ],
)
async def test_search_results_are_sorted_before_pagination(
    lab_with_secrets: ControlLab, sort, forwards, backwards
) -> None:
    for is_reversed, expected in ((False, forwards), (True, backwards)):
        pages = [
            find_names(lab_with_secrets, sort=sort, is_reversed=is_reversed, skip=n, limit=1)
            for n in range(5)
        ]
        assert "".join(name[0] for names, _ in pages for name in names) == expected
        assert {found for _, found in pages} == {4}


async def test_search_neither_lists_nor_counts_objects_the_caller_may_not_read(
    lab_with_secrets: ControlLab,
) -> None:
    assert find_names(lab_with_secrets, principal=DEPLOYER, contains="stripe") == (["b-Stripe"], 1)
    assert find_names(lab_with_secrets, principal=DEPLOYER, labels=["team=blue"]) == ([], 0)
    assert find_names(lab_with_secrets, principal=DEPLOYER, only_attention=True) == ([], 0)
    await lab_with_secrets.create_service("web")
    await lab_with_secrets.configs.create(
        lab_with_secrets.context(), "site", {}, SecretBytes(b"text")
    )
    for kind in ("service", "config"):
        assert find_names(lab_with_secrets, kind)[1] == 1
        assert find_names(lab_with_secrets, kind, DEPLOYER)[1] == 0
    with pytest.raises(PermissionDenied):
        find_names(lab_with_secrets, "node", DEPLOYER)


async def test_sort_by_state_puts_failing_services_and_down_nodes_first(lab: ControlLab) -> None:
    await lab.join("n1")
    await lab.set_node_state(await lab.join("n2"), NodeState.DOWN)
    await lab.create_service("idle", replicas=0)
    await lab.create_service("unplaced")
    assert find_names(lab, "node", sort="state") == (["n2", "n1"], 2)
    assert find_names(lab, "service", sort="state") == (["unplaced", "idle"], 2)
    with pytest.raises(InvalidRequest, match="only secrets"):
        find_names(lab, "node", sort="expires")
