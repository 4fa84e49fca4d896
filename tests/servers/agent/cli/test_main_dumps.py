"""Strongroom's commands cannot dump core, yet leave the core limits of users' programs alone.

A test must not install a crash handler on the machine, so these tests read process settings
instead. The kernel pipes a dump to a crash handler if the process is dumpable and its core size
limit is not exactly 1; see core(5).
"""

import resource
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.clusters.dev import STRONGROOM, TIMEOUT_S, WITHOUT_ROOT, user

__all__ = ["user"]  # a fixture

pytestmark = pytest.mark.skipif(
    resource.getrlimit(resource.RLIMIT_CORE)[1] != resource.RLIM_INFINITY,
    reason="the size of core dumps is limited already",
)

ROOT = Path(__file__).parents[4]
PROBE = """
import ctypes, os, resource, runpy, sys
os._exit = sys.exit
del sys.argv[0]
try:
    runpy.run_path(sys.argv[0], run_name="__main__")
except SystemExit:
    PR_GET_DUMPABLE = 3
    is_dumpable = ctypes.CDLL(None).prctl(PR_GET_DUMPABLE, 0, 0, 0, 0) != 0
    print(is_dumpable and resource.getrlimit(resource.RLIMIT_CORE)[0] != 1)
"""
UNPROTECTED = """
from strongroom.cluster.protocol import dumps
dumps.forbid_dumps = lambda *_, **__: None
"""


@pytest.mark.threat("T-216")
@pytest.mark.control("T-216", without="cluster/protocol/dumps.py::forbid_dumps")
@pytest.mark.parametrize("limits", ["0:0", "0:unlimited"])
@pytest.mark.parametrize(
    "command",
    [
        "packaging/bin/strongroom secret create --help",
        "packaging/bin/strongroom-agent get db --socket none.sock",
        "packaging/bin/strongroom-agent export --help",
        "packaging/bin/strongroom-agent exec --help",
        "packaging/bin/strongroom-agent join --help",
        "packaging/small-cluster/hook_steps.py check none.toml",
        "lab/lab.py --help",
        "lab/compose/bootstrap.py --help",
    ],
)
def test_strongroom_commands_never_send_a_core_dump_to_the_system_crash_handler(
    tmp_path, command, limits
):
    script, *words = command.split()

    def probe(source):
        argv = ["prlimit", f"--core={limits}", sys.executable, "-c", source, ROOT / script, *words]
        return subprocess.check_output(argv, cwd=tmp_path, text=True).split()[-1]

    assert probe(PROBE) == "False"
    assert probe(UNPROTECTED + PROBE) == "True"


@pytest.mark.needs_root
@pytest.mark.parametrize(
    ("prefix", "limits", "of_shell", "of_program"),
    [
        ((), "4096:8192", "0 1", "1 1"),
        ((), "0:0", "0 0", "0 0"),
        (WITHOUT_ROOT, "4096:8192", "0 1", "0 1"),
    ],
)
def test_user_programs_keep_the_core_dump_limits_they_had_in_earlier_strongroom_releases(
    user, prefix, limits, of_shell, of_program
):
    show = "prlimit --core --raw --noheadings --output SOFT,HARD"
    script = f"""
        strongroom secret create db --generate password >&2
        strongroom service create web --secret db >&2
        {show}
        choom -n 700 -- strongroom-agent exec --service web -- \\
            sh -ec '{show}; cat /proc/self/oom_score_adj; ls /run/secrets'
    """
    dev = (STRONGROOM, "dev", "-q", "--", "sh", "-ec", script)
    process = user.start(*prefix, "prlimit", f"--core={limits}", *dev)
    stdout, stderr = process.communicate(timeout=TIMEOUT_S)
    assert stdout.decode().splitlines() == [of_shell, of_program, "700", "db"], stderr
