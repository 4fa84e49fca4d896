"""Reads learners' files, and locks and writes the small JSON files of the lab's processes."""

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from strongroom.cluster.protocol.text import decode_text


def read_answer(file: Path) -> str:
    """Return the text of a learner's file, or "" if there is none. Raises InvalidRequest."""
    return decode_text(file.read_bytes(), file.name) if file.is_file() else ""


@contextmanager
def locked(file: Path) -> Iterator[None]:
    """Keep other writers away from `file` during the `with` block.

    Each write replaces the file, so a lock on the file itself would be lost. The parent directory
    is locked instead.
    """
    descriptor = os.open(file.parent, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def write_private(file: Path, text: str) -> None:
    """Replace a file atomically, with mode 0600."""
    new = file.with_name(f"{file.name}.new")
    new.unlink(missing_ok=True)
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "w") as stream:
        stream.write(text)
    new.rename(file)


def write_json(file: Path, content: object) -> None:
    """Write `content` to `file` as JSON, replacing the file atomically."""
    write_private(file, json.dumps(content))
