"""The observer reports the current file, even if an agent removes or replaces it during a read."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from strongroom.agent.mounts.generations import Generations, PlainFile
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.clusters.running import AgentProcess
from tests.search.faults.observer import Observer, read_in_place

OLD, NEW = b"old", b"new"


class SecretFiles:
    """A service's set of secret files, written by the agent's real code. It has just one file."""

    def __init__(self, root: Path) -> None:
        self.place = root / "s0"
        self.directory = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
        self.generations = Generations(self.directory)
        self.publish(OLD)

    def publish(self, value: bytes) -> None:
        """Replace the secret file with a new file that contains `value`."""
        file = PlainFile("s0", SecretBytes(value), None, os.getgid(), 0o440)
        self.generations.publish([file], b"", os.getgid(), 0o750)

    def read_while(self, *changes: Callable[[], None]) -> Callable[[], bytes]:
        """Return a function that reads the secret file while the file is being changed.

        `changes` are functions that change the file. Each read calls the next of them, between
        opening the file and reading it.
        """
        waiting = iter(changes)

        def read() -> bytes:
            with self.place.open("rb", buffering=0) as file:
                next(waiting, lambda: None)()
                return file.read()

        return read


@pytest.fixture
def published(tmp_path: Path) -> Iterator[SecretFiles]:
    """A directory with one secret file, which contains `OLD`."""
    file_set = SecretFiles(tmp_path)
    yield file_set
    os.close(file_set.directory)


def test_file_wiped_during_read_is_reported_as_missing_not_empty(published: SecretFiles) -> None:
    assert published.read_while(published.generations.clear)() == b""
    published.publish(OLD)
    wiped = published.read_while(published.generations.clear)
    assert read_in_place(published.place, wiped) is None


def test_file_replaced_during_read_yields_the_new_value(
    published: SecretFiles,
) -> None:
    def replace() -> None:
        published.publish(NEW)
        published.generations.drop_superseded()

    assert read_in_place(published.place, published.read_while(replace)) == NEW


def test_file_truncated_in_place_during_read_yields_the_partial_value(
    published: SecretFiles,
) -> None:
    def tear() -> None:
        published.place.chmod(0o600)
        published.place.write_bytes(b"ol")

    assert read_in_place(published.place, published.read_while(tear)) == b"ol"


def test_reading_a_missing_file_returns_none(published: SecretFiles) -> None:
    published.generations.clear()
    assert read_in_place(published.place, published.read_while()) is None


@pytest.mark.parametrize("lost", ["key", "."], ids=["file", "directory"])
def test_observer_detects_a_secret_file_that_briefly_disappears_between_polls(tmp_path, lost):
    agent = AgentProcess("n1", tmp_path, {})
    mount = agent.mount("web")
    observer = Observer([agent], [("web", "key")])

    def publish(mark):
        mount.mkdir(parents=True, exist_ok=True)
        (mount / "next").write_text(f"{mark}\nvalue\nend")
        (mount / "next").rename(mount / "key")
        observer.poll_files()

    publish("first")
    publish("second")
    (mount / lost).rename(tmp_path / "gone")
    publish("third")
    publish("fourth")
    assert [sight.mark for sight in observer.sights] == ["first", "second", "", "third", "fourth"]
