"""Tests how the names of removed services stay reserved, and how uids and gids are assigned."""

import asyncio

import msgspec
import pytest

from strongroom.cluster.control.operations import services
from strongroom.cluster.control.policy import Role
from strongroom.cluster.control.rules.services.user_ids import findings
from strongroom.cluster.protocol.api.service_specs import HealthDraft, ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    Conflict,
    InvalidRequest,
    NotFound,
    PermissionDenied,
)
from strongroom.cluster.protocol.service_ids import IdRange
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import (
    NodeState,
    OperatorRecord,
    OperatorRole,
    name_id,
)
from tests.unit.control.lab import (
    ADMIN,
    AUDITOR,
    DEPLOYER,
    ControlLab,
    build_operator,
    build_service_draft,
)

RED = {"team": "red"}
BLUE = {"team": "blue"}
BEA = build_operator("bea", Role.DEPLOYER, team="blue")
BOB = build_operator("bob", Role.DEPLOYER, team="blue")
OUTSIDE = [{"uid": 1_000}, {"uid": 19_999}, {"uid": 60_000}, {"uid": 21_000, "gid": 27}]


@pytest.fixture
async def lab(lab: ControlLab) -> ControlLab:
    """A test cluster with operators in the deployer role for two teams, red and blue."""
    return await add_blue_deployers(lab)


async def add_blue_deployers(lab: ControlLab) -> ControlLab:
    for name in ("bea", "bob"):
        blue = OperatorRecord(id=name, role=OperatorRole.DEPLOYER, labels=BLUE, created_at=0.0)
        await lab.write(blue)
    return lab


async def create_and_remove_service(lab: ControlLab, name: str = "pay", **labels: str) -> None:
    """Create a service as a deployer of team blue and remove it again, which leaves its name
    reserved.
    """
    draft = build_service_draft(name, labels={**BLUE, **labels}, uid=None)
    await lab.services.create(lab.context(BEA), draft)
    await lab.services.remove(lab.context(BEA), name)


@pytest.mark.threat("T-65")
async def test_removed_services_name_is_refused_to_other_teams_as_if_in_use(lab: ControlLab):
    await create_and_remove_service(lab)
    await lab.create_service("used", labels=BLUE)
    messages = set()
    for name in ("pay", "used"):
        with pytest.raises(AlreadyExists) as refused:
            await lab.services.create(
                lab.context(DEPLOYER), build_service_draft(name, labels=RED, uid=None)
            )
        messages.add(refused.value.message.replace(name, "X"))
    assert len(messages) == 1
    assert lab.services.names.list(DEPLOYER)["names"] == []
    with pytest.raises(PermissionDenied):
        await lab.services.names.give_up(lab.context(DEPLOYER), "pay")


async def test_team_can_reuse_the_name_of_its_removed_service(lab: ControlLab) -> None:
    await create_and_remove_service(lab)
    await lab.services.create(lab.context(BOB), build_service_draft("pay", labels=BLUE, uid=None))
    assert lab.services.names.list(BEA)["names"] == []
    assert lab.services.inspect(BEA, "pay")["name"] == "pay"


async def test_owning_team_and_auditors_can_list_the_names_of_removed_services(
    lab: ControlLab,
):
    for name in ("pay", "api", "web"):
        await create_and_remove_service(lab, name, env=name)
    (first, *_) = lab.services.names.list(BOB)["names"]
    since = first.pop("removed_at")
    assert str(since).startswith("20")
    assert first == {"name": "api", "labels": {**BLUE, "env": "api"}, "taken_by": BEA.name}
    page = lab.services.names.list(AUDITOR, limit=2)
    assert [entry["name"] for entry in page["names"]] == ["api", "pay"]
    page = lab.services.names.list(AUDITOR, limit=2, after=str(page["next"]))
    assert [entry["name"] for entry in page["names"]] == ["web"]
    assert page["next"] is None


async def test_released_service_name_is_available_to_other_teams(lab: ControlLab) -> None:
    await create_and_remove_service(lab)
    await lab.services.names.give_up(lab.context(BOB), "pay")
    await lab.services.create(
        lab.context(DEPLOYER), build_service_draft("pay", labels=RED, uid=None)
    )
    with pytest.raises(Conflict, match="remove the service first"):
        await lab.services.names.give_up(lab.context(DEPLOYER), "pay")
    with pytest.raises(NotFound):
        await lab.services.names.give_up(lab.context(), "never")


