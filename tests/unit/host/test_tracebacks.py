"""Tests that an unexpected exception is reported with its location but without its message."""

import errno
import re
import subprocess
import sys

import pytest

from strongroom.cluster.host.tracebacks import describe_failure

CANARY = "canary-90c4"
PRELUDE = f"""\
import asyncio, sys, threading
def fail(*_): raise KeyError({CANARY!r})
"""
IN_THE_BACKGROUND = f"""
class Finalised:
    __del__ = fail
async def task(): fail()
async def main():
    asyncio.create_task(task())
    asyncio.get_running_loop().call_soon(fail, {CANARY!r})
    await asyncio.sleep(0)
asyncio.run(main())
thread = threading.Thread(target=fail); thread.start(); thread.join()
Finalised()
fail()
"""


def run(program):
    argv = [sys.executable, "-c", PRELUDE + program]
    done = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode != 0
    assert CANARY not in done.stdout + done.stderr
    return done.stderr


@pytest.mark.threat("T-18")
@pytest.mark.parametrize(
    "configure",
    [
        "from strongroom.cluster.logs import configure_logs; configure_logs('text')",
        "from strongroom.agent.output import log_to_stderr; log_to_stderr()",
    ],
    ids=["manager", "agent"],
)
def test_background_exceptions_are_logged_with_location_but_no_message(configure):
    assert run(configure + IN_THE_BACKGROUND).count("KeyError at <string>:2") == 5


@pytest.mark.parametrize(
    "program",
    [
        "import strongroom.cluster.cli.main as m; m._dispatch = fail; sys.exit(m.main())",
        "import strongroom.agent.cli.main as m; m._dispatch = fail; sys.exit(m.main())",
        "from strongroom.agent.programs.sandbox import _run_and_exit; _run_and_exit(fail)",
    ],
    ids=["strongroom", "strongroom-agent", "a child of exec"],
)
def test_crash_traceback_is_printed_on_one_line(program):
    assert re.fullmatch(r".*KeyError at <string>:2 < \w+/\w+\.py:\d+.*\n", run(program))


def test_chained_and_grouped_exceptions_are_each_described_once():
    full, wrong = OSError(errno.ENOSPC, CANARY, CANARY), ValueError(CANARY)
    wrong.__cause__, full.__context__ = full, wrong
    wrong.add_note(CANARY)
    group = ExceptionGroup(CANARY, [ExceptionGroup(CANARY, [wrong]), OSError(CANARY, CANARY)])
    described = describe_failure(group).replace(" at an unknown place", "")
    assert described == "ValueError; after OSError (ENOSPC); OSError"
