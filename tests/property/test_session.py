"""Tests the agent's session state machine with reordered, lost and duplicated messages."""

from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.protocol.wire import RevisionPair, ServiceAssignment
from tests.harness.fakes.scripted_peer import ScriptedPeer, build_service_assignment
from tests.harness.fakes.session_driver import SessionDriver, build_expected_mounts

SECRETS = ["a", "b", "c"]

Step = tuple[str, object]
State = dict[str, tuple[dict[str, int], dict[str, float | None] | None]]


def scripts(size: int, *, leased: bool = True) -> st.SearchStrategy[list[Step]]:
    """Return a Hypothesis strategy for lists of up to `size` events between an agent and its
    managers.

    Examples are a change of services, a lost message and a restart. If `leased` is false, the
    generated services have secret files that never expire.
    """
    files = st.dictionaries(st.sampled_from(SECRETS), st.integers(1, 4), max_size=3)
    leases = st.sampled_from([None, {}, {"a": 30.0, "b": 90.0}, {"c": 600.0}])
    services = st.tuples(files, leases if leased else st.none())
    states = st.dictionaries(st.sampled_from(["red", "blue"]), services, max_size=2)
    steps = st.one_of(
        st.tuples(st.just("commit"), states),
        st.tuples(st.sampled_from(["deliver", "repeat", "drop"]), st.integers(0, 20)),
        st.tuples(st.sampled_from(["cut", "restart", "follow", "renew"]), st.integers(0, 20)),
        st.tuples(st.just("tick"), st.sampled_from([0.5, 5.0, 70.0])),
    )
    return st.lists(steps, max_size=size)


def build_assignments(state: State) -> list[ServiceAssignment]:
    """Convert `state` to the `ServiceAssignment` objects that a manager would send to an agent.

    `state` maps each service name to its secret versions and their lease durations. If the
    durations are None, the service's files never expire.
    """
    return [
        build_service_assignment(name, *files.items(), wipe=leases is not None, leases=leases)
        for name, (files, leases) in state.items()
    ]


def catch_up(peer: ScriptedPeer, first: ScriptedPeer) -> None:
    peer.revision, peer.services = first.revision, first.services


def build_manager(counter: int, unique: str, *services: ServiceAssignment) -> ScriptedPeer:
    """Return a fake manager whose store has the identity (`counter`, `unique`).

    Pass a different identity to simulate a store that was restored from a backup.
    """
    peer = ScriptedPeer(*services)
    peer.revision = RevisionPair(counter, unique, 1)
    return peer


def heal(driver: SessionDriver) -> None:
    """Let the agent catch up with its managers, by running the simulation without further faults.

    The managers first add one more service, because the agent notices a lost message only when a
    later message arrives.
    """
    first = driver.managers[0]
    first.assign(*first.services.values(), build_service_assignment("last", ("last", 1), uid=2000))
    for peer in driver.managers:
        catch_up(peer, first)
    driver.run_without_faults(200)


def play(driver: SessionDriver, script: list[Step]) -> None:
    for verb, argument in script:
        links = [link for link, queue in driver.wires.items() if queue]
        match verb, argument:
            case "commit", dict():
                driver.managers[0].assign(*build_assignments(argument))
                driver.publish()
            case "follow", int(n):
                catch_up(driver.managers[n % len(driver.managers)], driver.managers[0])
                driver.publish()
            case (("deliver" | "repeat" | "drop"), int(n)) if links:
                link = links[n % len(links)]
                index = n % len(driver.wires[link])
                if verb == "drop":
                    driver.drop(link, index)
                else:
                    driver.deliver(link, index, keep=verb == "repeat")
            case "cut", int(n) if driver.wires:
                driver.cut(sorted(driver.wires)[n % len(driver.wires)])
            case "restart", _:
                driver.restart()
            case "renew", _:
                driver.run(driver.session.on_renewal_due(b"request", driver.now_s))
            case "tick", float(seconds):
                driver.tick(seconds)
                assert not driver.list_expired_files()
            case _:
                pass  # there is no message or connection for this step


@given(scripts(40))
def test_agent_catches_up_in_revision_order_despite_lost_or_reordered_messages(script: list[Step]):
    driver = SessionDriver(ScriptedPeer(), ScriptedPeer())
    driver.start()
    play(driver, script)

    heal(driver)

    assert driver.mounts == build_expected_mounts(driver.managers[0])
    numbers = [revision.number for revision in driver.applied]
    assert numbers == sorted(numbers)
    assert driver.session.is_synced


@given(scripts(30))
def test_leased_files_are_wiped_when_lease_expires(script: list[Step]) -> None:
    manager = ScriptedPeer()
    driver = SessionDriver(manager)
    driver.start()
    play(driver, script)

    driver.run_without_faults(seconds=3.0)
    manager.grants_leases = False
    for seconds in (35.0, 35.0, 35.0, 600.0):
        driver.tick(seconds)
        assert not driver.list_expired_files()
        driver.run_without_faults(seconds=2.0)

    leased = {
        (i, f.target) for i, s in manager.services.items() for f in s.files if f.wipe_on_lease_loss
    }
    kept = {(i, target) for i, files in driver.mounts.items() for target in files}
    assert not leased & kept


@given(scripts(30, leased=False))
def test_agent_keeps_its_files_if_a_manager_serves_a_rolled_back_or_diverged_store(
    script: list[Step],
):
    driver = SessionDriver(build_manager(5, "first"))
    driver.start()
    play(driver, script)
    heal(driver)
    held = {i: dict(files) for i, files in driver.mounts.items()}

    for counter, unique in ((4, "first"), (5, "second")):
        driver.managers[0] = build_manager(
            counter, unique, build_service_assignment("red", ("c", 9))
        )
        for link in list(driver.wires):
            driver.cut(link)
        driver.run_without_faults(seconds=30.0)
        assert driver.mounts == held
        assert "store_rolled_back" in driver.reports
        driver.reports.clear()


@given(scripts(20))
def test_agent_accepts_store_restored_from_backup(script: list[Step]) -> None:
    driver = SessionDriver(ScriptedPeer())
    driver.start()
    play(driver, script)
    driver.run_without_faults()

    restored = driver.managers[0] = build_manager(
        2, "restored", build_service_assignment("red", ("a", 1))
    )
    for link in list(driver.wires):
        driver.cut(link)
    driver.run_without_faults()

    assert driver.mounts == build_expected_mounts(restored)
