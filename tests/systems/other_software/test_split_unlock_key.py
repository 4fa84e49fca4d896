"""The manual's commands for splitting an unlock key with `ssss` work unchanged."""

import itertools
import shutil
from contextlib import closing

import pytest

from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.host.machines import MachineNetwork
from tests.processes.e2e.how_to_site import run_documented_command

pytestmark = pytest.mark.needs_root

RUN = "strongroom manager run --name m1 --advertise 10.0.0.1"


def test_unlock_needs_two_valid_shares_of_a_split_key(tmp_path):
    if not shutil.which("ssss-split"):
        pytest.skip("ssss is missing; run tools/install_test_packages.sh")
    split, verify, remove_first, unlock = read_page_commands("managers#split-an-unlock-key")
    with closing(MachineNetwork(tmp_path)) as site:
        machine = site.add("m1", "10.0.0.1")
        run_documented_command(machine, RUN)
        machine.ok("strongroom init --engine sqlite --unlock-key-file first.key")
        first, second, third = shares = machine.ok(split).encode().splitlines(keepends=True)
        for pair in itertools.combinations(shares, 2):
            machine.ok(verify, b"".join(pair))
        damaged = second[:-2] + (b"1\n" if second.endswith(b"0\n") else b"0\n")
        assert machine.run(verify, first + damaged).returncode != 0
        machine.ok(remove_first)

        machine.end(RUN)
        run_documented_command(machine, RUN)
        for too_little in (first, first + first, first + damaged):
            assert machine.run(unlock, too_little).returncode != 0
        assert machine.run("strongroom unlock --unlock-key-file first.key").returncode != 0
        machine.ok(unlock, third + first)
        machine.ok("strongroom secret create db -", b"a value")
