"""Tests joining a class's progress board from one machine under two student names."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.lab.tasks import membership
from strongroom.lab.tasks.results import Class, Student
from tests.harness.clusters.running import wait_until
from tests.harness.network.ports import find_free_ports

CLASS = (sys.executable, "-m", "strongroom", "lab", "class")


@pytest.fixture
def board(tmp_path: Path) -> Iterator[tuple[str, str]]:
    file, (port,) = tmp_path / "class.key", find_free_ports(1)

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([*CLASS, "page", "--listen-port", str(port), "--file", file]) as page:
        try:
            wait_until(lambda: file.exists() and listens(), "the board serves")
            yield f"127.0.0.1:{port}", Class.load(file).code
        finally:
            page.kill()


def test_student_can_rejoin_the_class_after_a_classmate_joined_on_the_same_machine(
    board, tmp_path: Path
):
    file = tmp_path / "student.key"
    membership.join(file, *board, "alice")
    alice = Student.load(file)
    joining = [*CLASS, "join", *board, "bob", "--student", file]
    output = subprocess.run(joining, capture_output=True, text=True, check=True).stdout
    membership.join(file, *board, "alice")
    assert Student.load(file) == alice
    assert "had the key of alice" in output
