"""Chooses loopback ports for the nodes of the raftos and etcd clusters."""

import socket

from strongroom.lab.machine.layout import HOST


def reserve_port(kind: socket.SocketKind) -> socket.socket:
    """Return a socket that holds a free port, so that the kernel does not give it to a relay.

    Close the socket just before its node starts.
    """
    holder = socket.socket(type=kind)
    holder.bind((HOST, 0))
    return holder
