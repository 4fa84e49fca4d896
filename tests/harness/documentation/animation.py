"""Turns timed terminal output into an animated SVG that needs no JavaScript.

Each state of a line becomes one `<text>`, which a CSS animation shows for as long as the terminal
did. Without animations, the SVG shows the final screen as a still image.

Chromium does not tell an SVG in an `<img>` that the page is being printed. A page therefore
requests the still image as `FILE#still`, in a `<source>` for print.
"""

import html
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from rich.console import Console
from rich.terminal_theme import MONOKAI
from rich.text import Text

COLUMNS: Final = 80
WIDTH: Final = 760
MARGIN: Final = 18
LINE_HEIGHT: Final = 19
HEADING_HEIGHT: Final = 28
OPENING_S: Final = 4
"""The animation opens with its last seconds, so that a reader does not first see an empty box."""
_MOVES: Final = re.compile(r"(\r\n|\r\x1b\[J|\x1b\[\d+A\r)")
_STYLE: Final = """\
text {{ font: 15px ui-monospace, Menlo, Consolas, "DejaVu Sans Mono", monospace; fill: #e6edf3; }}
text {{ white-space: pre; }}
.heading {{ font: bold 14px sans-serif; }}
.past {{ visibility: hidden; }}
@media screen and (prefers-reduced-motion: no-preference) {{
.line {{ animation: {duration_s:.2f}s step-end -{skipped_s:.2f}s infinite; }}
#still:target .line {{ animation: none; }}
{animations}
}}"""


class Line(NamedTuple):
    """One state of a terminal's row, with its colour codes, and when it was on the screen."""

    row: int
    text: str
    start_s: float
    end_s: float


@dataclass
class Transcript:
    """A terminal's recorded output, as chunks with their time since the recording began."""

    heading: str
    received: list[tuple[float, str]] = field(default_factory=list)

    @property
    def rows(self) -> list[str]:
        """The rows that are on the screen now, without colours."""
        screen = render_screen("".join(text for _, text in self.received))
        return [Text.from_ansi(row).plain for row in screen]

    def list_lines(self, end_s: float) -> list[Line]:
        """Return every text that each terminal row showed. The final screen stays until `end_s`."""
        lines, since, stream = [], {}, ""
        for time_s, text in self.received:
            stream += text
            shown = [(row, text) for row, text in enumerate(render_screen(stream)) if text]
            lines += [Line(*key, start, time_s) for key, start in since.items() if key not in shown]
            since = {key: since.get(key, time_s) for key in shown}
        return sorted(lines + [Line(*key, start, end_s) for key, start in since.items()])


def render_screen(stream: str) -> list[str]:
    """Return the rows that a terminal shows after `stream`, with its cursor movements applied."""
    rows, cursor = [""], 0
    for part in _MOVES.split(stream):
        if part == "\r\n":
            cursor += 1
            rows += [""] * (cursor == len(rows))
        elif part == "\r\x1b[J":
            rows[cursor:] = [""]
        elif _MOVES.fullmatch(part):
            cursor -= int(part[2:-2])
        else:
            rows[cursor] += part
    return rows


def _render_spans(row: str) -> Iterator[str]:
    visible = re.sub(r"\x1b\[[\d;]*m", "", row)
    assert visible.isprintable(), f"a control sequence that is not emulated: {row!r}"
    assert len(visible) <= COLUMNS, f"a line that would wrap: {visible}"
    for text, style, _ in Text.from_ansi(row).render(Console()):
        attributes = ""
        if style and style.color:
            attributes += f' fill="{style.color.get_truecolor(MONOKAI).hex}"'
        if style and style.bold:
            attributes += ' font-weight="bold"'
        if style and style.dim:
            attributes += ' fill-opacity=".7"'
        if text:
            yield f"<tspan{attributes}>{html.escape(text, quote=False)}</tspan>"


def _animate(name: str, line: Line, duration_s: float) -> str:
    start, end = (f"{time_s / duration_s:.3%}" for time_s in (line.start_s, line.end_s))
    steps = f"0% {{ visibility: hidden; }} {start} {{ visibility: visible; }}"
    if line.end_s < duration_s:
        steps += f" {end} {{ visibility: hidden; }}"
    return f"#{name} {{ animation-name: {name}; }} @keyframes {name} {{ {steps} }}"


def draw_animation(title: str, transcripts: Sequence[Transcript], duration_s: float) -> str:
    """Return an SVG of the terminals, one below the other, which repeats after `duration_s`."""
    elements, animations, top = [], [], 0
    for transcript in transcripts:
        heading = html.escape(transcript.heading, quote=False)
        elements += [
            f'<rect y="{top}" width="{WIDTH}" height="{HEADING_HEIGHT}" fill="#30363d"/>',
            f'<text class="heading" x="{MARGIN}" y="{top + 19}">{heading}</text>',
        ]
        top += HEADING_HEIGHT + 4
        lines = transcript.list_lines(duration_s)
        for line in lines:
            spans = "".join(_render_spans(line.text))
            name = f"l{len(animations)}"
            is_past = line.end_s < duration_s
            classes = "line past" if is_past else "line"
            note = "<!-- codespell:ignore -->" * is_past  # it may end in a half-typed word
            place = f'x="{MARGIN}" y="{top + (line.row + 1) * LINE_HEIGHT}"'
            elements.append(f'<text id="{name}" class="{classes}" {place}>{spans}</text>{note}')
            animations.append(_animate(name, line, duration_s))
        top += (lines[-1].row + 1) * LINE_HEIGHT + 14
    style = _STYLE.format(
        duration_s=duration_s, skipped_s=duration_s - OPENING_S, animations="\n".join(animations)
    )
    size = f'viewBox="0 0 {WIDTH} {top}" width="{WIDTH}"'
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" id="still" {size} xml:space="preserve">',
        f"<title>{html.escape(title, quote=False)}</title>",
        f"<style>\n{style}\n</style>",
        f'<rect width="{WIDTH}" height="{top}" fill="#0d1117"/>',
        *elements,
        "</svg>\n",
    ])  # fmt: skip
