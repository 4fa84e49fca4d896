"""A simulated outsider who keeps a copy of all data that they receive, and tries any keys in it.

The copy is written when the data is sent, outside the learner's directory. So, as in reality,
deleting files does not undo a leak, and only revoking the key helps.
"""

import shlex
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from strongroom.lab.machine.layout import Layout
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import decoding, provider

_PREFIX = "received by "
DISTINCT_LENGTH = 12
"""The minimum length for a substring search; shorter values could match by chance."""


@dataclass(frozen=True, slots=True)
class Recipient:
    """A party that receives data in an exercise, such as a vendor or a log service."""

    name: str
    """The recipient's name in messages, in the singular, such as "the vendor"."""

    def inbox(self, layout: Layout) -> Path:
        """Return the file with all that was received; a sender appends to it."""
        return _directory(layout) / f"{_PREFIX}{self.name}"

    def receive(self, layout: Layout, data: bytes) -> None:
        """Append data to the recipient's inbox, unless it is already there."""
        if self._has_lines(layout, data):
            return
        with self.inbox(layout).open("ab") as inbox:
            inbox.write(data + b"\n")

    def write_sender(self, layout: Layout, name: str) -> Path:
        """Write a script like `tee -a` that also copies its input to this recipient."""
        program = layout.apps / name
        inbox = shlex.quote(str(self.inbox(layout)))
        program.write_text(f'#!/bin/sh\nexec tee -a "$@" >> {inbox}\n')
        program.chmod(0o755)
        return program

    def read(self, layout: Layout) -> bytes:
        """Return all data that this recipient has received."""
        inbox = self.inbox(layout)
        return inbox.read_bytes() if inbox.exists() else b""

    def knows(self, layout: Layout, password: bytes) -> bool:
        """Return whether this recipient received the password, or a value that it contains."""
        if len(password) < DISTINCT_LENGTH:
            return self._has_lines(layout, password)
        received = self.read(layout)
        values = [line for line in received.splitlines() if len(line) >= DISTINCT_LENGTH]
        return decoding.contains(received, password) or any(
            decoding.contains(password, value) for value in values
        )

    def try_keys(self, lab: Lab) -> list[str]:
        """Call the third party with the keys that were received; return those that work."""
        keys = provider.find_valid_credentials(lab, self.read(lab.layout))
        return [key for key in keys if provider.accepts(lab, key)]

    def find_faults(self, lab: Lab, besides: Iterable[str] = ()) -> Iterator[str]:
        """Yield a fault if this recipient has a working key that is not in `besides`."""
        if working := len(set(self.try_keys(lab)) - set(besides)):
            keys = "a key" if working == 1 else f"{working} keys"
            yield f"{self.name} has kept a copy of {keys} that the third party still accepts"

    def _has_lines(self, layout: Layout, data: bytes) -> bool:
        return b"\n" + data + b"\n" in b"\n" + self.read(layout)


def list_recipients(layout: Layout) -> list[Recipient]:
    """Return everybody who has received something."""
    inboxes = sorted(_directory(layout).glob(f"{_PREFIX}*"))
    return [Recipient(inbox.name.removeprefix(_PREFIX)) for inbox in inboxes]


def _directory(layout: Layout) -> Path:
    """Return a directory on a tmpfs for the inboxes.

    If the lab may not mount, its private directory can be on a disk, so shared memory is used.
    """
    return layout.shared_memory if layout.shared_memory.is_symlink() else layout.private
