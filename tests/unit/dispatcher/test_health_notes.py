"""An agent's health report is accepted only for its own tasks and their mounted secret versions."""

from collections.abc import Callable

import msgspec
import pytest

from strongroom.cluster.control.rules import responses
from strongroom.cluster.control.rules.delivery.receipts import describe_receipt
from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.features.events.operations import EventFilter, Events
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.service_specs import HealthDraft
from strongroom.cluster.protocol.errors import NoQuorum
from strongroom.cluster.protocol.wire import HealthCheck, HealthReport, OnChangeResult
from tests.unit.control.lab import ADMIN
from tests.unit.dispatcher.deliveries import PAIR, build_ack, get_task_status
from tests.unit.dispatcher.health_reports import (
    acknowledge_snapshot,
    build_health_notes,
    build_health_report,
    get_health,
    mount_service,
    wait_for_status,
)
from tests.unit.dispatcher.lab import DispatchLab, WatchedEngine


async def test_health_report_is_stored_with_its_time(lab: DispatchLab) -> None:
    _, service_id, notes = await mount_service(lab, "db")
    assert get_health(lab) == (None, "", 0.0)
    lab.clock.advance(5)
    notes.take(build_health_report(service_id, lab.key_of("db")))
    await notes.write()
    since = lab.clock.now_s()
    assert get_health(lab) == (True, "", since)
    lab.clock.advance(5)
    failed = build_health_report(
        service_id, lab.key_of("db"), healthy=False, detail="exit status 3"
    )
    notes.take(failed)
    await notes.write()
    assert get_health(lab) == (False, "exit status 3", since + 5)


async def test_repeated_health_report_writes_nothing(lab: DispatchLab) -> None:
    _, service_id, notes = await mount_service(lab, "db")
    notes.take(build_health_report(service_id, lab.key_of("db")))
    await notes.write()
    since, revision = get_task_status(lab).health_at, await lab.store.barrier()
    lab.clock.advance(60)
    notes.take(build_health_report(service_id, lab.key_of("db")))
    await notes.write()
    assert await lab.store.barrier() == revision
    assert get_task_status(lab).health_at == since


async def test_newest_health_report_wins(lab: DispatchLab) -> None:
    _, service_id, notes = await mount_service(lab, "db")
    notes.take(build_health_report(service_id, lab.key_of("db")))
    notes.take(
        build_health_report(service_id, lab.key_of("db"), healthy=False, detail="not running")
    )
    await notes.write()
    assert get_health(lab)[:2] == (False, "not running")


async def test_repeated_ack_keeps_the_health_status(lab: DispatchLab) -> None:
    """After reconnecting, an agent acknowledges the same files again. Nothing has changed for the
    service, so the result of its last health check must be kept.
    """
    node_id, service_id, notes = await mount_service(lab, "db")
    notes.take(build_health_report(service_id, lab.key_of("db")))
    await notes.write()
    before = get_health(lab)
    lab.clock.advance(60)
    again = build_ack(service_id, lab.key_of("db"), error="disk")
    await lab.receipts.acknowledge(node_id, again, {})
    assert get_task_status(lab).error == "disk"
    assert get_health(lab) == before


@pytest.mark.parametrize("what", ["version", "spec"])
async def test_new_version_or_spec_resets_the_health_status(lab: DispatchLab, what: str) -> None:
    node_id, service_id, notes = await mount_service(lab, "db")
    notes.take(build_health_report(service_id, lab.key_of("db")))
    await notes.write()
    changed = build_ack(service_id, lab.key_of("db"), spec_number=0)
    if what == "version":
        await lab.rotate("db", b"second")
        found = assignments_of(lab.view, node_id)
        await lab.receipts.ensure(node_id, found.values())
        changed = build_ack(service_id, lab.key_of("db", 2))
    await lab.receipts.acknowledge(node_id, changed, {})
    assert get_health(lab) == (None, "", 0.0)


@pytest.mark.threat("T-36")
async def test_self_contradictory_ack_from_a_node_is_stored_without_raising(lab: DispatchLab):
    """The manager stores the acknowledgements of several nodes in one transaction. If a
    contradictory one made it fail, a single node could keep the others' from being stored.
    """
    node_id, service_id, notes = await mount_service(lab, "db")
    notes.take(build_health_report(service_id, lab.key_of("db")))
    await notes.write()
    message = build_ack(service_id, lab.key_of("db"), error="disk")
    both = msgspec.structs.replace(message, dropped=(service_id,))
    await lab.receipts.acknowledge(node_id, both, {})
    assert get_task_status(lab).error == "disk"


@pytest.mark.threat("T-36")
@pytest.mark.parametrize(
    "change",
    [
        lambda lab, original: msgspec.structs.replace(original, mounted=(lab.key_of("db", 2),)),
        lambda _, original: msgspec.structs.replace(original, mounted=()),
        lambda _, original: msgspec.structs.replace(original, spec_number=2),
    ],
    ids=["versions", "nothing", "spec"],
)
async def test_health_report_is_ignored_if_it_is_about_settings_or_secret_versions_not_in_use(
    lab: DispatchLab, change: Callable[[DispatchLab, HealthReport], HealthReport]
) -> None:
    _, service_id, notes = await mount_service(lab, "db")
    truth = build_health_report(service_id, lab.key_of("db"))
    notes.take(change(lab, truth))
    await notes.write()
    assert get_health(lab)[0] is None
    notes.take(truth)
    await notes.write()
    assert get_health(lab)[0] is True, "the control"


