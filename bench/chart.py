"""Draws the bar chart of benchmarks.md, which compares Strongroom with OpenBao and Swarm.

Bars show ratios on a logarithmic axis and begin at 1, so 0.5 and 2 have equally long bars. The
picture has its own background and follows the reader's colour scheme. Each bar is labelled with the
compared system, so the chart is readable without colour.
"""

import math
import statistics
import textwrap
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from html import escape
from typing import Final

from bench.peers.sides import AHEAD_OF, OURS
from bench.rows import Row, format_number

WIDTH: Final = 900
PLOT_LEFT: Final = 450
PLOT_RIGHT: Final = 850
TOP: Final = 78
BAR: Final = 18
GAP: Final = 10
FOOT: Final = 52
LABEL_CHARACTERS: Final = 37
"""The width at which a benchmark's label is wrapped, so that it does not overlap a peer's name."""
TITLE: Final = f"{OURS} beside its peers: how many times as fast, or as small"
_STYLE: Final = """
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.title { font-size: 16px; font-weight: 600 } .minor { font-size: 12px; fill: #59636e }
.ground { fill: #ffffff } .grid { stroke: #d1d9e0 } .even, .range { stroke: #1f2328 }
.ahead { fill: #54aeff } .behind { fill: #f0883e }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .minor { fill: #9198a1 }
  .ground { fill: #0d1117 } .grid { stroke: #3d444d } .even, .range { stroke: #f0f6fc }
  .ahead { fill: #1f6feb } .behind { fill: #bd561d }
}
"""
Ratios = dict[str, dict[str, Row]]
"""The measured ratios, keyed by the benchmark's name and then by the peer's name."""


@dataclass(frozen=True, slots=True)
class Axis:
    """A logarithmic axis from 10**first to 10**last."""

    first: int
    last: int

    def x(self, ratio: float) -> float:
        """Return the x coordinate of `ratio` in the chart."""
        share = (math.log10(ratio) - self.first) / (self.last - self.first)
        return round(PLOT_LEFT + share * (PLOT_RIGHT - PLOT_LEFT), 1)

    def list_ticks(self) -> Iterator[float]:
        """Yield the values that get a tick mark: 1, 2 and 5 times each power of ten."""
        for power in range(self.first, self.last):
            yield from (step * 10.0**power for step in (1, 2, 5))
        yield 10.0**self.last


def draw_chart(rows: Iterable[Row]) -> str:
    """Return an SVG bar chart of the ratios in `rows`."""
    ratios = _group_ratios(rows)
    drawn = [row for peers in ratios.values() for row in peers.values()]
    axis = Axis(
        math.floor(math.log10(min([0.1, *(row.low for row in drawn)]))),
        math.ceil(math.log10(max([10, *(row.high for row in drawn)]))),
    )
    bottom = TOP + sum(_compute_height(work, peers) for work, peers in ratios.items())
    height = bottom + FOOT
    parts = [
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" '
            f'viewBox="0 0 {WIDTH} {height}" role="img" aria-labelledby="title description">'
        ),
        f'<title id="title">{TITLE}</title>',
        f'<desc id="description">{escape(_describe_ratios(ratios))}</desc>',
        f"<style>{_STYLE}</style>",
        f'<rect class="ground" width="{WIDTH}" height="{height}" rx="6"/>',
        _draw_text(16, 28, TITLE, "title"),
        *_draw_grid(axis, bottom),
        *_draw_bars(axis, ratios),
        "</svg>",
    ]
    return "\n".join(parts) + "\n"


def build_alt_text(rows: Iterable[Row]) -> str:
    """Return a short summary of the chart, for use as the image's alt text."""
    found = [row.value for peers in _group_ratios(rows).values() for row in peers.values()]
    if not found:
        return "An empty chart: no peer was measured."
    return (
        f"Bar chart of {len(found)} ratios to the peers, from {format_number(min(found))} to "
        f"{format_number(max(found))}. "
        f"{OURS} is behind in {sum(ratio < 1 for ratio in found)} of them. "
        "The section Beside the peers lists each."
    )


def _group_ratios(rows: Iterable[Row]) -> Ratios:
    """Group the ratios by benchmark, sorted so that Strongroom's greatest lead comes first."""
    found: Ratios = {}
    for row in rows:
        work, is_ratio, peer = row.name.partition(AHEAD_OF)
        if is_ratio:
            found.setdefault(work, {})[peer] = row

    def lead(work: str) -> float:
        return statistics.geometric_mean(row.value for row in found[work].values())

    return {work: found[work] for work in sorted(found, key=lead, reverse=True)}


def _describe_ratios(ratios: Ratios) -> str:
    return " ".join(
        f"{work}: {format_number(row.value)} times {peer}."
        for work, peers in ratios.items()
        for peer, row in peers.items()
    )


def _draw_grid(axis: Axis, bottom: int) -> Iterator[str]:
    for tick in axis.list_ticks():
        x = axis.x(tick)
        yield _draw_line(x, TOP - 8, x, bottom, "even" if tick == 1 else "grid")
        yield _draw_text(x, bottom + 16, f"{tick:g}", "minor", "middle")
    yield _draw_text(axis.x(1) - 8, TOP - 16, "← behind", anchor="end")
    yield _draw_text(axis.x(1) + 8, TOP - 16, "ahead →")
    note = "Logarithmic axis. Bar: the median of the rounds. Line: from the lowest to the highest."
    yield _draw_text(WIDTH - 16, bottom + 38, note, "minor", "end")


def _draw_bars(axis: Axis, ratios: Ratios) -> Iterator[str]:
    top = TOP
    for work, peers in ratios.items():
        yield _draw_line(16, top - GAP / 2, WIDTH - 16, top - GAP / 2, "grid")
        for at, words in enumerate(textwrap.wrap(work, LABEL_CHARACTERS)):
            yield _draw_text(16, top + at * BAR + 13, words)
        for at, (peer, row) in enumerate(peers.items()):
            y = top + at * BAR
            left, right = sorted((axis.x(1), axis.x(row.value)))
            kind = "behind" if row.value < 1 else "ahead"
            yield (
                f'<rect class="{kind}" x="{left:g}" y="{y + 2}" width="{right - left:.1f}" '
                f'height="{BAR - 4}"/>'
            )
            yield _draw_line(axis.x(row.low), y + BAR / 2, axis.x(row.high), y + BAR / 2, "range")
            yield _draw_text(WIDTH - 16, y + 13, format_number(row.value), anchor="end")
            yield _draw_text(PLOT_LEFT - 8, y + 13, peer, "minor", "end")
        top += _compute_height(work, peers)


def _compute_height(work: str, peers: dict[str, Row]) -> int:
    return max(len(peers), len(textwrap.wrap(work, LABEL_CHARACTERS))) * BAR + GAP


def _draw_line(x1: float, y1: float, x2: float, y2: float, kind: str) -> str:
    return f'<line class="{kind}" x1="{x1:g}" y1="{y1:g}" x2="{x2:g}" y2="{y2:g}"/>'


def _draw_text(x: float, y: float, text: str, kind: str = "plain", anchor: str = "start") -> str:
    return f'<text class="{kind}" x="{x:g}" y="{y:g}" text-anchor="{anchor}">{escape(text)}</text>'
