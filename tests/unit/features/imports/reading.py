"""What is read from a file to import, or why it is refused."""

from pathlib import Path

import pytest

from strongroom.cluster.features.imports.formats import read_entries
from strongroom.cluster.protocol.errors import InvalidRequest


def read(
    tmp_path: Path, content: str | bytes, form: str | None = None, *keys: str
) -> dict[str, bytes]:
    """Return the values of a file with this content."""
    file = tmp_path / "a file"
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    return {entry.key: entry.value.reveal() for entry in read_entries(str(file), form, keys)}


def refusal(tmp_path: Path, content: str | bytes, form: str | None = None, *keys: str) -> str:
    """Return why a file with this content is refused."""
    with pytest.raises(InvalidRequest) as refused:
        read(tmp_path, content, form, *keys)
    return refused.value.message
