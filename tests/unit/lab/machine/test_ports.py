"""What the lab says of a port that a locked manager holds."""

import os

from strongroom.cluster.api.listener import reserve_tcp
from strongroom.cluster.protocol.addresses import Address
from strongroom.lab.machine import ports
from strongroom.lab.machine.layout import HOST
from tests.harness.network.ports import find_free_ports


def test_held_port_is_taken_but_does_not_listen():
    (port,) = find_free_ports(1)
    with reserve_tcp(Address(HOST, port)) as held:
        assert "a locked manager" in ports.busy([port])[port]
        assert ports.listening([port]) == []
        held.listen()
        assert ports.listening([port]) == [port]
        assert ports.busy([port])[port].startswith(f"pid {os.getpid()} ")
