"""Somebody who receives data in a task, keeps it, and tries the keys in it.

The copy is written as a part of sending, and lies outside the learner's directory. So no clean-up
helps after a leak, and revoking the key always does.
"""

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from strongroom.lab.layout import Layout
from strongroom.lab.stage import Lab
from strongroom.lab.tasks import provider


@dataclass(frozen=True, slots=True)
class Recipient:
    """A vendor, a stranger or a log service."""

    name: str
    """The singular subject of a verdict's sentence, such as "the vendor"."""

    def inbox(self, layout: Layout) -> Path:
        """Return the file with all that was received; a sender appends to it."""
        return layout.private / f"received-by-{self.name.replace(' ', '-')}"

    def receive(self, layout: Layout, data: bytes) -> None:
        """Keep a copy."""
        with self.inbox(layout).open("ab") as inbox:
            inbox.write(data + b"\n")

    def write_sender(self, layout: Layout, name: str) -> Path:
        """Write a program that sends its input, and appends it to the files that it is given."""
        program = layout.apps / name
        inbox = shlex.quote(str(self.inbox(layout)))
        program.write_text(f'#!/bin/sh\nexec tee -a "$@" >> {inbox}\n')
        program.chmod(0o755)
        return program

    def read(self, layout: Layout) -> bytes:
        """Return all that was received."""
        inbox = self.inbox(layout)
        return inbox.read_bytes() if inbox.exists() else b""

    def try_keys(self, lab: Lab) -> list[str]:
        """Call the third party with the keys that were received; return those that work."""
        keys = provider.find_valid_credentials(lab, self.read(lab.layout))
        return [key for key in keys if provider.accepts(lab, key)]

    def find_faults(self, lab: Lab) -> Iterator[str]:
        """Yield a verdict's line if a key works."""
        if working := len(self.try_keys(lab)):
            keys = "a key" if working == 1 else f"{working} keys"
            yield f"{self.name} has kept a copy of {keys} that the third party still accepts"
