"""Replaces the parts of a command's output that are random: ids, keys, ports and paths.

Times are shifted instead, as if every cluster started at `SHOWN_START`.
"""

import re
from collections import defaultdict
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta

from tests.harness.transcripts.fixed_host import START_S

SHOWN_START = datetime(2026, 1, 1, 12, tzinfo=UTC)
_SHIFT_S = int(SHOWN_START.timestamp()) - START_S
RANDOM = {
    "token": r"\bSRTKN-[\w-]{20,}",
    "digest": r"(?<!@sha256:)\b[0-9a-f]{64}\b",
    "id": r"\b[a-z0-9]{26}\b",
}
SHORTEST_MASKED = 8
"""A variable with a shorter value is not masked, because other text could contain it by chance."""


class Masks:
    """Gives equal values the same placeholder throughout one transcript, such as `<id-2>`."""

    def __init__(self) -> None:
        self.patterns = dict(RANDOM)
        self._numbers: dict[str, dict[str, int]] = defaultdict(dict)

    def apply(self, text: str, variables: Mapping[str, str]) -> str:
        """Replace variables' values in `text` with `<NAME>`, and random text with numbered tags."""
        text = re.sub(rf"(?<=\(request ){RANDOM['id']}", "<id>", text)
        for name, value in sorted(variables.items(), key=lambda item: -len(item[1])):
            if len(value) >= SHORTEST_MASKED:
                text = re.sub(re.escape(value), lambda found, name=name: _pad(name, found), text)
        text = _shift_times(text)
        for kind, pattern in self.patterns.items():
            text = re.sub(pattern, lambda found, kind=kind: self._number(kind, found), text)
        # Padding stays only at the end of a table's cell, where it keeps the columns aligned.
        text = re.sub(r"\S+(?: \S+)*(?=  )", _move_padding_to_end, text)
        return text.replace(_PADDING, "")

    def _number(self, kind: str, found: re.Match[str]) -> str:
        numbers = self._numbers[kind]
        return _pad(f"{kind}-{numbers.setdefault(found[0], len(numbers) + 1)}", found)


_PADDING = "\uffff"


def _pad(name: str, found: re.Match[str]) -> str:
    return f"<{name}>".ljust(len(found[0]), _PADDING)


def _move_padding_to_end(cell: re.Match[str]) -> str:
    return cell[0].replace(_PADDING, "").ljust(len(cell[0]))


def _shift_times(text: str) -> str:
    """Shift the times in `text`, as if the cluster had started at `SHOWN_START`.

    This covers ISO timestamps, and the Unix time that is part of a store revision.
    """

    def shift_timestamp(found: re.Match[str]) -> str:
        return (datetime.fromisoformat(found[0]) + timedelta(seconds=_SHIFT_S)).isoformat()

    text = re.sub(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d", shift_timestamp, text)
    return re.sub(rf"\b\d{{10}}(?=\.{RANDOM['id']})", lambda at: str(int(at[0]) + _SHIFT_S), text)
