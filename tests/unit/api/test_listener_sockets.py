"""Tests how a manager binds its sockets: it refuses a socket that is in use, and supports long
paths.
"""

import socket
from pathlib import Path

import pytest

from strongroom.cluster.api.listener import bind_admin, bind_tcp
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.errors import Conflict, Unavailable


def test_second_manager_does_not_replace_the_socket_of_a_running_manager(tmp_path: Path) -> None:
    path = tmp_path / "admin.sock"
    with bind_admin(path) as first:
        first.listen()
        with pytest.raises(Conflict, match="--run-dir"):
            bind_admin(path)
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(path))
    with bind_admin(path) as after_a_crash:  # the file is left, and nobody answers
        after_a_crash.listen()


def test_admin_socket_is_closed_to_other_users(tmp_path: Path) -> None:
    with bind_admin(tmp_path / "admin.sock"):
        assert (tmp_path / "admin.sock").stat().st_mode & 0o777 == 0o600


def test_manager_can_bind_sockets_in_a_directory_with_a_long_path(tmp_path: Path) -> None:
    """A Unix socket's address is limited to 108 bytes, but the path of the manager's runtime
    directory may be longer.
    """
    directory = tmp_path / ("d" * 120)
    directory.mkdir()
    with bind_admin(directory / "admin.sock") as bound:
        bound.listen()
        with pytest.raises(Conflict):
            bind_admin(directory / "admin.sock")


def test_bind_error_names_the_host_that_does_not_resolve() -> None:
    with pytest.raises(Unavailable, match=r"nowhere\.invalid:7443 cannot be used: .*name"):
        bind_tcp(Address("nowhere.invalid", 7443))
