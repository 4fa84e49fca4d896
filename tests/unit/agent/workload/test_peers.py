"""Tests the pidfd that identifies a socket's peer. test_server_attestation.py tests access."""

import os
import socket

import pytest

from strongroom.agent.host import linux
from strongroom.agent.workload.peers import attested
from strongroom.cluster.protocol.errors import PermissionDenied


@pytest.fixture
def connection():
    ours, theirs = socket.socketpair(socket.AF_UNIX)
    with ours, theirs:
        yield ours


def test_peer_attestation_leaks_no_descriptor(connection) -> None:
    before = set(os.listdir("/proc/self/fd"))  # noqa: PTH208  # names are enough
    with attested(connection, None) as peer:
        assert peer.uid == os.geteuid()
        assert peer.gid == os.getegid()
        assert peer.pid == os.getpid()
    assert set(os.listdir("/proc/self/fd")) <= before  # noqa: PTH208


def test_older_kernel_without_a_pidfd_still_attests_the_uid(connection, monkeypatch) -> None:
    monkeypatch.setattr(linux, "peer_pidfd", lambda _connection: None)
    with attested(connection, frozenset({os.geteuid()})) as peer:
        assert peer.pidfd is None
    with pytest.raises(PermissionDenied), attested(connection, frozenset()):
        pass


def test_peer_that_the_kernel_reports_as_reaped_is_refused(connection, monkeypatch) -> None:
    """The error is simulated, because newer kernels return a pidfd even for a reaped process."""

    def fail(_connection: socket.socket) -> int:
        raise ProcessLookupError

    monkeypatch.setattr(linux, "peer_pidfd", fail)
    with pytest.raises(PermissionDenied), attested(connection, None):
        pass
