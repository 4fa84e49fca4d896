"""Names, uids and gids of services."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.control.operations import services
from strongroom.cluster.control.operations.upgrade import ALIVE_PREFIX, Upgrade, liveness_value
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
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.service_ids import IdRange
from strongroom.cluster.seal.keyring import FIRST_FORMAT
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import (
    NodeState,
    OperatorRecord,
    OperatorRole,
    name_id,
)
from tests.harness.components.stores import sqlite_lab
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, MANAGER, ControlLab, drafted, operator

RED = {"team": "red"}
BLUE = {"team": "blue"}
BEA = operator("bea", Role.DEPLOYER, team="blue")
BOB = operator("bob", Role.DEPLOYER, team="blue")
OUTSIDE = [{"uid": 1_000}, {"uid": 19_999}, {"uid": 60_000}, {"uid": 21_000, "gid": 27}]


@pytest.fixture
async def lab(lab: ControlLab) -> ControlLab:
    """A cluster that two teams share."""
    return await shared(lab)


async def shared(lab: ControlLab) -> ControlLab:
    for name in ("bea", "bob"):
        blue = OperatorRecord(id=name, role=OperatorRole.DEPLOYER, labels=BLUE, created_at=0.0)
        await lab.write(blue)
    return lab


async def removed(lab: ControlLab, name: str = "pay", **labels: str) -> None:
    """Have one of team blue make a service and remove it."""
    draft = drafted(name, labels={**BLUE, **labels}, uid=None)
    await lab.services.create(lab.context(BEA), draft)
    await lab.services.remove(lab.context(BEA), name)


@pytest.mark.threat("T-65")
async def test_name_of_a_removed_service_is_refused_as_one_in_use(lab: ControlLab) -> None:
    await removed(lab)
    await lab.service("used", labels=BLUE)
    told = set()
    for name in ("pay", "used"):
        with pytest.raises(AlreadyExists) as refused:
            await lab.services.create(lab.context(DEPLOYER), drafted(name, labels=RED, uid=None))
        told.add(refused.value.message.replace(name, "X"))
    assert len(told) == 1
    assert lab.services.names.list(DEPLOYER)["names"] == []
    with pytest.raises(PermissionDenied):
        await lab.services.names.give_up(lab.context(DEPLOYER), "pay")


async def test_team_has_its_name_again_without_a_further_step(lab: ControlLab) -> None:
    await removed(lab)
    await lab.services.create(lab.context(BOB), drafted("pay", labels=BLUE, uid=None))
    assert lab.services.names.list(BEA)["names"] == []
    assert lab.services.inspect(BEA, "pay")["name"] == "pay"


async def test_kept_names_are_listed_for_whom_they_are_kept(lab: ControlLab) -> None:
    for name in ("pay", "api", "web"):
        await removed(lab, name, env=name)
    (first, *_) = lab.services.names.list(BOB)["names"]
    since = first.pop("removed_at")
    assert str(since).startswith("20")
    assert first == {"name": "api", "labels": {**BLUE, "env": "api"}, "taken_by": BEA.name}
    page = lab.services.names.list(AUDITOR, limit=2)
    assert [entry["name"] for entry in page["names"]] == ["api", "pay"]
    page = lab.services.names.list(AUDITOR, limit=2, after=str(page["next"]))
    assert [entry["name"] for entry in page["names"]] == ["web"]
    assert page["next"] is None


async def test_name_that_was_given_up_is_everybodys(lab: ControlLab) -> None:
    await removed(lab)
    await lab.services.names.give_up(lab.context(BOB), "pay")
    await lab.services.create(lab.context(DEPLOYER), drafted("pay", labels=RED, uid=None))
    with pytest.raises(Conflict, match="remove the service first"):
        await lab.services.names.give_up(lab.context(DEPLOYER), "pay")
    with pytest.raises(NotFound):
        await lab.services.names.give_up(lab.context(), "never")


async def test_admin_has_any_name(lab: ControlLab) -> None:
    await removed(lab)
    await removed(lab, "api")
    await lab.services.names.give_up(lab.context(ADMIN), "api")
    await lab.service("pay", labels=RED)
    assert lab.services.names.list(AUDITOR)["names"] == []


async def test_name_goes_along_when_a_service_changes_hands(lab: ControlLab) -> None:
    await lab.services.create(lab.context(BEA), drafted("pay", labels=BLUE, uid=None))
    await lab.services.update(lab.context(), "pay", drafted("pay", labels=RED, uid=None))
    await lab.services.remove(lab.context(DEPLOYER), "pay")
    with pytest.raises(AlreadyExists):
        await lab.services.create(lab.context(BEA), drafted("pay", labels=BLUE, uid=None))
    await lab.services.create(lab.context(DEPLOYER), drafted("pay", labels=RED, uid=None))


@pytest.mark.threat("T-65")
async def test_nobody_takes_names_without_end(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Living and kept ones count for who took them; one that is given up does not."""
    monkeypatch.setattr(services, "MAX_NAMES", 2)
    await removed(lab, "kept")
    await lab.services.create(lab.context(BEA), drafted("living", labels=BLUE, uid=None))
    third = drafted("third", labels=BLUE, uid=None)
    with pytest.raises(Conflict, match="names --give-up"):
        await lab.services.create(lab.context(BEA), third)
    await lab.services.create(lab.context(BEA), drafted("kept", labels=BLUE, uid=None))
    await lab.services.remove(lab.context(BEA), "kept")
    await lab.services.create(lab.context(BOB), drafted("bobs", labels=BLUE, uid=None))
    await lab.services.names.give_up(lab.context(BEA), "kept")
    await lab.services.create(lab.context(BEA), third)


