"""Tests that a daemon keeps running after its terminal is closed."""

import io
import os
import sys

import pytest
import structlog

from strongroom.agent.output import log_to_stderr


def test_logging_to_a_closed_terminal_raises_nothing(monkeypatch):
    master, slave = os.openpty()
    os.close(master)
    before = structlog.get_config()
    with io.TextIOWrapper(io.FileIO(slave, "w"), write_through=True) as terminal:
        with pytest.raises(OSError, match="Input/output"):
            terminal.write("line\n")
        monkeypatch.setattr(sys, "stderr", terminal)
        try:
            log_to_stderr()
            structlog.get_logger().warning("signal.ignored")
        finally:
            monkeypatch.undo()
            structlog.configure(**before)
