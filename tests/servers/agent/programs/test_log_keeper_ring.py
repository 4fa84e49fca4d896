"""Tests how a program's output is split into lines, of which a ring buffer keeps the latest."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strongroom.agent.programs.log_keeper import (
    MAX_LINE,
    MAX_PENDING,
    RING_BYTES,
    RING_LINES,
    TOO_LONG,
    LineCutter,
    Ring,
)


def split_lines(*pieces: bytes) -> list[bytes]:
    cutter = LineCutter()
    lines = [line for piece in pieces for line in cutter.feed(piece)]
    return [*lines, *cutter.rest()]


@given(st.lists(st.binary(max_size=30)), st.data())
def test_line_splitting_does_not_depend_on_chunk_boundaries(
    lines: list[bytes], data: st.DataObject
) -> None:
    lines = [line.replace(b"\n", b"") for line in lines]
    whole = b"".join(line + b"\n" for line in lines)
    at = sorted(data.draw(st.lists(st.integers(0, len(whole)), max_size=5)))
    pieces = [whole[a:b] for a, b in zip([0, *at], [*at, len(whole)], strict=True)]
    assert split_lines(*pieces) == lines


def test_last_line_without_newline_is_kept() -> None:
    assert split_lines(b"a\nb") == [b"a", b"b"]
    assert split_lines(b"") == []


@pytest.mark.threat("T-54")
@pytest.mark.parametrize("times", [1, 3])
def test_line_too_long_to_redact_is_replaced_by_marker(times: int) -> None:
    """Splitting an overlong line could split a secret value, which redaction would then miss."""
    assert split_lines(*[b"x" * MAX_PENDING] * times, b"y\nnext\n") == [TOO_LONG, b"next"]
    assert split_lines(b"x" * MAX_PENDING + b"y" * times + b"\nnext") == [TOO_LONG, b"next"]
    assert split_lines(*[b"x" * MAX_PENDING] * times, b"unended") == [TOO_LONG]
    assert split_lines(b"x" * MAX_PENDING, b"\nnext") == [b"x" * MAX_PENDING, b"next"]


def build_ring(*lines: bytes, at_s: float = 1.0) -> Ring:
    made = Ring()
    for line in lines:
        made.add("stdout", line, at_s, 7.0)
    return made


def test_long_log_line_is_truncated_and_marked() -> None:
    (line,) = build_ring(b"x" * (MAX_LINE + 1)).after(0.0)
    assert line.text == "x" * MAX_LINE + " [cut]"


def test_invalid_utf8_in_log_line_is_escaped() -> None:
    assert build_ring(b"\xffa\xc3\xa9").after(0.0)[0].text == "\\xffaé"


@pytest.mark.parametrize("size", [1, 1_000, MAX_LINE])
def test_full_ring_buffer_drops_oldest_lines(size: int) -> None:
    made = Ring()
    for number in range(RING_LINES + 100):
        made.add("stdout", f"{number:0{size}}".encode(), float(number), 0.0)
    kept = made.after(-1.0)
    assert len(kept) <= RING_LINES
    assert sum(len(line.text) for line in kept) <= RING_BYTES
    assert kept[-1].text.endswith(str(RING_LINES + 99)[-size:])
    assert [line.at_s for line in kept] == sorted(line.at_s for line in kept)
    room = RING_LINES if size * RING_LINES <= RING_BYTES else RING_BYTES // size
    assert len(kept) >= room - 1


def test_simultaneous_log_lines_get_increasing_timestamps() -> None:
    """Readers use the timestamp as a cursor, so equal timestamps would make them miss lines."""
    made = build_ring(b"a", b"b", b"c")
    first, second, third = made.after(0.0)
    assert first.at_s < second.at_s < third.at_s
    assert [line.text for line in made.after(second.at_s)] == ["c"]
    made.add("stderr", b"back in time", 0.5, 7.0)
    assert [line.text for line in made.after(third.at_s)] == ["back in time"]
