"""If stdin is a FIFO shared by a Unix group, `exec` lets the service open it as /dev/stdin.

No other account gains access to the FIFO.
"""

import asyncio
import os
import subprocess
from contextlib import contextmanager

import pytest

from strongroom.agent.host import acl
from tests.harness.components.node import EXEC_TIMEOUT_S, running_node

pytestmark = pytest.mark.needs_root

MEMBER, OUTSIDER = 1500, 1501
RIGHTS = "(: </dev/stdin) 2>&- && printf r; (: >/dev/stdin) 2>&- && printf w; echo"


@pytest.fixture
async def node(tmp_path):
    async with running_node(tmp_path) as running:
        yield running


@contextmanager
def open_group_fifo(directory, mode, file_system="tmpfs"):
    directory.mkdir()
    subprocess.run(["mount", "-t", file_system, "none", directory], check=True)
    try:
        os.mkfifo(directory / "fifo")
        with (directory / "fifo").open("r+b", buffering=0) as fifo:
            os.fchown(fifo.fileno(), 0, MEMBER)
            os.fchmod(fifo.fileno(), mode)
            yield fifo.fileno()
    finally:
        subprocess.run(["umount", "-l", directory], check=True)


def find_rights(fifo):
    """Return the access to `fifo` of two users: one in the FIFO's group, and one outside it.

    Each result contains "r" if the user may read, and "w" if the user may write.
    """
    return [
        subprocess.check_output(
            ["/bin/sh", "-c", RIGHTS], stdin=fifo, user=uid, group=uid, extra_groups=[], cwd="/"
        ).strip()
        for uid in (MEMBER, OUTSIDER)
    ]


async def start(words, fifo, script):
    return await asyncio.create_subprocess_exec(
        *words, "sh", "-c", script,
        stdin=fifo, stdout=subprocess.PIPE, stderr=subprocess.PIPE, cwd="/",
    )  # fmt: skip


async def run(words, fifo, script):
    process = await start(words, fifo, script)
    return await asyncio.wait_for(process.communicate(), EXEC_TIMEOUT_S)


@pytest.mark.parametrize(("mode", "of_group"), [(0o660, b"rw"), (0o620, b"w")])
async def test_two_services_can_share_a_stdin_fifo_without_exposing_it_to_anyone_else(
    node, tmp_path, mode, of_group
):
    script = f"trap '{RIGHTS}; exit' TERM; {RIGHTS}; while sleep .05; do :; done"
    with open_group_fifo(tmp_path / "fifos", mode) as fifo:
        os.write(fifo, b"unread")
        running, opened, others = [], [], []
        for service in ("red", "blue"):
            running.append(process := await start(node.build_exec_prefix(service), fifo, script))
            opened.append(await process.stdout.readline())
        for process in running:
            others.append(find_rights(fifo))
            process.terminate()
            opened.append((await process.communicate())[0])
        assert opened == [b"r\n"] * 4
        assert others == [[of_group, b""]] * 2
        assert acl.load(fifo) == acl.from_mode(mode)
        assert os.fstat(fifo).st_gid == MEMBER
        os.write(fifo, b".")
        assert os.read(fifo, 100) == b"unread."


@pytest.mark.parametrize(("mask", "opened"), [(0o6, b"r\n"), (0o2, b"\n")])
async def test_exec_keeps_existing_acl_of_stdin_fifo_and_respects_its_mask(
    node, tmp_path, mask, opened
):
    entries = acl.from_mode(0o660) | {(acl.USER, OUTSIDER): 0o6, (acl.MASK, acl.NO_ID): mask}
    with open_group_fifo(tmp_path / "fifos", 0o660) as fifo:
        acl.store(fifo, entries)
        out, err = await run(node.build_exec_prefix("red"), fifo, RIGHTS)
        assert out == opened
        assert (b"`cat FIFO |`" in err) == (opened == b"\n")
        assert acl.load(fifo) == entries


async def test_exec_still_runs_but_suggests_a_pipe_if_stdin_fifo_does_not_support_acls(
    node, tmp_path
):
    with open_group_fifo(tmp_path / "fifos", 0o660, "ramfs") as fifo:
        os.write(fifo, b"line\n")
        out, err = await run(node.build_exec_prefix("red"), fifo, "head -n 1")
        assert out == b"line\n"
        assert b"`cat FIFO |`" in err
