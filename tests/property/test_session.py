"""The session core under any order, loss and duplication of messages."""

from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.protocol.wire import RevisionPair, ServiceAssignment
from tests.harness.fakes.scripted_peer import ScriptedPeer, service
from tests.harness.fakes.session_driver import SessionDriver, expected

SECRETS = ["a", "b", "c"]

Step = tuple[str, object]
State = dict[str, tuple[dict[str, int], dict[str, float | None] | None]]


def scripts(size: int, *, leased: bool = True) -> st.SearchStrategy[list[Step]]:
    """Scripts of up to `size` steps; without `leased` no file depends on the lease."""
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


def assignments(state: State) -> list[ServiceAssignment]:
    """Without leases a service's files are kept; else they are wiped, some by leases of theirs."""
    return [
        service(name, *files.items(), wipe=leases is not None, leases=leases)
        for name, (files, leases) in state.items()
    ]


def catch_up(peer: ScriptedPeer, first: ScriptedPeer) -> None:
    peer.revision, peer.services = first.revision, first.services


def peer_of(counter: int, unique: str, *services: ServiceAssignment) -> ScriptedPeer:
    """Return a peer that names this life of the store."""
    peer = ScriptedPeer(*services)
    peer.revision = RevisionPair(counter, unique, 1)
    return peer


def heal(driver: SessionDriver) -> None:
    """Have every peer send one last change, by which a message lost before shows as a gap."""
    first = driver.managers[0]
    first.assign(*first.services.values(), service("last", ("last", 1), uid=2000))
    for peer in driver.managers:
        catch_up(peer, first)
    driver.settle(200)


def play(driver: SessionDriver, script: list[Step]) -> None:
    for verb, argument in script:
        links = [link for link, queue in driver.wires.items() if queue]
        match verb, argument:
            case "commit", dict():
                driver.managers[0].assign(*assignments(argument))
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
                assert not driver.overdue()
            case _:
                pass  # nothing is under way to do it to


@given(scripts(40))
def test_session_converges_and_never_goes_back(script: list[Step]) -> None:
    driver = SessionDriver(ScriptedPeer(), ScriptedPeer())
    driver.start()
    play(driver, script)

    heal(driver)

    assert driver.mounts == expected(driver.managers[0])
    numbers = [revision.number for revision in driver.applied]
    assert numbers == sorted(numbers)
    assert driver.session.is_synced


@given(scripts(30))
def test_files_under_a_lease_never_outlive_it(script: list[Step]) -> None:
    manager = ScriptedPeer()
    driver = SessionDriver(manager)
    driver.start()
    play(driver, script)

    driver.settle(seconds=3.0)
    manager.grants_leases = False
    for seconds in (35.0, 35.0, 35.0, 600.0):
        driver.tick(seconds)
        assert not driver.overdue()
        driver.settle(seconds=2.0)

    leased = {
        (i, f.target) for i, s in manager.services.items() for f in s.files if f.wipe_on_lease_loss
    }
    kept = {(i, target) for i, files in driver.mounts.items() for target in files}
    assert not leased & kept


@given(scripts(30, leased=False))
def test_another_life_of_the_store_is_refused(script: list[Step]) -> None:
    driver = SessionDriver(peer_of(5, "first"))
    driver.start()
    play(driver, script)
    heal(driver)
    held = {i: dict(files) for i, files in driver.mounts.items()}

    for counter, unique in ((4, "first"), (5, "second")):
        driver.managers[0] = peer_of(counter, unique, service("red", ("c", 9)))
        for link in list(driver.wires):
            driver.cut(link)
        driver.settle(seconds=30.0)
        assert driver.mounts == held
        assert "store_rolled_back" in driver.reports
        driver.reports.clear()


@given(scripts(20))
def test_a_later_life_of_the_store_is_accepted(script: list[Step]) -> None:
    driver = SessionDriver(ScriptedPeer())
    driver.start()
    play(driver, script)
    driver.settle()

    restored = driver.managers[0] = peer_of(2, "restored", service("red", ("a", 1)))
    for link in list(driver.wires):
        driver.cut(link)
    driver.settle()

    assert driver.mounts == expected(restored)
