"""Helpers that parse text as `secret import` does, and return its values or its error."""

from pathlib import Path

import pytest

from strongroom.cluster.features.imports.formats import read_entries
from strongroom.cluster.protocol.errors import InvalidRequest


def read_values(
    tmp_path: Path, content: str | bytes, form: str | None = None, *keys: str
) -> dict[str, bytes]:
    """Write `content` to a file, parse it for import, and return the values by key."""
    file = tmp_path / "a file"
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    return {entry.key: entry.value.reveal() for entry in read_entries(str(file), form, keys)}


def read_refusal(tmp_path: Path, content: str | bytes, form: str | None = None, *keys: str) -> str:
    """Write `content` to a file, and return the error message with which the import refuses it."""
    with pytest.raises(InvalidRequest) as refused:
        read_values(tmp_path, content, form, *keys)
    return refused.value.message
