"""Tests the swap check in a user namespace, where the kernel refuses the `noswap` mount option."""

import json
import subprocess
import sys

import pytest

from strongroom.cluster.dispatcher.receipts import ERROR_LENGTH
from strongroom.cluster.host.swap import REMEDY
from tests.harness.host.mounts import require_mounting
from tests.harness.host.other_systems import without_noswap

pytestmark = pytest.mark.needs_root

PROBE = """
import json, os, sys
from strongroom.cluster.host import swap
os.setuid(int(sys.argv[1]))
os.uname = lambda: os.uname_result(("Linux", "host", sys.argv[2], "", ""))
check = swap.check_noswap()
print(json.dumps([swap.find_obstacle(), check.strength, check.detail]))
"""


def run_swap_check(prefix, uid=0, release="6.12.0"):
    require_mounting()
    command = [*prefix, sys.executable, "-c", PROBE, str(uid), release]
    return json.loads(subprocess.check_output(command))


def test_error_about_active_swap_still_includes_the_fix_when_truncated(tmp_path):
    obstacle, strength, detail = run_swap_check(without_noswap(tmp_path, has_swap=True))
    assert strength == "insecure"
    assert REMEDY in detail
    assert REMEDY in obstacle[:ERROR_LENGTH]


def test_lack_of_the_noswap_mount_option_is_tolerated_while_swap_is_off(tmp_path):
    assert run_swap_check(without_noswap(tmp_path, has_swap=False))[:2] == ["", "weak"]


@pytest.mark.parametrize(
    ("uid", "release", "expected"),
    [
        (1, "6.1.0-37-amd64", (True, "weak")),
        (1, "6.4-rc7", (False, "weak")),
        (1, "6.12.38+deb13-amd64", (False, "weak")),
        (0, "5.14.0-backported", (False, "secure")),
    ],
)
def test_swap_check_relies_on_the_kernel_version_only_when_not_run_as_root(
    tmp_path, uid, release, expected
):
    swaps = tmp_path / "swaps"
    swaps.write_text("Filename Type Size Used Priority\n/swapfile file 1 0 -2\n")
    prefix = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /proc/swaps && "$@"', swaps)
    obstacle, strength, _ = run_swap_check(prefix, uid, release)
    assert (REMEDY in obstacle, strength) == expected