@pytest.mark.threat("T-36")
async def test_health_reports_for_foreign_or_invented_tasks_are_discarded(lab: DispatchLab) -> None:
    node_id, service_id, own = await mount_service(lab, "db")
    stranger = build_health_notes(lab, await lab.join("other"))
    lie = build_health_report(service_id, lab.key_of("db"), healthy=False, detail="made up")
    stranger.take(lie)
    for number in range(100):
        own.take(build_health_report(f"made-up-{number}", lab.key_of("db")))
        own.take(build_health_report(service_id, wire.VersionKey(f"made-up-{number}", 1)))
    assert not stranger._reports
    assert not own._reports
    await stranger.write()
    assert get_health(lab)[0] is None
    notes_of_owner = build_health_notes(lab, node_id)
    notes_of_owner.take(lie)
    await notes_of_owner.write()
    assert get_health(lab)[0] is False, "the control: only the owner may say so"


async def test_health_detail_is_truncated_and_is_empty_when_healthy(lab: DispatchLab) -> None:
    _, service_id, notes = await mount_service(lab, "db")
    notes.take(
        build_health_report(service_id, lab.key_of("db"), healthy=False, detail="x" * 10_000)
    )
    await notes.write()
    assert get_health(lab)[1] == "x" * 200
    notes.take(build_health_report(service_id, lab.key_of("db"), detail="fine"))
    await notes.write()
    assert get_health(lab)[:2] == (True, "")


async def test_health_report_of_a_removed_task_is_dropped(lab: DispatchLab) -> None:
    _, service_id, notes = await mount_service(lab, "db")
    notes.take(build_health_report(service_id, lab.key_of("db")))
    await lab.remove_service("red")
    await notes.write()
    assert len(lab.view.task_statuses) == 0


# --- in a session -------------------------------------------------------------------------------


async def test_health_report_sent_in_a_session_is_stored(lab: DispatchLab) -> None:
    async with lab.connect_agent(await lab.deploy_service("db")) as agent:
        service_id = await acknowledge_snapshot(lab, agent)
        agent.link.send_as_agent(
            build_health_report(service_id, lab.key_of("db"), healthy=False, detail="exit status 1")
        )
        await wait_for_status(lab, lambda found: found.healthy is False)


async def test_error_of_a_reload_command_is_shown_until_the_command_succeeds(lab: DispatchLab):
    events = Events(lab.requests)
    async with lab.connect_agent(await lab.deploy_service("db")) as agent:
        service_id = await acknowledge_snapshot(lab, agent)
        since = str(lab.store.revision(lab.view.revision))
        for error in ("the command ended with exit status 1", ""):
            agent.link.send_as_agent(OnChangeResult(service_id, (lab.key_of("db"),), error))
            await wait_for_status(lab, lambda found, error=error: found.on_change_error == error)
            (service,) = (stored.record for stored in lab.view.services.values())
            (task,) = responses.describe_tasks(lab.view, service)
            assert task["error"] == (error and f"not notified of its files: {error}")
            assert responses.describe_service(lab.view, service)["tasks_failing"] == bool(error)
        stream = await events.open(
            lambda: ADMIN, EventFilter(types=frozenset({"service"})), since=since
        )
        changes = [line["attributes"] async for line in stream if "type" in line]
        assert [attributes["on_change_error.new"] for attributes in changes] == [
            "the command ended with exit status 1", "",
        ]  # fmt: skip


async def test_reported_volumes_and_containers_appear_in_tasks_and_delivery_receipts(
    lab: DispatchLab,
) -> None:
    async with lab.connect_agent(await lab.deploy_service("db")) as agent:
        service_id = await acknowledge_snapshot(lab, agent)
        use = wire.VolumeUse("shop_db", ("3f2a9c81d0e4",), "the tmpfs is full")
        agent.link.send_as_agent(wire.VolumeReport(service_id, (use,)))
        await wait_for_status(lab, lambda found: bool(found.volumes))
        (service,) = (stored.record for stored in lab.view.services.values())
        (task,) = responses.describe_tasks(lab.view, service)
        shown = {"name": "shop_db", "containers": ["3f2a9c81d0e4"], "error": "the tmpfs is full"}
        assert task["volumes"] == [shown]
        assert task["error"] == "volume shop_db: the tmpfs is full"
        assert responses.describe_service(lab.view, service)["tasks_failing"] == 1
        (receipt,) = (stored.record for stored in lab.view.receipts.values())
        assert describe_receipt(lab.view, receipt, None)["volumes"] == [shown]
        agent.link.send_as_agent(wire.VolumeReport(service_id, ()))
        await wait_for_status(lab, lambda found: not found.volumes)


