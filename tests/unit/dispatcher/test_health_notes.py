"""What an agent says of health: believed for its own tasks and what is in place there, no more."""

from collections.abc import Callable

import msgspec
import pytest

from strongroom.cluster.control.rules import responses
from strongroom.cluster.control.rules.delivery.receipts import receipts_response
from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.features.events.operations import EventFilter, Events
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.service_specs import HealthDraft
from strongroom.cluster.protocol.errors import NoQuorum
from strongroom.cluster.protocol.wire import HealthCheck, HealthReport, OnChangeResult
from strongroom.cluster.seal.keyring import FIRST_FORMAT
from tests.unit.control.lab import ADMIN
from tests.unit.dispatcher.deliveries import PAIR, ack, status
from tests.unit.dispatcher.health_reports import in_place, mounted, notes, report, until, verdict
from tests.unit.dispatcher.lab import DispatchLab, WatchedEngine


async def test_verdict_on_what_is_in_place_is_kept_with_its_moment(lab: DispatchLab) -> None:
    _, service_id, heard = await mounted(lab, "db")
    assert verdict(lab) == (None, "", 0.0)
    lab.clock.advance(5)
    heard.take(report(service_id, lab.key_of("db")))
    await heard.write()
    since = lab.clock.now_s()
    assert verdict(lab) == (True, "", since)
    lab.clock.advance(5)
    failed = report(service_id, lab.key_of("db"), healthy=False, detail="exit status 3")
    heard.take(failed)
    await heard.write()
    assert verdict(lab) == (False, "exit status 3", since + 5)


async def test_same_verdict_again_writes_nothing_and_keeps_its_moment(lab: DispatchLab) -> None:
    _, service_id, heard = await mounted(lab, "db")
    heard.take(report(service_id, lab.key_of("db")))
    await heard.write()
    since, revision = status(lab).health_at, await lab.store.barrier()
    lab.clock.advance(60)
    heard.take(report(service_id, lab.key_of("db")))
    await heard.write()
    assert await lab.store.barrier() == revision
    assert status(lab).health_at == since


async def test_newest_report_stands(lab: DispatchLab) -> None:
    _, service_id, heard = await mounted(lab, "db")
    heard.take(report(service_id, lab.key_of("db")))
    heard.take(report(service_id, lab.key_of("db"), healthy=False, detail="not running"))
    await heard.write()
    assert verdict(lab)[:2] == (False, "not running")


async def test_same_ack_again_keeps_the_verdict(lab: DispatchLab) -> None:
    """An agent that comes back acknowledges what it already had."""
    node_id, service_id, heard = await mounted(lab, "db")
    heard.take(report(service_id, lab.key_of("db")))
    await heard.write()
    before = verdict(lab)
    lab.clock.advance(60)
    again = ack(service_id, lab.key_of("db"), error="disk")
    await lab.receipts.acknowledge(node_id, again, {})
    assert status(lab).error == "disk"
    assert verdict(lab) == before


@pytest.mark.parametrize("what", ["version", "spec"])
async def test_change_resets_the_verdict(lab: DispatchLab, what: str) -> None:
    node_id, service_id, heard = await mounted(lab, "db")
    heard.take(report(service_id, lab.key_of("db")))
    await heard.write()
    changed = ack(service_id, lab.key_of("db"), spec_number=0)
    if what == "version":
        await lab.rotate("db", b"second")
        found = assignments_of(lab.view, node_id)
        await lab.receipts.ensure(node_id, found.values())
        changed = ack(service_id, lab.key_of("db", 2))
    await lab.receipts.acknowledge(node_id, changed, {})
    assert verdict(lab) == (None, "", 0.0)


@pytest.mark.threat("T-36")
async def test_ack_that_contradicts_itself_is_one_change(lab: DispatchLab) -> None:
    """Writes are shared, so one node's nonsense would spoil the acks of others."""
    node_id, service_id, heard = await mounted(lab, "db")
    heard.take(report(service_id, lab.key_of("db")))
    await heard.write()
    said = ack(service_id, lab.key_of("db"), error="disk")
    both = msgspec.structs.replace(said, dropped=(service_id,))
    await lab.receipts.acknowledge(node_id, both, {})
    assert status(lab).error == "disk"


@pytest.mark.threat("T-36")
@pytest.mark.parametrize(
    "change",
    [
        lambda lab, one: msgspec.structs.replace(one, mounted=(lab.key_of("db", 2),)),
        lambda _, one: msgspec.structs.replace(one, mounted=()),
        lambda _, one: msgspec.structs.replace(one, spec_number=2),
    ],
    ids=["versions", "nothing", "spec"],
)
async def test_report_on_what_is_not_in_place_counts_for_nothing(
    lab: DispatchLab, change: Callable[[DispatchLab, HealthReport], HealthReport]
) -> None:
    _, service_id, heard = await mounted(lab, "db")
    truth = report(service_id, lab.key_of("db"))
    heard.take(change(lab, truth))
    await heard.write()
    assert verdict(lab)[0] is None
    heard.take(truth)
    await heard.write()
    assert verdict(lab)[0] is True, "the control"


