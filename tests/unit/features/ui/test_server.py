"""Tests that `strongroom ui` binds its port on every loopback address."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from strongroom.cluster.features.ui import server
from strongroom.cluster.features.ui.server import listen, new_host_name
from strongroom.cluster.protocol.errors import Conflict
from tests.harness.fakes.entropy import SeededEntropy

FIRST, SECOND = (socket.AF_INET, "127.0.0.1"), (socket.AF_INET, "127.0.0.2")
"""Two loopback addresses that stand in for ::1 and 127.0.0.1, so that the tests need no IPv6."""


@contextmanager
def open_listeners(port: int = 0) -> Iterator[list[tuple[str, int]]]:
    """Open the listening sockets of `strongroom ui`, and yield their (host, port) pairs."""
    with ExitStack() as stack:
        yield [stack.enter_context(listener).getsockname()[:2] for listener in listen(port)]


def has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6) as listener:
            listener.bind(("::1", 0))
    except OSError:
        return False
    return True


def test_same_port_is_bound_on_all_loopback_addresses() -> None:
    with open_listeners() as places:
        expected = {"127.0.0.1", "::1"} if has_ipv6() else {"127.0.0.1"}
        assert {address for address, _ in places} == expected
        (port,) = {number for _, number in places}
        with pytest.raises(Conflict, match=f"port {port} is in use"):
            listen(port)
    with open_listeners(port) as again:
        assert {number for _, number in again} == {port}


@pytest.mark.threat("T-89")
@pytest.mark.control("T-89", without="cluster/features/ui/server.py::listen")
def test_other_user_cannot_bind_ui_port_on_second_loopback_address(monkeypatch: pytest.MonkeyPatch):
    """`localhost` has an IPv4 and an IPv6 address. If the UI bound only one, another user could
    listen on the other and capture the login URL.
    """
    monkeypatch.setattr(server, "_FAMILIES", (FIRST, SECOND))
    with (
        open_listeners() as places,
        socket.socket() as thief,
        pytest.raises(OSError, match="in use"),
    ):
        thief.bind((SECOND[1], places[0][1]))
    monkeypatch.setattr(server, "_FAMILIES", (FIRST,))
    with open_listeners() as places, socket.socket() as thief:
        thief.bind((SECOND[1], places[0][1]))
        thief.listen()
        assert thief.getsockname() == (SECOND[1], places[0][1])


def test_ui_does_not_use_a_port_that_is_busy_on_any_loopback_address(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(server, "_FAMILIES", (FIRST, SECOND))
    with socket.socket() as other:
        other.bind((SECOND[1], 0))
        other.listen()
        with pytest.raises(Conflict, match="choose another one with --port"):
            listen(other.getsockname()[1])


def test_explicit_listen_address_is_the_only_address_bound() -> None:
    """By default the web UI listens on loopback, which cannot be reached from outside a container.
    A user can therefore choose another address, and the UI must then listen nowhere else.
    """
    (listener,) = listen(0, SECOND[1])
    with listener:
        assert listener.getsockname()[0] == SECOND[1]


@pytest.mark.parametrize("name", ["192.0.2.1", "..", "a" * 300])
def test_non_local_listen_address_is_refused(name: str) -> None:
    with pytest.raises(Conflict, match="is no address of this machine"):
        listen(0, name)


def test_host_name_is_random_subdomain_of_localhost(entropy: SeededEntropy) -> None:
    names = {new_host_name(entropy) for _ in range(3)}
    assert len(names) == 3
    assert all(name.endswith(".localhost") for name in names)
