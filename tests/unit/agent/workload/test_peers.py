"""Tests how the agent identifies a socket's client process by pidfd. For access control, see
test_server_attestation.py.
"""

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


def test_peer_uid_is_still_verified_on_a_kernel_without_pidfd_support(connection, monkeypatch):
    monkeypatch.setattr(linux, "peer_pidfd", lambda _connection: None)
    with attested(connection, frozenset({os.geteuid()})) as peer:
        assert peer.pidfd is None
    with pytest.raises(PermissionDenied), attested(connection, frozenset()):
        pass


def test_peer_that_the_kernel_reports_as_reaped_is_refused(connection, monkeypatch) -> None:
    """A client process may exit and be reaped before the agent checks its identity. Some kernels
    then fail the agent's request for the client's pidfd. Newer kernels do not, so the test
    simulates that failure.
    """

    def fail(_connection: socket.socket) -> int:
        raise ProcessLookupError

    monkeypatch.setattr(linux, "peer_pidfd", fail)
    with pytest.raises(PermissionDenied), attested(connection, None):
        pass
