"""Holds a manager's ports while it does not serve, so that no other program takes them."""

import contextlib
import socket

from strongroom.cluster.api.listener import reserve_tcp
from strongroom.cluster.config import Config
from strongroom.cluster.manager.storage.engine_start import has_member_log
from strongroom.cluster.protocol.errors import Unavailable


class Ports:
    """Reserves a manager's TCP ports: the API port, the join port and etcd's peer port."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._listeners: tuple[socket.socket, socket.socket] | None = None
        self._peer: socket.socket | None = None

    def reserve_listeners(self) -> tuple[socket.socket, socket.socket]:
        """Return the sockets for the API port and the join port, binding them on the first call.

        Raises Unavailable if a port cannot be bound.
        """
        if self._listeners is None:
            with contextlib.ExitStack() as undo:
                api = undo.enter_context(reserve_tcp(self._config.api_listen))
                self._listeners = api, reserve_tcp(self._config.join_listen)
                undo.pop_all()
        return self._listeners

    def reserve_peer(self) -> None:
        """Hold etcd's peer port, if it is free, so that no other program takes it.

        Call `release_peer` before starting etcd, which binds the port itself. A manager without
        etcd data reserves nothing, because another manager on this machine may need the port.
        """
        if self._peer is None and has_member_log(self._config):
            with contextlib.suppress(Unavailable):
                self._peer = reserve_tcp(self._config.peer_listen)

    def release_peer(self) -> None:
        """Free etcd's port, just before etcd needs it."""
        if self._peer is not None:
            self._peer.close()
            self._peer = None

    def close(self) -> None:
        """Free all ports."""
        for bound in self._listeners or ():
            bound.close()
        self._listeners = None
        self.release_peer()
