"""Tests each rule that can deny a node its files, at each place where the rules are checked.

The records are built by hand here. `tests/slow` covers the real code paths.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.rules.delivery import delivery
from strongroom.cluster.control.rules.delivery.delivery import (
    AgentFacts,
    Needs,
    Path,
    find_refusals,
)
from strongroom.cluster.control.rules.services.constraints import NodePool
from strongroom.cluster.protocol.wire import ServiceAssignment
from strongroom.cluster.store.records.deliveries import (
    EarlierSpec,
    ReceiptRecord,
    RolloutKind,
    RolloutRecord,
    receipt_id,
)
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import NodeRecord, name_id
from strongroom.cluster.store.records.services import (
    SecretReference,
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    UpdatePolicy,
    task_id,
)
from strongroom.cluster.store.records.signing import SigningPolicyRecord
from strongroom.cluster.store.view import Stored, View
from tests.harness.components.stores import build_secret_record

NODE = NodeRecord(id="n1", name="n1", created_at=0.0, serials=("1f",), labels={"zone": "a"})
EVICTED = replace(NODE, revoked_at=1.0)
RESERVED = replace(NODE, reserved_for=("team=blue",))
WAITING = replace(NODE, serials=())
IN_ZONE_B = replace(NODE, labels={"zone": "b"})
DB = build_secret_record("db", 1)
CONFINED = replace(DB, confined_to=("node.labels.zone==b",))
SPEC = ServiceSpec(references=(SecretReference("db", "db", "db"),), labels={"team": "red"})
WEB = ServiceRecord(id="w1", name="web", spec=SPEC, created_at=0.0, updated_at=0.0)
WITHOUT_DB = replace(WEB, spec=replace(SPEC, references=()), spec_number=2)
TASK = TaskRecord(
    id=task_id("w1", "n1"), service_id="w1", node_id="n1", state=TaskState.RUNNING, created_at=0.0
)
HOLDS_DB = RolloutRecord(
    id="r", what=RolloutKind.SERVICE, name="web", service_id="w1", spec_number=2, targets=(),
    started_at=0.0, started_by="test", policy=UpdatePolicy(), before_spec_number=1,
    held_specs=(EarlierSpec(1, SPEC),),
)  # fmt: skip
RECEIPT = ReceiptRecord(
    id=receipt_id("db", 1, "n1", "w1"), secret_id="db", version=1, node_id="n1", service_id="w1",
    issued_at=0.0, issued_by="m1",
)  # fmt: skip
ON_WEB, ON_DB, ON_OTHER = (
    SigningPolicyRecord(id=name_id(kind, name), name=name, teams={"red": 1})
    for kind, name in ((Kind.SERVICE, "web"), (Kind.SECRET, "db"), (Kind.SERVICE, "other"))
)
CHECKS, CANNOT_CHECK, UNKNOWN = AgentFacts(True), AgentFacts(False), AgentFacts()


def build_view(*changed: Record, damaged: Record | None = None) -> View:
    """Return an in-memory copy of a store with one node, one secret, one service and one task. The
    records in `changed` replace these or are added to them. The record `damaged` is marked as
    corrupt.
    """
    records = View(str.encode, lambda _kind, record_id: record_id.encode())
    for record in (NODE, DB, WEB, TASK, *changed):
        records.put(Stored(record, 1, 1))
    if damaged is not None:
        records.report_fault(damaged.kind, "altered", damaged.id.encode())
    return records


def get_outcomes(records: View, agent: AgentFacts = UNKNOWN) -> str:
    """Return five letters that say whether the node `n1` may have its service's secret files. G
    means that it is given them, K that it only keeps those that it has, and L that it loses them.

    Each letter is the decision of one code path. In order, these are task placement, an agent's
    session, a request for one secret, a certificate request, and status reporting.
    """
    refusals = (find_refusals(records, path, "n1", agent).get("w1") for path in Path)
    return "".join(
        "G" if refusal is None else "K" if refusal.keeps_files else "L" for refusal in refusals
    )


CASES: dict[str, tuple[Callable[[], View], AgentFacts, str]] = {
    "no rule applies": (build_view, CANNOT_CHECK, "GGGGG"),
    "evicted": (lambda: build_view(EVICTED), UNKNOWN, "LLLLG"),
    "waits for admission": (lambda: build_view(WAITING), UNKNOWN, "KKKKG"),
    "reserved for others": (lambda: build_view(RESERVED), UNKNOWN, "LLLLL"),
    "reserved for it": (
        lambda: build_view(replace(NODE, reserved_for=("team=red",))),
        UNKNOWN,
        "GGGGG",
    ),
    "confined elsewhere": (lambda: build_view(CONFINED), UNKNOWN, "LLLLL"),
    "confined here": (lambda: build_view(CONFINED, IN_ZONE_B), UNKNOWN, "GGGGG"),
    "confined, in the held spec": (
        lambda: build_view(CONFINED, WITHOUT_DB, HOLDS_DB),
        UNKNOWN,
        "LLLLL",
    ),
    "damaged secret": (lambda: build_view(damaged=DB), UNKNOWN, "KKGGG"),
    "damage elsewhere": (
        lambda: build_view(damaged=build_secret_record("other", 1)),
        UNKNOWN,
        "GGGGG",
    ),
    "damaged, and reserved": (lambda: build_view(RESERVED, damaged=DB), UNKNOWN, "LKLLL"),
    "damaged, and confined": (lambda: build_view(CONFINED, damaged=ON_WEB), UNKNOWN, "LKLLL"),
    "damaged service, reserved": (lambda: build_view(RESERVED, damaged=WEB), UNKNOWN, "KKGGG"),
    "policy, no check": (lambda: build_view(ON_WEB), CANNOT_CHECK, "LLLLL"),
    "policy, checked": (lambda: build_view(ON_WEB), CHECKS, "GGGGG"),
    "policy, agent not known": (lambda: build_view(ON_WEB), UNKNOWN, "GGGGG"),
    "policy of its secret": (lambda: build_view(ON_DB), CANNOT_CHECK, "LLLLL"),
    "policy of another": (lambda: build_view(ON_OTHER), CANNOT_CHECK, "GGGGG"),
    "damaged policy": (lambda: build_view(damaged=ON_WEB), CANNOT_CHECK, "KKLGG"),
    "lost policy": (build_view, AgentFacts(False, {"web"}), "LLLLL"),
    "lost policy, checked": (build_view, AgentFacts(True, {"web"}), "GGGGG"),
    "lost policy of another": (build_view, AgentFacts(False, {"other"}), "GGGGG"),
}


@pytest.mark.parametrize("case", CASES)
def test_every_code_path_applies_the_rules_on_which_nodes_may_receive_secrets(case: str):
    records, agent, expected = CASES[case]
    assert get_outcomes(records(), agent) == expected


def test_signing_policy_of_a_secret_does_not_apply_to_a_config_with_the_same_name() -> None:
    config = SecretReference("c1", "db", "db", config=True)
    web = replace(WEB, spec=replace(SPEC, references=(config,)))
    assert get_outcomes(build_view(ON_DB, web), CANNOT_CHECK) == "GGGGG"


@pytest.mark.parametrize(("present", "fate"), [(None, "L"), ({"w1"}, "L"), (set(), "G")])
def test_image_signing_policy_of_a_secret_applies_as_long_as_a_node_may_have_a_copy(present, fate):
    assert (
        get_outcomes(build_view(ON_DB, WITHOUT_DB, RECEIPT), AgentFacts(False, present=present))
        == 5 * fate
    )


def test_image_verifying_agent_is_assumed_to_have_secrets_even_if_it_reports_none() -> None:
    assert AgentFacts(True, present=set()).may_hold("w1")


def test_signing_policy_still_applies_if_the_service_record_is_damaged():
    sent = {"w1": ServiceAssignment("w1", "web", 1, 1, 1, ())}
    assert get_outcomes(build_view(ON_WEB, damaged=WEB), AgentFacts(False, sent=sent)) == "LLLLL"


@pytest.mark.parametrize(
    ("policies", "agent"), [((ON_WEB,), CANNOT_CHECK), ((), AgentFacts(False, {"web"}))]
)
def test_signing_policy_error_suggests_a_volume_only_for_a_direct_secret_request(policies, agent):
    reasons = {
        path: find_refusals(build_view(*policies), path, "n1", agent)["w1"].reason for path in Path
    }
    assert reasons.pop(Path.ISSUE) == delivery.ONLY_VOLUMES
    assert set(reasons.values()) == {delivery.NO_IMAGE_CHECK}


def test_unknown_node_is_denied_secrets() -> None:
    """A node that is missing from the store gets no files, but still appears in reports."""
    records = View(str.encode)
    records.put(Stored(TASK, 1, 1))
    assert get_outcomes(records) == "LLLLG"
    assert delivery.find_node_refusal(records, Path.SESSION, "n1") is not None
    other = replace(TASK, service_id="w2")
    assert find_refusals(records, Path.SESSION, "n1", tasks=[other]).keys() == {"w2"}


def test_permission_to_receive_secrets_is_checked_only_for_running_tasks_by_default() -> None:
    ended = replace(TASK, state=TaskState.SHUTDOWN)
    records = build_view(EVICTED, ended)
    assert delivery.running_tasks(records, "n1") == []
    assert find_refusals(records, Path.SESSION, "n1") == {}
    assert find_refusals(records, Path.SESSION, "n1", tasks=[ended]).keys() == {"w1"}


@pytest.mark.parametrize(
    ("node", "keeps_files"), [(NODE, None), (RESERVED, None), (EVICTED, False), (WAITING, True)]
)
def test_node_is_denied_all_files_only_if_evicted_or_not_yet_readmitted_after_a_restore(
    node, keeps_files
):
    refusal = delivery.find_node_refusal(build_view(node), Path.SESSION, "n1")
    assert (refusal and refusal.keeps_files) is keeps_files
    assert delivery.find_node_refusal(build_view(node), Path.REPORT, "n1") is None


@pytest.mark.parametrize(
    ("changed", "checks_images", "is_taken", "is_chosen"),
    [
        (NODE, False, False, True),
        (EVICTED, True, True, False),
        (RESERVED, True, True, False),
        (replace(NODE, reserved_for=("team=red",)), True, False, True),
        (CONFINED, True, True, False),
        (ON_WEB, True, False, True),
        (ON_WEB, False, True, False),
        (ON_WEB, None, False, False),
        (ON_DB, False, True, False),
        (ON_OTHER, False, False, True),
    ],
)
def test_tasks_are_placed_only_on_nodes_that_may_receive_their_secrets(
    changed, checks_images, is_taken, is_chosen
):
    records, pool = build_view(changed), NodePool()
    node, needs = records.nodes["n1"].record, delivery.needs_of(records, WEB, TASK)
    pool.add(node, checks_images)
    assert bool(delivery.explain_unplaceable(needs, node, checks_images)) is is_taken
    assert delivery.select_nodes(needs, pool, {"n1"}) == ({"n1"} if is_chosen else set())


def test_task_placement_selects_no_node_if_there_are_no_candidates() -> None:
    pool = NodePool()
    pool.add(NODE, True)
    assert delivery.select_nodes(Needs(confined=[DB], has_policy=True), pool, set()) == set()


def test_node_keeps_its_tasks_while_awaiting_admin_approval_after_a_restore() -> None:
    assert delivery.explain_unplaceable(Needs(), WAITING) == ""


def test_secret_restricts_where_a_task_may_run_only_while_the_task_has_the_secret() -> None:
    records = build_view(CONFINED, WITHOUT_DB, HOLDS_DB)
    assert delivery.needs_of(records, WITHOUT_DB, TASK).confined == [CONFINED]
    assert delivery.needs_of(records, WITHOUT_DB).confined == []


def test_damaged_secret_stops_file_updates_only_for_services_that_use_it() -> None:
    assert delivery.is_service_frozen(build_view(damaged=DB), "w1")
    assert not delivery.is_service_frozen(build_view(damaged=build_secret_record("other", 1)), "w1")
    assert not delivery.is_service_frozen(build_view(), "w1")


def test_service_without_labels_is_not_placed_on_a_node_reserved_for_a_label() -> None:
    pool = NodePool()
    pool.add(RESERVED, True)
    assert delivery.select_nodes(Needs(labels={}), pool, {"n1"}) == set()