@pytest.mark.threat("T-36")
async def test_node_speaks_for_its_own_tasks_alone_and_fills_no_memory(lab: DispatchLab) -> None:
    node_id, service_id, own = await mounted(lab, "db")
    stranger = notes(lab, await lab.join("other"))
    lie = report(service_id, lab.key_of("db"), healthy=False, detail="made up")
    stranger.take(lie)
    for number in range(100):
        own.take(report(f"made-up-{number}", lab.key_of("db")))
        own.take(report(service_id, wire.VersionKey(f"made-up-{number}", 1)))
    assert (len(stranger._reports), len(own._reports)) == (0, 0)  # what is kept is the claim
    await stranger.write()
    assert verdict(lab)[0] is None
    notes_of_owner = notes(lab, node_id)
    notes_of_owner.take(lie)
    await notes_of_owner.write()
    assert verdict(lab)[0] is False, "the control: only the owner may say so"


async def test_long_detail_is_cut_and_a_healthy_one_has_none(lab: DispatchLab) -> None:
    _, service_id, heard = await mounted(lab, "db")
    heard.take(report(service_id, lab.key_of("db"), healthy=False, detail="x" * 10_000))
    await heard.write()
    assert verdict(lab)[1] == "x" * 200
    heard.take(report(service_id, lab.key_of("db"), detail="fine"))
    await heard.write()
    assert verdict(lab)[:2] == (True, "")


async def test_removed_task_drops_its_report(lab: DispatchLab) -> None:
    _, service_id, heard = await mounted(lab, "db")
    heard.take(report(service_id, lab.key_of("db")))
    await lab.remove_service("red")
    await heard.write()
    assert len(lab.view.task_statuses) == 0


# --- in a session -------------------------------------------------------------------------------


async def test_report_over_a_session_is_written(lab: DispatchLab) -> None:
    async with lab.talk(await lab.running("db")) as talk:
        service_id = await in_place(lab, talk)
        talk.link.say(report(service_id, lab.key_of("db"), healthy=False, detail="exit status 1"))
        await until(lab, lambda found: found.healthy is False)


async def test_program_that_was_not_notified_is_shown_until_it_is(lab: DispatchLab) -> None:
    events = Events(lab.requests)
    async with lab.talk(await lab.running("db")) as talk:
        service_id = await in_place(lab, talk)
        since = str(lab.store.revision(lab.view.revision))
        for error in ("the command ended with exit status 1", ""):
            talk.link.say(OnChangeResult(service_id, (lab.key_of("db"),), error))
            await until(lab, lambda found, error=error: found.on_change_error == error)
            (service,) = (stored.record for stored in lab.view.services.values())
            (task,) = responses.describe_tasks(lab.view, service)
            assert task["error"] == (error and f"not notified of its files: {error}")
            assert responses.describe_service(lab.view, service)["tasks_failing"] == bool(error)
        stream = await events.open(
            lambda: ADMIN, EventFilter(types=frozenset({"service"})), since=since
        )
        told = [line["attributes"] async for line in stream if "type" in line]
        assert [one["on_change_error.new"] for one in told] == [
            "the command ended with exit status 1", "",
        ]  # fmt: skip


async def test_containers_that_see_the_files_are_named(lab: DispatchLab) -> None:
    async with lab.talk(await lab.running("db")) as talk:
        service_id = await in_place(lab, talk)
        use = wire.VolumeUse("shop_db", ("3f2a9c81d0e4",), "the tmpfs is full")
        talk.link.say(wire.VolumeReport(service_id, (use,)))
        await until(lab, lambda found: bool(found.volumes))
        (service,) = (stored.record for stored in lab.view.services.values())
        (task,) = responses.describe_tasks(lab.view, service)
        shown = {"name": "shop_db", "containers": ["3f2a9c81d0e4"], "error": "the tmpfs is full"}
        assert task["volumes"] == [shown]
        assert task["error"] == "volume shop_db: the tmpfs is full"
        assert responses.describe_service(lab.view, service)["tasks_failing"] == 1
        (receipt,) = (one.record for one in lab.view.receipts.values())
        assert receipts_response(lab.view, [receipt])[0]["volumes"] == [shown]
        talk.link.say(wire.VolumeReport(service_id, ()))
        await until(lab, lambda found: not found.volumes)


async def test_node_fills_no_manager_with_names_of_containers(lab: DispatchLab) -> None:
    _, service_id, heard = await mounted(lab, "db")
    use = wire.VolumeUse("v" * 10_000, ("c" * 10_000,) * 1_000, "e" * 10_000)
    heard.take(wire.VolumeReport(service_id, (use,) * 1_000))
    await heard.write()
    assert len(msgspec.msgpack.encode(status(lab))) < 100_000


