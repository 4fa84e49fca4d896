"""Simulates the user of the virtual machine, who stores the unlock key outside that machine."""

import hashlib
import re
from contextlib import contextmanager

from tests.systems.machine.guest import Guest
from tests.systems.machine.image import build_image
from tests.systems.machine.raw_disk import Search, compute_marker

KEY = r"SRUNLK-1(?:-\w{7}){8}"
CRASH_EXPORT = "sudo prlimit --core=unlimited crash strongroom-agent export web db-password"


class User:
    def __init__(self, guest):
        self.guest, self.search = guest, Search(guest)
        self.key = self.password = ""

    def type(self, command):
        """Run a command in the virtual machine, reply to its prompts, assert that it succeeds, and
        return its output. If it prints an unlock key, save that key for later prompts and leak
        searches.
        """
        replies = {
            "person or systemd? ": lambda _: "person",
            "Unlock key: ": lambda shown: next(iter(re.findall(KEY, shown)), self.key),
        }
        shown = self.guest.ok(command, replies)
        if keys := re.findall(KEY, shown):
            (self.key,) = keys
            self.search.forbid_key(self.key)
        return shown

    def rotate_password(self, marker):
        self.password = marker
        self.type(f"{self.search.forbid_marker(marker)} | strongroom secret rotate db-password")

    def exhaust_memory(self):
        """Use up the virtual machine's memory until the kernel's out-of-memory killer acts. Return
        the cgroup names of the killed processes, as text from the kernel log.
        """
        self.guest.run("sudo systemd-run --wait --unit crowd crowd")
        return self.type("sudo dmesg | grep -o 'task_memcg=[^,]*'")

    def wait_for_program(self):
        """Wait until the journal shows that the sample application `web` has read the current value
        of its password secret.
        """
        digest = hashlib.sha256(compute_marker(self.password)).hexdigest()
        this_run = "_SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID web)"
        self.guest.wait_for(f"sudo journalctl {this_run} | grep {digest}")


@contextmanager
def log_in_to_new_machine(suite, directory):
    build_image(suite, directory)
    guest = Guest(directory)
    try:
        guest.power_on()
        yield User(guest)
    finally:
        guest.cut_power()
