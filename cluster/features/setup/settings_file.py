"""Edits individual settings in manager.toml, preserving the file's other lines, group and mode."""

import re
import stat
import tomllib
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from strongroom.cluster.features.setup.record import SETTINGS_DIRECTORY, write_public_file
from strongroom.cluster.host.written_files import read_settings_file
from strongroom.cluster.protocol.errors import Conflict

SETTINGS: Final = SETTINGS_DIRECTORY / "manager.toml"


def read() -> str:
    """Return the text of manager.toml, or an empty string if the file does not exist."""
    return read_settings_file(SETTINGS) if SETTINGS.exists() else ""


def edit(text: str, changes: Mapping[str, str]) -> str:
    """Return the TOML `text` with the settings in `changes` applied.

    The values are not escaped, so they must be plain names or hosts. An empty value removes the
    setting. Raises Conflict if the edit would change the meaning of any other line.
    """
    expected = {key: value for key, value in tomllib.loads(text).items() if key not in changes}
    for key, value in reversed([*changes.items()]):
        assignment = rf"""(?m)^([ \t]*["']?{key}["']?[ \t]*=[ \t]*)("[^"\n]*"|'[^'\n]*')"""
        if value:
            expected[key] = value
            text, count = re.subn(assignment, rf'\1"{value}"', text)
            text = text if count else f'{key} = "{value}"\n{text}'
        else:
            text = re.sub(rf"{assignment}.*\n?", "", text)
    with suppress(tomllib.TOMLDecodeError):
        if tomllib.loads(text) == expected:
            return text
    raise Conflict(
        f"setup cannot change {' and '.join(changes)} in {SETTINGS}; write each as one line, "
        'NAME = "VALUE", then run setup again'
    )


def write(changes: Mapping[str, str]) -> None:
    """Update manager.toml with the settings in `changes`, creating the file if necessary."""
    content = edit(read(), changes).encode()
    if not SETTINGS.exists():
        write_public_file(SETTINGS, content)
        return
    status = SETTINGS.stat()
    write_public_file(SETTINGS.resolve(), content, stat.S_IMODE(status.st_mode), status.st_gid)