async def test_other_versions_end_the_result_of_on_change(lab: DispatchLab) -> None:
    """The agent notifies again after each change."""
    node_id, service_id, heard = await mounted(lab, "db")
    heard.take(OnChangeResult(service_id, (lab.key_of("db"),), "no program handles SIGHUP"))
    await heard.write()
    await lab.receipts.acknowledge(node_id, ack(service_id, lab.key_of("db")), {})
    assert status(lab).on_change_error == "no program handles SIGHUP"
    await lab.receipts.acknowledge(node_id, ack(service_id), {})
    assert status(lab).on_change_error == ""


async def test_another_spec_ends_the_result_of_on_change(lab: DispatchLab) -> None:
    """It may notify in another way, or not at all; the agent repeats what still holds."""
    node_id, service_id, heard = await mounted(lab, "db")
    failed = OnChangeResult(service_id, (lab.key_of("db"),), "no program handles SIGHUP")
    heard.take(failed)
    await heard.write()
    await lab.receipts.acknowledge(node_id, ack(service_id, lab.key_of("db"), spec_number=0), {})
    assert status(lab).on_change_error == ""
    heard.take(failed)
    await heard.write()
    assert status(lab).on_change_error == "no program handles SIGHUP"


async def test_task_that_returns_to_a_node_begins_without_results(lab: DispatchLab) -> None:
    node_id, service_id, heard = await mounted(lab, "db")
    heard.take(OnChangeResult(service_id, (lab.key_of("db"),), "no program handles SIGHUP"))
    heard.take(report(service_id, lab.key_of("db"), healthy=False))
    await heard.write()
    await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, (), (service_id,)), {})
    await lab.receipts.ensure(node_id, assignments_of(lab.view, node_id).values())
    await lab.receipts.acknowledge(node_id, ack(service_id, lab.key_of("db")), {})
    assert status(lab).on_change_error == ""
    assert status(lab).healthy is None


@pytest.mark.parametrize("stores", [FIRST_FORMAT], indirect=True)
async def test_result_of_on_change_waits_for_the_upgrade(lab: DispatchLab) -> None:
    """Managers of 0.1.0 would lose the field."""
    _, service_id, heard = await mounted(lab, "db")
    heard.take(OnChangeResult(service_id, (lab.key_of("db"),), "no program handles SIGHUP"))
    heard.take(report(service_id, lab.key_of("db")))
    await heard.write()
    assert status(lab).on_change_error == ""
    assert status(lab).healthy is True


async def test_report_waits_for_the_engine_and_the_session_lives_on(
    lab: DispatchLab, engine: WatchedEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with lab.talk(await lab.running("db")) as talk:
        service_id = await in_place(lab, talk)
        refused = 0
        transact = engine._engine.transact  # the port of the test

        async def refuse_once(*args: object, **kwargs: object) -> object:
            nonlocal refused
            refused += 1
            if refused == 1:
                raise NoQuorum
            return await transact(*args, **kwargs)  # type: ignore[arg-type]  # passed on as it came

        monkeypatch.setattr(engine, "transact", refuse_once)
        talk.link.say(report(service_id, lab.key_of("db")))
        await until(lab, lambda found: found.healthy is True)
        assert refused > 1
        await talk.heard()


# --- what nodes and operators are shown ---------------------------------------------------------


@pytest.mark.parametrize(
    ("draft", "check"),
    [
        (
            HealthDraft(command=("/bin/check",), interval_s=2.0),
            HealthCheck("exec", ("/bin/check",), "", 2.0, 5.0, 3),
        ),
        (
            HealthDraft(url="http://localhost:1/", retries=1),
            HealthCheck("http", (), "http://localhost:1/", 1.0, 5.0, 1),
        ),
        (HealthDraft(process=True), HealthCheck("process", (), "", 1.0, 5.0, 3)),
        (None, None),
    ],
)
async def test_check_is_part_of_the_assignment(
    lab: DispatchLab, draft: HealthDraft | None, check: HealthCheck | None
) -> None:
    node_id = await lab.join("one")
    await lab.service("red", health=draft)
    await lab.settle(lab.duty())
    (found,) = assignments_of(lab.view, node_id).values()
    assert found.health == check


async def test_health_is_shown_with_each_task(lab: DispatchLab) -> None:
    node_id = await lab.join("one")
    red = await lab.service("red", health=HealthDraft(process=True))
    await lab.settle(lab.duty())

    def shown() -> tuple[object, ...]:
        (task,) = responses.describe_tasks(lab.view, red.record)
        return task["health"], task["health_detail"], task["health_since"]

    assert shown() == ("unknown", "", None)
    await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, ack(red.record.id).services), {})
    assert shown() == ("unknown", "", None)
    heard = notes(lab, node_id)
    heard.take(report(red.record.id, healthy=False, detail="not running"))
    await heard.write()
    assert shown()[:2] == ("unhealthy", "not running")
    assert str(shown()[2]).endswith("Z")
    heard.take(report(red.record.id))
    await heard.write()
    assert shown()[:2] == ("healthy", "")


async def test_task_of_a_service_without_a_check_has_no_health(lab: DispatchLab) -> None:
    await lab.join("one")
    red = await lab.service("red")
    await lab.settle(lab.duty())
    (task,) = responses.describe_tasks(lab.view, red.record)
    assert task["health"] == ""
