"""The event stream: which changes it reports, who may see them, and how it resumes."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

import msgspec
import pytest

from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.features.events.operations import EventFilter, Events
from strongroom.cluster.protocol.api.events import EventLine
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.errors import (
    HistoryGone,
    InvalidRequest,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind
from tests.harness.components.stores import StoreFixture
from tests.unit.control.fixtures import lab, second, stores
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, ControlLab, build_operator
from tests.unit.features.events.reading import (
    ALL,
    get_current_revision,
    read_events,
    summarise_events,
)

__all__ = ["lab", "second", "stores"]  # fixtures


@pytest.fixture
def events(lab: ControlLab) -> Events:
    return Events(lab.requests)


@pytest.mark.threat("T-50")
async def test_secret_events_contain_the_caller_and_operation_but_not_the_secret_value(
    lab: ControlLab, events: Events
) -> None:
    since = get_current_revision(lab)
    await lab.create_secret("db", b"value-canary")
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"value-canary-2"))
    await lab.secrets.remove(lab.context(), "db")
    found = await read_events(events, since)
    assert summarise_events(found) == [
        ("secret", "create", "db"), ("secret", "update", "db"), ("secret", "remove", "db"),
    ]  # fmt: skip
    assert [event["cause"] for event in found] == [
        "secret.create",
        "secret.rotate",
        "secret.remove",
    ]
    assert {event["by"] for event in found} == {ADMIN.name}
    assert found[1]["attributes"] == {"version.old": 1, "version.new": 2}
    assert len({event["id"] for event in found}) == 1
    assert all(event["at"] and event["request_id"] for event in found)
    assert b"value-canary" not in msgspec.json.encode(found)


async def test_expiring_secret_emits_one_event_before_expiry_and_one_after(
    lab: ControlLab, events: Events
) -> None:
    terms = VersionTerms(expires_in_s=10.0)
    await lab.secrets.create(lab.context(), "db", {}, SecretBytes(b"1"), terms)
    since, duty = get_current_revision(lab), lab.duty()
    for advance_s in (0.0, 10.0, 0.0):
        lab.clock.advance(advance_s)
        await lab.run_rounds(duty)
    found = await read_events(events, since, wanted=EventFilter(types=frozenset({"secret"})))
    assert [(event["cause"], event["attributes"]) for event in found] == [
        ("secret.warn", {"warning.new": "expiring"}),
        ("secret.warn", {"warning.old": "expiring", "warning.new": "expired"}),
    ]


async def test_event_stream_resumes_after_any_revision(lab: ControlLab, events: Events) -> None:
    since = get_current_revision(lab)
    for name in ("one", "two", "three"):
        await lab.create_secret(name)
    whole = await read_events(events, since)
    assert [event["name"] for event in whole] == ["one", "two", "three"]
    for at, event in enumerate(whole):
        assert await read_events(events, event["revision"]) == whole[at + 1 :]


async def test_all_managers_return_the_same_events(
    lab: ControlLab, second: ControlLab, events: Events
) -> None:
    """Managers must agree on the events, so that a client can resume its stream at any manager."""
    since = get_current_revision(lab)
    await lab.create_secret("db")
    await second.create_secret("other")
    await lab.store.mark()
    assert await read_events(Events(second.requests), since) == await read_events(events, since)


async def test_followed_stream_delivers_new_events_as_they_happen(
    lab: ControlLab, events: Events
) -> None:
    await lab.create_secret("before")
    stream = await events.open(lambda: ADMIN, ALL, follow=True)
    async with aclosing(stream):
        assert set(await anext(stream)) == {"revision"}
        await lab.create_secret("after")
        event = await anext(stream)
        assert event["type"] == "secret"
        assert event["action"] == "create"
        assert event["name"] == "after"
        # Only this line marks the revision as complete.
        assert await anext(stream) == {"revision": event["revision"]}


@pytest.mark.threat("T-50")
async def test_deployer_sees_only_events_of_objects_within_the_deployers_label_scope(
    lab: ControlLab, events: Events
) -> None:
    since = get_current_revision(lab)
    await lab.create_secret("mine", team="red")
    await lab.create_secret("theirs", team="blue")
    await lab.create_service("web", labels={"team": "red"})
    await lab.join("n1")
    await lab.secrets.set_labels(lab.context(), "mine", LabelChange(add={"team": "blue"}))
    await lab.secrets.rotate(lab.context(), "mine", SecretBytes(b"2"))
    found = await read_events(events, since, DEPLOYER)
    assert summarise_events(found) == [
        ("secret", "create", "mine"),
        ("service", "create", "web"),
        # The label change that takes the secret away is the last event that the deployer sees.
        ("secret", "update", "mine"),
    ]
    everything = summarise_events(await read_events(events, since, AUDITOR))
    assert ("secret", "create", "theirs") in everything
    assert ("node", "create", "n1") in everything


@pytest.mark.threat("T-50")
async def test_deployer_sees_no_node_events_even_without_a_label_restriction(
    lab: ControlLab, events: Events
):
    since = get_current_revision(lab)
    await lab.join("n1")
    await lab.create_secret("db")
    found = await read_events(events, since, build_operator("dora", Role.DEPLOYER))
    assert summarise_events(found) == [("secret", "create", "db")]


@pytest.mark.threat("T-50")
async def test_event_stream_ends_when_the_caller_loses_permission(
    lab: ControlLab, events: Events
) -> None:
    permitted = [ADMIN]

    def get_caller() -> Principal:
        if not permitted:
            raise PermissionDenied
        return permitted[0]

    stream = await events.open(get_caller, ALL, follow=True)
    await anext(stream)
    permitted.clear()
    await lab.create_secret("later")
    with pytest.raises(PermissionDenied):
        await anext(stream)


async def test_events_are_emitted_when_a_node_joins_changes_state_is_drained_or_is_removed(
    lab: ControlLab, events: Events
) -> None:
    since = get_current_revision(lab)
    node_id = await lab.join("n1")
    await lab.nodes.update(lab.context(), "n1", NodeChange(availability="drain"))
    await lab.nodes.remove(lab.context(), "n1")
    found = await read_events(events, since, wanted=EventFilter(types=frozenset({"node"})))
    assert [(event["action"], event["attributes"]) for event in found] == [
        ("create", {"availability.new": "active"}),
        ("update", {"state.new": "ready"}),
        ("update", {"availability.old": "active", "availability.new": "drain"}),
        ("remove", {}),
    ]
    assert {event["id"] for event in found} == {node_id}
    assert {event["name"] for event in found} == {"n1"}


async def test_event_filter_selects_events_that_match_its_type_action_and_name(
    lab: ControlLab, events: Events
) -> None:
    since = get_current_revision(lab)
    await lab.create_secret("a")
    await lab.create_secret("b")
    await lab.secrets.remove(lab.context(), "a")
    wanted = EventFilter.of(["secret"], ["create", "remove"], ["a"])
    assert summarise_events(await read_events(events, since, wanted=wanted)) == [
        ("secret", "create", "a"), ("secret", "remove", "a"),
    ]  # fmt: skip
    for terms in (("volume", "create"), ("secret", "rotate")):
        with pytest.raises(InvalidRequest):
            EventFilter.of([terms[0]], [terms[1]], [])


@pytest.mark.threat("T-50")
async def test_error_for_events_lost_to_compaction_gives_the_oldest_available_revision(
    lab: ControlLab, stores: StoreFixture, events: Events
) -> None:
    since = get_current_revision(lab)
    await lab.create_secret("lost")
    await lab.create_secret("lost-too")
    oldest = get_current_revision(lab)
    await stores.engine.compact(lab.view.revision)
    with pytest.raises(HistoryGone) as refused:
        await read_events(events, since)
    await lab.create_secret("later")
    assert f" {oldest};" in refused.value.message
    kept = [("secret", "create", "later")]
    assert summarise_events(await read_events(events, oldest)) == kept
    assert summarise_events(await read_events(events, None)) == kept


async def test_event_stream_fails_if_unread_events_are_deleted_by_compaction(
    lab: ControlLab, stores: StoreFixture, events: Events
) -> None:
    stream: AsyncGenerator[EventLine] = await events.open(lambda: ADMIN, ALL, follow=True)
    await anext(stream)
    for number in range(3):
        await lab.create_secret(f"s{number}")
    await stores.engine.compact(lab.view.revision)
    with pytest.raises(HistoryGone):
        await anext(stream)


@pytest.mark.threat("T-50")
async def test_reading_events_encrypted_with_a_destroyed_key_raises_history_gone(
    lab: ControlLab, stores: StoreFixture, events: Events
) -> None:
    """The stream must fail instead of silently skipping records that it cannot decrypt."""
    since = get_current_revision(lab)
    await lab.create_secret("db")
    await stores.put_raw(stores.key(Kind.SECRET, "x" * 26), b"sealed under no key that is left")
    with pytest.raises(HistoryGone):
        await read_events(events, since)


@pytest.mark.parametrize("since", ["nonsense", "1.2", ""])
async def test_malformed_since_revision_is_refused(events: Events, since: str) -> None:
    with pytest.raises(InvalidRequest):
        await read_events(events, since)


async def test_event_stream_cannot_start_at_a_revision_outside_the_current_store_history(
    lab: ControlLab, events: Events
) -> None:
    counter, unique, number = get_current_revision(lab).split(".")
    with pytest.raises(HistoryGone, match="earlier incarnation"):
        await read_events(events, f"{int(counter) - 1}.{unique}.{number}")
    with pytest.raises(Unavailable):
        await read_events(events, f"{counter}.{unique}.{int(number) + 1_000}")
    with pytest.raises(InvalidRequest):
        await read_events(events, f"{counter}.{'b' * len(unique)}.{number}")


async def test_anonymous_caller_cannot_read_events(lab: ControlLab, events: Events) -> None:
    from strongroom.cluster.control.callers import anonymous

    with pytest.raises(PermissionDenied):
        await events.open(lambda: anonymous("10.0.0.1"), ALL)
