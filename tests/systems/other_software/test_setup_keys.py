"""`strongroom setup` keeps the unlock key off the disk, or says how to erase it."""

import os
import re
from pathlib import Path

import pytest

from tests.harness.documentation.how_to_pages import SETUP, read_page_commands
from tests.harness.host.booted import boot_machines
from tests.harness.host.pasting import reply_to_prompts, with_terminal
from tests.systems.other_software.setup_steps import (
    KEY_FILE,
    WITH_KEY_FILE,
    deliver,
    expect_refusal,
    list_names,
    wait_for_file,
)

pytestmark = pytest.mark.needs_root

NO_FILE = "--unlock-key-file -"
VERIFY = "strongroom key unlock verify"
CREDENTIAL = "/etc/strongroom/unlock-key.cred"


def find_key_files(machine):
    search = "sudo grep -rlsE -D skip 'SRUNLK-1-[A-Za-z2-7]{7}-' /etc /root /home /var /tmp"
    return machine.run(search).stdout.decode().split()


def read_key(machine, command, stdin=b""):
    """Run `setup`, assert that its stdout is exactly one unlock key, and return the key."""
    piped = machine.ok(command, stdin)
    assert re.fullmatch(r"SRUNLK-\S+\n", piped)
    return piped.encode()


def interrupt_at(machine, command, method):
    """Run the `strongroom setup` command line `command`, patched to kill itself when it calls the
    `LocalManager` method named `method`. Return what it had written to standard output.
    """
    program = (
        "import os, runpy; from strongroom.cluster.features.setup import local_manager; "
        f"local_manager.LocalManager.{method} = lambda _: os.kill(os.getpid(), 9); "
        "runpy.run_module('strongroom', run_name='__main__')"
    )
    done = machine.run(command.replace("strongroom setup", f'python -Bc "{program}" setup'))
    assert done.returncode in {-9, 137}, done.stderr
    return done.stdout


def test_setup_can_print_the_unlock_key_to_a_pipe_instead_of_saving_a_key_file(machine):
    setup = f"{SETUP} --unlock person {NO_FILE}"
    assert machine.ok(f"{setup} --dry-run") == ""
    assert "no cluster was created" in expect_refusal(machine, f"set -o pipefail; {setup} | true")
    key = read_key(machine, setup)
    machine.ok(VERIFY, key)
    assert machine.ok(setup) == ""
    deliver(machine)
    machine.reboot()
    assert "pipe the key in" in expect_refusal(machine, SETUP)
    machine.ok(setup, key)
    wait_for_file(machine)
    assert find_key_files(machine) == []


def test_setup_resumed_before_cluster_creation_prints_a_new_unlock_key(machine):
    void = interrupt_at(machine, f"{SETUP} --unlock systemd {NO_FILE}", "create_cluster")
    assert "redirected to a file" in expect_refusal(machine, f"{SETUP} > setup.log")
    key = read_key(machine, f"{SETUP} 2> setup.log")
    assert "that key is void" in machine.ok("cat setup.log")
    machine.ok(VERIFY, key)
    assert b"not an unlock key of this cluster" in machine.run(VERIFY, void).stderr
    assert find_key_files(machine) == []


@pytest.mark.threat("T-219")
def test_setup_on_a_terminal_creates_the_cluster_only_after_the_key_was_pasted_back(machine):
    def copy_wrongly(key):
        assert machine.run("sudo test -e /var/lib/strongroom/seal").returncode == 1
        return key[:-1]

    words = machine.words(with_terminal(SETUP))
    assert reply_to_prompts(words, copy=copy_wrongly).code == 1
    assert reply_to_prompts(words, copy=lambda _: "\N{END OF TEXT}").code != 0  # Ctrl-C
    assert "not a terminal" in expect_refusal(machine, SETUP)
    assert machine.run("sudo test -e /var/lib/strongroom/seal").returncode == 1
    screen = reply_to_prompts(words)
    assert screen.code == 0, screen.text
    machine.ok(VERIFY, screen.key.encode())
    assert find_key_files(machine) == []


def test_setup_resumed_after_cluster_creation_requires_the_unlock_key(machine):
    key = interrupt_at(machine, f"{SETUP} --unlock person {NO_FILE}", "wait_until_started")
    assert "its unlock key is valid" in expect_refusal(machine, SETUP)
    assert machine.ok(SETUP, key) == ""
    deliver(machine)
    assert find_key_files(machine) == []


def test_setup_can_start_over_if_the_unlock_key_of_an_interrupted_run_is_lost(machine):
    setup = f"{SETUP} --unlock person {NO_FILE}"
    interrupt_at(machine, setup, "wait_until_started")
    for command in read_page_commands("install#remove-strongroom"):
        machine.run(command)
    machine.ok(VERIFY, read_key(machine, setup))
    deliver(machine)


def test_setup_reminds_the_user_to_shred_an_unlock_key_left_on_disk(machine):
    report = machine.ok(f"{SETUP} --unlock person {WITH_KEY_FILE}")
    assert find_key_files(machine) == [KEY_FILE]
    (erase,) = re.findall("`(sudo shred .*?)`", report)
    assert erase in machine.ok(f"{SETUP} {NO_FILE} 2>&1")
    machine.ok(erase)
    assert find_key_files(machine) == []
    assert "shred" not in machine.ok(SETUP)


def test_systemd_credential_is_zeroed_when_replaced_or_deleted(machine):
    machine.ok(f"{SETUP} --unlock systemd {NO_FILE}")
    key = read_key(machine, "strongroom key unlock add second --output -")
    machine.ok(f"{VERIFY} && strongroom key unlock rm first", key)
    for way in ("systemd", "person"):
        # O_PATH keeps the file's blocks, and does not count as a reader.
        old = os.open(f"{machine.disk}{CREDENTIAL}", os.O_PATH)
        report = machine.ok(f"{SETUP} --unlock {way} {NO_FILE} 2>&1", key)
        assert ("replace the key" in report) == (way == "person")
        assert set(Path(f"/proc/self/fd/{old}").read_bytes()) == {0}
        os.close(old)


def test_setup_joins_a_cluster_or_restores_a_backup_without_an_unlock_key_file(venv):
    addresses = {"m1": "10.0.0.1", "m2": "10.0.0.2", "same": "10.0.0.3", "new": "10.0.0.4"}
    with boot_machines(venv, **addresses) as (m1, m2, same, new):
        setup = f"{SETUP} --unlock person {NO_FILE}"
        m1.install_etcd()
        m2.install_etcd()
        key = read_key(m1, f"{setup} --engine etcd --advertise 10.0.0.1")
        token = m1.ok("strongroom token create --role manager --name m2")
        m2.ok("umask 077; cat > token", token.encode())
        m2.ok(f"{setup} --role manager --manager 10.0.0.1 --token-file token", key)
        assert sorted(list_names(m1, "manager")) == ["m1", "m2"]

        m1.ok("strongroom backup create all")
        for machine in (same, new):
            machine.ok("cat > all", m1.run("cat all").stdout)
        assert same.ok(f"{setup} --restore all", key) == ""
        same.ok(VERIFY, key)
        after_theft = f"{setup} --restore all --new-authorities --new-unlock-key-file -"
        new.ok(VERIFY, read_key(new, after_theft, key))
        assert [find_key_files(machine) for machine in (m1, m2, same, new)] == [[]] * 4