async def test_service_from_before_the_upgrade_leaves_its_name_to_its_labels(
    tmp_path: Path, seed: int
) -> None:
    async with sqlite_lab(tmp_path, seed, FIRST_FORMAT) as stores:
        lab = ControlLab(stores, await stores.open("m1"))
        await lab.initialise()
        await shared(lab)
        await lab.services.create(lab.context(BEA), drafted("pay", labels=BLUE, uid=None))
        sign = liveness_value(ManagerId(MANAGER))
        await stores.engine.campaign(f"{ALIVE_PREFIX}{MANAGER}", sign, 5.0)
        await Upgrade(lab.requests).finish(lab.context())
        await lab.services.remove(lab.context(BOB), "pay")
        (kept,) = lab.services.names.list(BEA)["names"]
        assert kept["taken_by"] == BOB.name
        with pytest.raises(AlreadyExists):
            await lab.services.create(lab.context(DEPLOYER), drafted("pay", labels=RED, uid=None))


async def test_before_the_upgrade_is_finished_names_are_free_at_once(
    tmp_path: Path, seed: int
) -> None:
    async with sqlite_lab(tmp_path, seed, FIRST_FORMAT) as stores:
        lab = ControlLab(stores, await stores.open("m1"))
        await lab.initialise()
        await shared(lab)
        await removed(lab)
        assert lab.view.names.get(name_id(Kind.SERVICE, "pay")) is None
        await lab.services.create(lab.context(DEPLOYER), drafted("pay", labels=RED, uid=None))


def ids(lab: ControlLab, name: str = "web") -> tuple[int, int]:
    stored = lab.view.service_by_name(name)
    assert stored is not None
    return stored.record.spec.uid, stored.record.spec.gid


async def from_before(lab: ControlLab, uid: int, gid: int, **fields: object) -> None:
    """Have a service `web` with ids that nobody would be given now."""
    stored = await lab.service("web", **fields)
    spec = msgspec.structs.replace(stored.record.spec, uid=uid, gid=gid)
    await lab.write(msgspec.structs.replace(stored.record, spec=spec))


async def test_services_without_an_id_get_one_of_their_own(
    lab: ControlLab, second: ControlLab
) -> None:
    """Also when two managers decide at the same time."""
    await asyncio.gather(
        *(
            (lab, second)[number % 2].services.create(
                lab.context(), ServiceDraft(name=f"s{number}")
            )
            for number in range(20)
        )
    )
    await lab.store.barrier()
    given = [ids(lab, f"s{number}") for number in range(20)]
    assert all(uid == gid and uid in IdRange() for uid, gid in given)
    assert len(set(given)) == len(given)


