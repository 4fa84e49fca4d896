"""Test `strongroom dev` under a real uid other than root's.

`WITHOUT_ROOT` only renames root's uid, so a process keeps its access to whatever root owns. That
includes the process's own files in /proc once it is not dumpable, which a real account loses.
"""

import subprocess

import pytest

from tests.harness.clusters.dev import TIMEOUT_S
from tests.harness.training.lab_account import ORDINARY, install_lab, lab_account

pytestmark = pytest.mark.needs_root

SCRIPT = """
printf first | strongroom secret create db >&2
strongroom service create web --secret db >&2
cat >copy <<'END'
#!/bin/sh
cat "${STRONGROOM_DEV_SECRETS:-/run/secrets}/db" >"$HOME/$1"
END
chmod +x copy
strongroom-agent exec --service web --job -- "$HOME/copy" job
cat job
strongroom service update web --health-cmd "[\\"$HOME/copy\\", \\"checked\\"]" \
    --on-change-command "[\\"$HOME/copy\\", \\"notified\\"]" >&2
printf second | strongroom secret rotate db >&2
until grep -qs second checked && grep -qs second notified; do sleep 0.1; done
"""


def test_ordinary_account_can_run_jobs_health_checks_and_on_change_commands():
    with install_lab() as programs, lab_account(ORDINARY, programs) as account:
        done = subprocess.run(
            [programs / "strongroom", "dev", "--", "bash", "-ec", SCRIPT],
            env={"HOME": str(account.home), "PATH": "/usr/bin:/bin"},
            cwd=account.home,
            user=account.uid,
            group=account.uid,
            extra_groups=(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    assert (done.returncode, done.stdout) == (0, "first"), done.stderr
