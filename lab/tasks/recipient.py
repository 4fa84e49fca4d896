"""Simulates outsiders who save all data that they receive, and try out any API keys in the data.

The data is copied when it is sent, to a file outside the learner's directory. So, as in reality,
the learner cannot undo a leak by deleting files, and must revoke the leaked key.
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
"""The minimum length at which a password is unlikely to occur in other data by chance."""


@dataclass(frozen=True, slots=True)
class Recipient:
    """A party that receives data in an exercise, such as a vendor or a log service."""

    name: str
    """The recipient's name in messages, in the singular, such as "the vendor"."""

    def inbox(self, layout: Layout) -> Path:
        """Return the path of the file to which all data sent to this recipient is appended."""
        return _directory(layout) / f"{_PREFIX}{self.name}"

    def receive(self, layout: Layout, data: bytes) -> None:
        """Append `data` to this recipient's inbox file, unless the file already contains it."""
        if self._has_lines(layout, data):
            return
        with self.inbox(layout).open("ab") as inbox:
            inbox.write(data + b"\n")

    def write_sender(self, layout: Layout, name: str) -> Path:
        """Create a script that sends its standard input to this recipient; return its path.

        `name` is the script's file name. The script also appends its input to any files given as
        arguments.
        """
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
        """Return whether this recipient has received `password`, or a long piece of it.

        The second case catches a new password that merely extends a leaked value. That value must
        have arrived as a whole line of at least 12 bytes.
        """
        if len(password) < DISTINCT_LENGTH:
            return self._has_lines(layout, password)
        received = self.read(layout)
        values = [line for line in received.splitlines() if len(line) >= DISTINCT_LENGTH]
        return decoding.contains(received, password) or any(
            decoding.contains(password, value) for value in values
        )

    def try_keys(self, lab: Lab) -> list[str]:
        """Return the API keys that this recipient has received and the third party accepts.

        Each key is tested with a real API call.
        """
        keys = provider.find_valid_credentials(lab, self.read(lab.layout))
        return [key for key in keys if provider.accepts(lab, key)]

    def find_faults(self, lab: Lab, besides: Iterable[str] = ()) -> Iterator[str]:
        """Yield an error message if a still valid API key has leaked to this recipient.

        The keys in `besides` are ignored.
        """
        if working := len(set(self.try_keys(lab)) - set(besides)):
            keys = "a key" if working == 1 else f"{working} keys"
            yield f"{self.name} has kept a copy of {keys} that the third party still accepts"

    def _has_lines(self, layout: Layout, data: bytes) -> bool:
        return b"\n" + data + b"\n" in b"\n" + self.read(layout)


def list_recipients(layout: Layout) -> list[Recipient]:
    """Return every `Recipient` to which data has been sent during the exercise."""
    inboxes = sorted(_directory(layout).glob(f"{_PREFIX}*"))
    return [Recipient(inbox.name.removeprefix(_PREFIX)) for inbox in inboxes]


def _directory(layout: Layout) -> Path:
    """Return the directory that stores the data which the recipients have received.

    That data should stay in memory. The lab's private directory is used, unless the lab cannot
    mount a tmpfs. The fallback is `layout.shared_memory`.
    """
    return layout.shared_memory if layout.shared_memory.is_symlink() else layout.private
