"""The port of `strongroom ui` is its own on every address that the host name leads to."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from strongroom.cluster.features.ui import server
from strongroom.cluster.features.ui.server import listen, new_host_name
from strongroom.cluster.protocol.errors import Conflict
from tests.harness.fakes.entropy import SeededEntropy

FIRST, SECOND = (socket.AF_INET, "127.0.0.1"), (socket.AF_INET, "127.0.0.2")
"""Two addresses as ::1 and 127.0.0.1 are, on machines without IPv6 too."""


@contextmanager
def listening(port: int = 0) -> Iterator[list[tuple[str, int]]]:
    """Listen as the command does; give the addresses."""
    with ExitStack() as stack:
        yield [stack.enter_context(one).getsockname()[:2] for one in listen(port)]


def has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6) as one:
            one.bind(("::1", 0))
    except OSError:
        return False
    return True


def test_one_port_of_all_loopback_addresses_is_taken() -> None:
    with listening() as places:
        expected = {"127.0.0.1", "::1"} if has_ipv6() else {"127.0.0.1"}
        assert {address for address, _ in places} == expected
        (port,) = {number for _, number in places}
        with pytest.raises(Conflict, match=f"port {port} is in use"):
            listen(port)
    with listening(port) as again:
        assert {number for _, number in again} == {port}


@pytest.mark.threat("T-89")
@pytest.mark.control("T-89", without="cluster/features/ui/server.py::listen")
def test_nobody_else_receives_the_one_time_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another user listens at an address that browsers try first, once our port is known."""
    monkeypatch.setattr(server, "_FAMILIES", (FIRST, SECOND))
    with listening() as places, socket.socket() as thief, pytest.raises(OSError, match="in use"):
        thief.bind((SECOND[1], places[0][1]))
    monkeypatch.setattr(server, "_FAMILIES", (FIRST,))
    with listening() as places, socket.socket() as thief:
        thief.bind((SECOND[1], places[0][1]))
        thief.listen()
        assert thief.getsockname() == (SECOND[1], places[0][1])


def test_a_port_that_is_taken_on_one_address_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "_FAMILIES", (FIRST, SECOND))
    with socket.socket() as other:
        other.bind((SECOND[1], 0))
        other.listen()
        with pytest.raises(Conflict, match="choose another one with --port"):
            listen(other.getsockname()[1])


def test_another_address_may_be_the_only_one() -> None:
    """As in a container, whose loopback the machine cannot reach."""
    (one,) = listen(0, SECOND[1])
    with one:
        assert one.getsockname()[0] == SECOND[1]


@pytest.mark.parametrize("name", ["192.0.2.1", "..", "a" * 300])
def test_an_address_of_others_is_refused(name: str) -> None:
    with pytest.raises(Conflict, match="is no address of this machine"):
        listen(0, name)


def test_a_host_name_is_a_random_one_below_localhost(entropy: SeededEntropy) -> None:
    names = {new_host_name(entropy) for _ in range(3)}
    assert len(names) == 3
    assert all(name.endswith(".localhost") for name in names)