async def test_what_the_first_release_said_for_no_id_means_none(lab: ControlLab) -> None:
    await lab.services.create(lab.context(), drafted("web", uid=65_534, gid=65_534))
    uid, gid = ids(lab)
    assert uid == gid
    assert uid in IdRange()


@pytest.mark.threat("T-61")
@pytest.mark.parametrize("asked", OUTSIDE)
async def test_ids_outside_the_range_are_refused(lab: ControlLab, asked: dict[str, int]) -> None:
    with pytest.raises(InvalidRequest, match=r"outside 20000-59999.*omit --[ug]id"):
        await lab.services.create(lab.context(DEPLOYER), drafted("web", labels=RED, **asked))
    await lab.service("web", labels=RED)
    with pytest.raises(InvalidRequest, match="outside"):
        await lab.services.update(lab.context(DEPLOYER), "web", drafted("web", labels=RED, **asked))


@pytest.mark.parametrize(
    ("number", "reason"),
    [(2**32 - 1, 'means "unchanged"'), (-1, 'means "unchanged"'), (2**32, "range from 0 to")],
)
async def test_numbers_that_are_no_id_are_called_so(
    lab: ControlLab, number: int, reason: str
) -> None:
    await lab.secret("db")
    owned = drafted("web", references=(ReferenceDraft(source="db", gid=number),))
    for draft in (drafted("web", uid=number), drafted("web", gid=number), owned):
        with pytest.raises(InvalidRequest, match=f"there is no [ug]id {number}.*{reason}"):
            await lab.services.create(lab.context(), draft)


async def test_a_service_keeps_the_ids_it_has(lab: ControlLab) -> None:
    await from_before(lab, 70, 71)
    await lab.services.update(lab.context(), "web", drafted("web", uid=70, gid=71, replicas=2))
    await lab.services.update(lab.context(), "web", drafted("web", uid=None, replicas=3))
    assert ids(lab) == (70, 71)


@pytest.mark.threat("T-61")
async def test_a_gid_from_before_does_not_become_the_uid(lab: ControlLab) -> None:
    await from_before(lab, 70, 1_000)
    with pytest.raises(InvalidRequest, match="outside"):
        await lab.services.update(lab.context(), "web", drafted("web", uid=1_000, gid=1_000))


async def test_any_id_will_do_where_nodes_are_given_volumes(lab: ControlLab) -> None:
    node_id = await lab.join("n1")
    await lab.state(node_id, NodeState.READY, mounts="given")
    await lab.services.create(lab.context(), drafted("web", uid=999, gid=999))
    assert ids(lab) == (999, 999)


@pytest.mark.parametrize(
    "text", ["", "5", "20000", "200-300", "30000-20000", "a-b", "1-99999999999"]
)
def test_ranges_that_are_none_are_refused(text: str) -> None:
    with pytest.raises(InvalidRequest, match="FIRST-LAST"):
        IdRange.parse(text)


def test_nobody_is_in_no_range() -> None:
    assert 65_533 in IdRange.parse("60000-70000")
    assert 65_534 not in IdRange.parse("60000-70000")


async def test_status_names_services_whose_commands_may_not_run(lab: ControlLab) -> None:
    """To whom they are in reach, with the command that helps."""
    check = HealthDraft(command=("/bin/check",))
    await from_before(lab, 70, 70, health=check, labels={"team": "blue"})
    await lab.join("n1")
    await lab.service("fine", health=check, labels=RED)
    assert not list(findings(lab.view, DEPLOYER))
    (found,) = findings(lab.view, ADMIN)
    why = str(found["why"])
    assert "0.1.0: web; run `strongroom service update web --uid " in why
    number = int(why.split("--uid ")[1].split(maxsplit=1)[0])
    draft = drafted("web", uid=number, gid=number, health=check)
    await lab.services.update(lab.context(), "web", draft)
    assert not list(findings(lab.view, ADMIN))
