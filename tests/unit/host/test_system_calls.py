"""The three calls behave alike through Python's wrappers and, without those, through ctypes."""

import os
import select
import signal
import subprocess
from pathlib import Path

import pytest

from strongroom.cluster.host.system_calls import (
    create_memory_file,
    open_pidfd,
    send_pidfd_signal,
)


@pytest.fixture(autouse=True, params=["as built", "without wrappers"])
def python(request, monkeypatch):
    if request.param == "without wrappers":
        monkeypatch.delattr(os, "memfd_create", raising=False)
        monkeypatch.delattr(os, "pidfd_open", raising=False)
        monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)


def test_memory_file_has_no_place_on_a_disk_and_is_not_inherited():
    with os.fdopen(create_memory_file("key"), "wb", buffering=0) as file:
        file.write(b"content")
        path = Path(f"/proc/self/fd/{file.fileno()}")
        assert path.read_bytes() == b"content"
        assert str(path.readlink()) == "/memfd:key (deleted)"
        assert not os.get_inheritable(file.fileno())


def test_refused_memory_file_raises_the_kernels_error():
    with pytest.raises(OSError, match="Invalid argument"):
        create_memory_file("n" * 300)


def test_signal_reaches_the_process_of_a_pidfd_and_none_after_it():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        pidfd = open_pidfd(child.pid)
        try:
            assert not os.get_inheritable(pidfd)
            assert select.select([pidfd], [], [], 0)[0] == []
            send_pidfd_signal(pidfd, signal.SIGUSR1)
            assert child.wait(60) == -signal.SIGUSR1
            with pytest.raises(ProcessLookupError):
                send_pidfd_signal(pidfd, signal.SIGUSR1)
        finally:
            os.close(pidfd)


def test_pid_that_no_process_has_is_a_lookup_error():
    with pytest.raises(ProcessLookupError):
        open_pidfd(2**22 + 1)  # above the kernel's PID_MAX_LIMIT
