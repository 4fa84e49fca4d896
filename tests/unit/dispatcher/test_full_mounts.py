"""Files that overflow a tmpfs are withheld only from old agents that mount it themselves."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.dispatcher.full_mounts import FullMounts
from strongroom.cluster.protocol import wire
from tests.unit.dispatcher.lab import build_hello

FILE = wire.FileSpec("db", "s1", "db", 1, None, None, 0o400, False)
SENT = {"r1": wire.ServiceAssignment("r1", "red", 21_000, 21_000, 1, (FILE,))}


@pytest.mark.parametrize(
    ("mounts", "capabilities", "files"),
    [("kernel", (), ()), ("kernel", (wire.PARTS,), (FILE,)), ("given", (), (FILE,))],
)
def test_full_tmpfs_stops_delivery_only_to_an_old_agent_that_mounts_the_tmpfs_itself(
    mounts, capabilities, files
):
    full = FullMounts.of(replace(build_hello(), mounts=mounts, capabilities=capabilities))
    result = wire.ServiceResult("r1", (), "the tmpfs of service red is full")
    full.note(wire.Ack(wire.RevisionPair(1, "first", 1), (result,)), SENT)
    assert full.refuse(SENT)["r1"].files == files
