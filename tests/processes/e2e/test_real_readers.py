"""Check template escaping and `.env` parsing against real systemd, compose, Java and dotenv."""

import random
import tempfile
from collections.abc import Iterator
from io import StringIO
from pathlib import Path

import pytest
from dotenv import dotenv_values

from strongroom.cluster.features.imports.dotenv import read_dotenv
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.harness.clients.config_readers import read_by_compose, read_by_java, read_by_systemd
from tests.property.rendered_values import AWKWARD, NASTY, try_render


@pytest.fixture
def directory() -> Iterator[Path]:
    """A temporary directory whose path is short enough for systemd's socket."""
    with tempfile.TemporaryDirectory(prefix="sr-") as made:
        yield Path(made)


@pytest.mark.threat("T-82")
@pytest.mark.parametrize(
    ("escape", "read"),
    [
        pytest.param("systemd", read_by_systemd, marks=pytest.mark.needs_root),
        ("dotenv", read_by_compose),
        ("properties", read_by_java),
    ],
)
def test_values_escaped_by_template_filters_are_read_back_unchanged_by_real_parsers(
    escape, read, seed, directory
):
    draw = random.Random(seed)
    pieces = [*NASTY, *"\\\\''\"\"$$=!n0u\x01\x0c\x1b\xa0\ufffe", "${", "$A", "\\0101"]
    values = [*AWKWARD, *("".join(draw.choices(pieces, k=draw.randint(1, 8))) for _ in range(1500))]
    lines, expected = [], {}
    for number, value in enumerate(values):
        line = try_render(f'V{number}={{{{ secret "pw" | {escape} }}}}\n', value.encode())
        assert line is not None or value not in AWKWARD
        if line is not None:
            lines.append(line)
            expected[f"V{number}"] = value
    assert len(expected) > len(values) / 2
    found = read(b"".join(lines), directory)
    assert {name: value for name, value in found.items() if name.startswith("V")} == expected


def test_secret_import_parses_accepted_env_lines_the_same_way_as_docker_compose(seed, directory):
    draw = random.Random(seed)
    pieces = [
        *"$$\\\\'\" #{}:-+?=\tnx0ä", "$A", "${A}", "${EMPTY}", "$A_", "${A:-d}", "${EMPTY:-d e}",
        "${EMPTY-d}", "${A:+o}", "${EMPTY:+o}", "${EMPTY+o}", "${A:?m}", "${EMPTY?m}", "${A:-",
        "${JOINED}", "\\0101", "\\044", "\n",
    ]  # fmt: skip
    start = "A='a$A \\n$$'\nEMPTY=\nJOINED=x${A}$EMPTY\n"
    lines = []
    for number in range(3000):
        quote = draw.choice(["", '"', '"', "'"])
        value = "".join(draw.choices(pieces, k=draw.randint(1, 5)))
        line = f"{number}_V={quote}{value}{quote}\n"
        try:
            names = [entry.key for entry in read_dotenv(start + line)]
        except InvalidRequest:
            continue
        lines += [line] * (names[-1] == f"{number}_V")
    assert len(lines) > 1000
    text = start + "".join(lines)
    imported = {entry.key: entry.value.reveal().decode() for entry in read_dotenv(text)}
    assert imported == read_by_compose(text.encode(), directory)


def test_import_warns_of_each_value_that_python_dotenv_reads_differently(seed) -> None:
    draw = random.Random(seed)
    pieces = [
        *"$\\\\'\" #{}`nrtx0ä",
        "$$",
        "$A",
        "${A}",
        "${A:-d}",
        "${EMPTY:-d}",
        "${A+o}",
        "${B}",
    ]
    agreed = 0
    for _ in range(3000):
        quote = draw.choice(["", '"', "'"])
        value = "".join(draw.choices(pieces, k=draw.randint(1, 4)))
        text = f"A=a\nEMPTY=\nB=b$$\nV={quote}{value}{quote}\n"
        try:
            (entry,) = read_dotenv(text, ["V"])
        except InvalidRequest:
            continue
        if not entry.ambiguity:
            assert dotenv_values(stream=StringIO(text))["V"] == entry.value.reveal().decode(), text
            agreed += 1
    assert agreed > 500
