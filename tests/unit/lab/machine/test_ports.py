"""Tests how the lab reports a port that a locked manager has reserved."""

import os

from strongroom.cluster.api.listener import reserve_tcp
from strongroom.cluster.protocol.addresses import Address
from strongroom.lab.machine import ports
from strongroom.lab.machine.layout import HOST
from tests.harness.network.ports import find_free_ports


def test_port_that_is_bound_but_not_listening_is_reported_as_busy():
    (port,) = find_free_ports(1)
    with reserve_tcp(Address(HOST, port)) as held:
        assert "a locked manager" in ports.busy([port])[port]
        assert ports.listening([port]) == []
        held.listen()
        assert ports.listening([port]) == [port]
        assert ports.busy([port])[port].startswith(f"pid {os.getpid()} ")
