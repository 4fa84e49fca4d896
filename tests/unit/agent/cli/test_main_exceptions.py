"""The agent never prints an exception's message or local variables, which may hold secrets."""

import subprocess
import sys
from pathlib import Path

import pytest

# In the place of the agent, so that the log is the one that `run` sets up.
FAILING = """
import logging, sys
import structlog
import strongroom.agent.main
from strongroom.agent.cli.main import main
class Failing:
    def __init__(self, *_, **__):
        held = "".join(["canary", "-77b0"])
        try:
            raise ValueError(held)
        except ValueError:
            structlog.get_logger().error("test.failed", exc_info=True)
            logging.getLogger("asyncio").exception("a library's")
        raise RuntimeError(held)
strongroom.agent.main.Agent = Failing
{before}
sys.exit(main(["run", "--data-dir", sys.argv[1], "--run-dir", sys.argv[1]]))
"""
DEFAULT_LOGGING = "import strongroom.agent.output as output; output.log_to_stderr = lambda: None"


def run_failing_agent(directory: Path, before: str = "") -> str:
    command = [sys.executable, "-c", FAILING.format(before=before), str(directory)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode != 0
    assert "test.failed" in done.stderr + done.stdout
    assert "RuntimeError" in done.stderr + done.stdout
    return done.stderr + done.stdout


@pytest.mark.threat("T-18")
def test_agent_prints_no_local_variables_with_an_exception(tmp_path: Path) -> None:
    """Local variables may contain secrets, so they stay hidden whether the agent logs the
    exception, a library logs it, or nothing catches it.
    """
    assert "canary-77b0" not in run_failing_agent(tmp_path)
    assert "canary-77b0" in run_failing_agent(tmp_path, DEFAULT_LOGGING)