async def test_admin_can_free_or_reuse_the_name_of_any_removed_service(lab: ControlLab) -> None:
    await create_and_remove_service(lab)
    await create_and_remove_service(lab, "api")
    await lab.services.names.give_up(lab.context(ADMIN), "api")
    await lab.create_service("pay", labels=RED)
    assert lab.services.names.list(AUDITOR)["names"] == []


async def test_only_the_team_that_last_owned_a_removed_service_can_reuse_its_name(lab: ControlLab):
    await lab.services.create(lab.context(BEA), build_service_draft("pay", labels=BLUE, uid=None))
    await lab.services.update(
        lab.context(), "pay", build_service_draft("pay", labels=RED, uid=None)
    )
    await lab.services.remove(lab.context(DEPLOYER), "pay")
    with pytest.raises(AlreadyExists):
        await lab.services.create(
            lab.context(BEA), build_service_draft("pay", labels=BLUE, uid=None)
        )
    await lab.services.create(
        lab.context(DEPLOYER), build_service_draft("pay", labels=RED, uid=None)
    )


@pytest.mark.threat("T-65")
async def test_service_names_per_operator_are_limited(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A removed service's name stays reserved, so without a limit one operator could hoard names.
    Both existing services and reserved names count toward the limit. Giving up a reserved name
    makes room for another.
    """
    monkeypatch.setattr(services, "MAX_NAMES", 2)
    await create_and_remove_service(lab, "kept")
    await lab.services.create(
        lab.context(BEA), build_service_draft("living", labels=BLUE, uid=None)
    )
    third = build_service_draft("third", labels=BLUE, uid=None)
    with pytest.raises(Conflict, match="names --give-up"):
        await lab.services.create(lab.context(BEA), third)
    await lab.services.create(lab.context(BEA), build_service_draft("kept", labels=BLUE, uid=None))
    await lab.services.remove(lab.context(BEA), "kept")
    await lab.services.create(lab.context(BOB), build_service_draft("bobs", labels=BLUE, uid=None))
    await lab.services.names.give_up(lab.context(BEA), "kept")
    await lab.services.create(lab.context(BEA), third)


async def test_name_that_an_early_release_stored_without_its_taker_is_reserved_too(
    lab: ControlLab,
) -> None:
    await add_blue_deployers(lab)
    await lab.services.create(lab.context(BEA), build_service_draft("pay", labels=BLUE, uid=None))
    name = lab.view.names[name_id(Kind.SERVICE, "pay")].record
    await lab.write(msgspec.structs.replace(name, taken_by=""))
    await lab.services.remove(lab.context(BOB), "pay")
    (kept,) = lab.services.names.list(BEA)["names"]
    assert kept["taken_by"] == BOB.name
    with pytest.raises(AlreadyExists):
        await lab.services.create(
            lab.context(DEPLOYER), build_service_draft("pay", labels=RED, uid=None)
        )


def get_ids(lab: ControlLab, name: str = "web") -> tuple[int, int]:
    stored = lab.view.service_by_name(name)
    assert stored is not None
    return stored.record.spec.uid, stored.record.spec.gid


async def create_legacy_service(lab: ControlLab, uid: int, gid: int, **fields: object) -> None:
    """Create the service `web`, and write `uid` and `gid` directly into its record without
    validation. This simulates a service from an older release, which accepted a wider range of ids.
    """
    stored = await lab.create_service("web", **fields)
    spec = msgspec.structs.replace(stored.record.spec, uid=uid, gid=gid)
    await lab.write(msgspec.structs.replace(stored.record, spec=spec))


async def test_services_created_concurrently_get_distinct_uids(lab: ControlLab, second: ControlLab):
    cluster = lab.view.cluster[CLUSTER_ID].record  # in so narrow a range, draws collide
    await lab.write(
        msgspec.structs.replace(cluster, first_service_id=20_000, last_service_id=20_039)
    )
    await second.store.barrier()
    await asyncio.gather(
        *(
            (lab, second)[number % 2].services.create(
                lab.context(), ServiceDraft(name=f"s{number}")
            )
            for number in range(20)
        )
    )
    await lab.store.barrier()
    given = [get_ids(lab, f"s{number}") for number in range(20)]
    assert all(uid == gid and uid in IdRange() for uid, gid in given)
    assert len(set(given)) == len(given)


async def test_service_that_requests_the_old_default_uid_65534_is_assigned_another_uid(
    lab: ControlLab,
):
    await lab.services.create(lab.context(), build_service_draft("web", uid=65_534, gid=65_534))
    uid, gid = get_ids(lab)
    assert uid == gid
    assert uid in IdRange()


@pytest.mark.threat("T-61")
@pytest.mark.parametrize("fields", OUTSIDE)
async def test_uid_or_gid_outside_the_allowed_range_is_refused(
    lab: ControlLab, fields: dict[str, int]
):
    with pytest.raises(InvalidRequest, match=r"outside 20000-59999.*omit --[ug]id"):
        await lab.services.create(
            lab.context(DEPLOYER), build_service_draft("web", labels=RED, **fields)
        )
    await lab.create_service("web", labels=RED)
    with pytest.raises(InvalidRequest, match="outside"):
        await lab.services.update(
            lab.context(DEPLOYER), "web", build_service_draft("web", labels=RED, **fields)
        )


@pytest.mark.parametrize(
    ("number", "reason"),
    [(2**32 - 1, 'means "unchanged"'), (-1, 'means "unchanged"'), (2**32, "range from 0 to")],
)
async def test_impossible_uid_or_gid_is_refused_with_the_reason(
    lab: ControlLab, number: int, reason: str
) -> None:
    await lab.create_secret("db")
    owned = build_service_draft("web", references=(ReferenceDraft(source="db", gid=number),))
    for draft in (
        build_service_draft("web", uid=number),
        build_service_draft("web", gid=number),
        owned,
    ):
        with pytest.raises(InvalidRequest, match=f"there is no [ug]id {number}.*{reason}"):
            await lab.services.create(lab.context(), draft)


async def test_service_update_keeps_a_legacy_uid_and_gid_outside_the_allowed_range(lab: ControlLab):
    await create_legacy_service(lab, 70, 71)
    await lab.services.update(
        lab.context(), "web", build_service_draft("web", uid=70, gid=71, replicas=2)
    )
    await lab.services.update(
        lab.context(), "web", build_service_draft("web", uid=None, replicas=3)
    )
    assert get_ids(lab) == (70, 71)


@pytest.mark.threat("T-61")
async def test_out_of_range_uid_is_refused_even_if_the_service_already_has_that_number_as_gid(
    lab: ControlLab,
):
    await create_legacy_service(lab, 70, 1_000)
    with pytest.raises(InvalidRequest, match="outside"):
        await lab.services.update(
            lab.context(), "web", build_service_draft("web", uid=1_000, gid=1_000)
        )


async def test_uid_range_is_not_enforced_if_agents_do_not_create_their_own_mounts(lab: ControlLab):
    node_id = await lab.join("n1")
    await lab.set_node_state(node_id, NodeState.READY, mounts="given")
    await lab.services.create(lab.context(), build_service_draft("web", uid=999, gid=999))
    assert get_ids(lab) == (999, 999)


@pytest.mark.parametrize(
    "text", ["", "5", "20000", "200-300", "30000-20000", "a-b", "1-99999999999"]
)
def test_invalid_id_ranges_are_refused(text: str) -> None:
    with pytest.raises(InvalidRequest, match="FIRST-LAST"):
        IdRange.parse(text)


def test_id_range_always_excludes_uid_65534() -> None:
    assert 65_533 in IdRange.parse("60000-70000")
    assert 65_534 not in IdRange.parse("60000-70000")


async def test_status_warns_of_a_service_whose_health_check_runs_under_an_out_of_range_uid(
    lab: ControlLab,
):
    """Release 0.1.0 accepted uids outside today's allowed range, so an upgraded cluster may still
    have a service with such a uid. The warning gives the command that fixes it, and is shown only
    to operators who may see that service.
    """
    check = HealthDraft(command=("/bin/check",))
    await create_legacy_service(lab, 70, 70, health=check, labels={"team": "blue"})
    await lab.join("n1")
    await lab.create_service("fine", health=check, labels=RED)
    assert not list(findings(lab.view, DEPLOYER))
    (found,) = findings(lab.view, ADMIN)
    why = str(found["why"])
    assert ": web; run `strongroom service update web --uid " in why
    number = int(why.split("--uid ")[1].split(maxsplit=1)[0])
    draft = build_service_draft("web", uid=number, gid=number, health=check)
    await lab.services.update(lab.context(), "web", draft)
    assert not list(findings(lab.view, ADMIN))