async def test_oversized_volume_report_is_truncated(lab: DispatchLab) -> None:
    _, service_id, notes = await mount_service(lab, "db")
    use = wire.VolumeUse("v" * 10_000, ("c" * 10_000,) * 1_000, "e" * 10_000)
    notes.take(wire.VolumeReport(service_id, (use,) * 1_000))
    await notes.write()
    assert len(msgspec.msgpack.encode(get_task_status(lab))) < 100_000


async def test_changing_the_secret_files_of_a_service_clears_its_reload_error(lab: DispatchLab):
    """An agent runs a service's on-change action, such as sending SIGHUP, whenever the secret files
    change. An error from the previous run is then out of date, and must no longer be shown.
    """
    node_id, service_id, notes = await mount_service(lab, "db")
    notes.take(OnChangeResult(service_id, (lab.key_of("db"),), "no program handles SIGHUP"))
    await notes.write()
    await lab.receipts.acknowledge(node_id, build_ack(service_id, lab.key_of("db")), {})
    assert get_task_status(lab).on_change_error == "no program handles SIGHUP"
    await lab.receipts.acknowledge(node_id, build_ack(service_id), {})
    assert get_task_status(lab).on_change_error == ""


async def test_changing_the_settings_of_a_service_clears_its_reload_error(
    lab: DispatchLab,
):
    """An update of a service may fix its failed on-change action, so the old error must no longer
    be shown. If the error still applies, the agent reports it again.
    """
    node_id, service_id, notes = await mount_service(lab, "db")
    failed = OnChangeResult(service_id, (lab.key_of("db"),), "no program handles SIGHUP")
    notes.take(failed)
    await notes.write()
    await lab.receipts.acknowledge(
        node_id, build_ack(service_id, lab.key_of("db"), spec_number=0), {}
    )
    assert get_task_status(lab).on_change_error == ""
    notes.take(failed)
    await notes.write()
    assert get_task_status(lab).on_change_error == "no program handles SIGHUP"


async def test_task_that_returns_to_a_node_has_no_old_health_or_error(lab: DispatchLab) -> None:
    node_id, service_id, notes = await mount_service(lab, "db")
    notes.take(OnChangeResult(service_id, (lab.key_of("db"),), "no program handles SIGHUP"))
    notes.take(build_health_report(service_id, lab.key_of("db"), healthy=False))
    await notes.write()
    await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, (), (service_id,)), {})
    await lab.receipts.ensure(node_id, assignments_of(lab.view, node_id).values())
    await lab.receipts.acknowledge(node_id, build_ack(service_id, lab.key_of("db")), {})
    assert get_task_status(lab).on_change_error == ""
    assert get_task_status(lab).healthy is None


async def test_health_report_is_stored_after_a_loss_of_quorum_without_ending_the_session(
    lab: DispatchLab, engine: WatchedEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with lab.connect_agent(await lab.deploy_service("db")) as agent:
        service_id = await acknowledge_snapshot(lab, agent)
        refused = 0
        transact = engine._engine.transact  # the port of the test

        async def refuse_once(*args: object, **kwargs: object) -> object:
            nonlocal refused
            refused += 1
            if refused == 1:
                raise NoQuorum
            return await transact(*args, **kwargs)  # type: ignore[arg-type]  # passed on as it came

        monkeypatch.setattr(engine, "transact", refuse_once)
        agent.link.send_as_agent(build_health_report(service_id, lab.key_of("db")))
        await wait_for_status(lab, lambda found: found.healthy is True)
        assert refused > 1
        await agent.wait_until_processed()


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
async def test_assignment_includes_the_health_check(
    lab: DispatchLab, draft: HealthDraft | None, check: HealthCheck | None
) -> None:
    node_id = await lab.join("one")
    await lab.create_service("red", health=draft)
    await lab.run_rounds(lab.duty())
    (found,) = assignments_of(lab.view, node_id).values()
    assert found.health == check


async def test_health_is_shown_with_each_task(lab: DispatchLab) -> None:
    node_id = await lab.join("one")
    red = await lab.create_service("red", health=HealthDraft(process=True))
    await lab.run_rounds(lab.duty())

    def shown() -> tuple[object, ...]:
        (task,) = responses.describe_tasks(lab.view, red.record)
        return task["health"], task["health_detail"], task["health_since"]

    assert shown() == ("unknown", "", None)
    await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, build_ack(red.record.id).services), {})
    assert shown() == ("unknown", "", None)
    notes = build_health_notes(lab, node_id)
    notes.take(build_health_report(red.record.id, healthy=False, detail="not running"))
    await notes.write()
    assert shown()[:2] == ("unhealthy", "not running")
    assert str(shown()[2]).endswith("Z")
    notes.take(build_health_report(red.record.id))
    await notes.write()
    assert shown()[:2] == ("healthy", "")


async def test_task_of_a_service_without_a_check_has_no_health(lab: DispatchLab) -> None:
    await lab.join("one")
    red = await lab.create_service("red")
    await lab.run_rounds(lab.duty())
    (task,) = responses.describe_tasks(lab.view, red.record)
    assert task["health"] == ""
