"""Tests the memfd and pidfd system calls."""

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


def test_memory_file_is_not_on_disk_and_not_inheritable():
    with os.fdopen(create_memory_file("key"), "wb", buffering=0) as file:
        file.write(b"content")
        path = Path(f"/proc/self/fd/{file.fileno()}")
        assert path.read_bytes() == b"content"
        assert str(path.readlink()) == "/memfd:key (deleted)"
        assert not os.get_inheritable(file.fileno())


def test_failed_memfd_creation_raises_the_kernels_error():
    with pytest.raises(OSError, match="Invalid argument"):
        create_memory_file("n" * 300)


def test_pidfd_signal_reaches_process_and_fails_after_its_exit():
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


def test_open_pidfd_raises_lookup_error_for_unknown_pid():
    with pytest.raises(ProcessLookupError):
        open_pidfd(2**22 + 1)  # above the kernel's PID_MAX_LIMIT
