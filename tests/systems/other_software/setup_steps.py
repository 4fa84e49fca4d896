"""Helpers that the tests of `strongroom setup` use to run commands on a booted machine."""

import json
import subprocess
import sys

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import SETUP
from tests.harness.host.pasting import reply_to_prompts, with_terminal

VALUE = b"\x00s3cret\xff\r\n."
FILE = "/run/strongroom-agent/secrets/web/db-password"
KEY_FILE = "/root/first.key"
WITH_KEY_FILE = f"--unlock-key-file {KEY_FILE}"


def type_command(machine, command, unlock="person", key=""):
    """Run a command on `machine`, and return its output. `strongroom setup` is interactive, so it
    runs on a pseudo-terminal, where `unlock` and the unlock key are the replies to its prompts.
    """
    if not command.startswith((SETUP, "sudo strongroom setup")):
        return machine.ok(command)
    screen = reply_to_prompts(machine.words(with_terminal(command)), unlock=unlock, key=key)
    assert screen.code == 0, (machine.name, command, screen.text)
    return screen.text


def expect_refusal(machine, command):
    done = machine.run(command)
    assert done.returncode != 0, done.stdout
    assert b"ready" not in done.stdout
    return done.stderr.decode()


def list_files(machine):
    places = "/etc /opt /usr/local /root /var/lib/s*room* ~/.config"
    # The tests' Python is mounted read-only, and its counts of blocks settle after the copy.
    return machine.ok(f"sudo find {places} -path {sys.base_prefix} -prune -o -ls; true")


def deliver(machine):
    machine.ok("strongroom secret create db-password", VALUE)
    machine.ok("strongroom service create web --secret db-password")
    wait_for_file(machine)


def wait_for_file(machine, value=VALUE, path=FILE):
    wait_until(lambda: machine.run(f"sudo cat {path}").stdout == value, f"{path} has its bytes")


def list_names(machine, kind):
    return [
        entry["name"] for entry in json.loads(machine.ok(f"strongroom {kind} ls --format json"))
    ]


def kill_at(machine, command, step, delay_s=0.0):
    """Start the `strongroom setup` command line `command`, and wait until its output contains the
    text `step`. Kill its process group `delay_s` seconds later.
    """
    with subprocess.Popen(
        machine.words(f"echo $$; exec setsid {command}"),
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True,
    ) as process:  # fmt: skip
        group = int(process.stdout.readline())
        assert any(step in line for line in process.stdout), step
        machine.run(f"sleep {delay_s}; sudo bash -c 'kill -KILL -- -{group}'")
