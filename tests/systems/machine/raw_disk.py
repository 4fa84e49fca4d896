"""Searches a virtual machine's raw disk and swap for secret values and unlock keys."""

import base64
import hashlib
import subprocess

from tests.harness.security.leaks import list_encodings

ENCODERS = ("cat", "base64 -w0", "basenc --base16 -w0")
RECLAIM = "echo 1G | sudo timeout 15 tee /sys/fs/cgroup/memory.reclaim &>/dev/null"
"""Evicts all memory that the kernel may evict. Programs keep reading their pages back, so without
the timeout it might never end. The control is the newest page, and so among the last to go."""
RECLAIM_ATTEMPTS = 10


def compute_marker(name):
    """Return the test value that the helper command `marker NAME` prints in the virtual machine."""
    return hashlib.sha256(f"marker {name}".encode()).hexdigest()[:48].encode()


def search_device(device, wanted):
    """Search a raw disk image for secrets, in plain or encoded form. `wanted` maps names to secret
    values; return the names of those that were found.
    """
    # An allocator overwrites the start of a freed copy, so look for each value's end.
    names = {form: name for name, value in wanted.items() for form in list_encodings(value[-24:])}
    patterns = ["".join(f"\\x{byte:02x}" for byte in form) for form in names]
    words = ["rg", "--text", "--no-unicode", "--encoding=none", "--multiline", "--only-matching"]
    done = subprocess.run([*words, "|".join(patterns), device], capture_output=True, check=False)
    assert done.returncode in {0, 1}, done.stderr
    return {name for form, name in names.items() if form in done.stdout}


class Search:
    """Searches a virtual machine's raw disk and swap for leaked secrets. To prove that the search
    works, it also writes harmless control values there, which it must find.
    """

    def __init__(self, guest):
        self._guest = guest
        self._forbidden = {}
        self._controls = {}
        self._planted = 0

    def forbid_marker(self, name):
        """Derive a test secret from `name`, and add it to the values that must never be found on
        disk or in swap. Return a shell command that prints this secret in the virtual machine.
        """
        self._forbidden[f"value {name}"] = compute_marker(name)
        return f"marker {name}"

    def forbid_key(self, text):
        letters = text.removeprefix("SRUNLK-1-").replace("-", "")
        self._forbidden |= {
            "unlock key": text.encode(),
            "unlock key without dashes": letters.encode(),
            "unlock key as bytes": base64.b32decode(letters, casefold=True)[:32],
        }

    def flush_memory(self):
        """Make the virtual machine flush its caches to disk and swap out its memory, so that a
        later search can find leaked secrets there.

        First write a new control value for each device; finding it proves that the search works.
        While swap is off, the swap device keeps its previous control value.
        """
        self._planted += 1
        guest, encode = self._guest, ENCODERS[self._planted % len(ENCODERS)]
        has_swap = guest.run("grep -q vdb /proc/swaps")[0] == 0
        places = {guest.disk: "/var/tmp"} | ({guest.swap: "/dev/shm"} if has_swap else {})
        for device, directory in places.items():
            name = f"{device.name}-{self._planted}"
            guest.ok(f"marker {name} | {encode} > {directory}/{name}")
            self._controls[device] = compute_marker(name)
        for _ in range(RECLAIM_ATTEMPTS if has_swap else 0):
            guest.run(RECLAIM)
            if search_device(guest.swap, {"control": self._controls[guest.swap]}):
                break
        guest.ok("sudo journalctl --sync && sync")

    def find_leaks(self):
        """Return a description of each secret that is found on the virtual machine's disk or swap.
        Each device also holds a known control value; fail if that is not found, because the search
        is then broken.
        """
        leaks = set()
        for device in (self._guest.disk, self._guest.swap):
            found = search_device(device, self._forbidden | {"control": self._controls[device]})
            assert "control" in found, f"the search of the {device.name} is blind"
            leaks |= {f"{name} on the {device.name}" for name in found - {"control"}}
        return leaks
