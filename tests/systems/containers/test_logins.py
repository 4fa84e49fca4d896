"""Containers migrated by `compose adopt` can always log in while their passwords rotate."""

import os
import subprocess
from pathlib import Path


def test_no_application_login_fails_during_rotation_although_a_manager_is_killed(machine):
    machine.remove()  # the trial has its own cluster, of three managers
    trial = [
        "python",
        "-m",
        "tests.harness.containers.adopted_logins",
        os.environ["BASE_IMAGE"],
        "5",
        "5",
    ]
    checkout = Path(__file__).resolve().parents[3]
    try:
        subprocess.run(["on-host", "env", "-C", checkout, *trial], check=True, timeout=1800)
    finally:
        machine.remove()
