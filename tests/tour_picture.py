"""Takes the README's picture of the tour on a real terminal: `make tour-picture`."""

import io
from pathlib import Path
from typing import Final

from rich.console import Console
from rich.terminal_theme import MONOKAI
from rich.text import Text

from tests.harness.training.lab_place import lab_place
from tests.harness.training.tour import COLUMNS, take_tour

PICTURE: Final = Path(__file__).parents[1] / "docs" / "images" / "tour.svg"
STEP: Final = "Kill the leader"
# Rich's own template loads a font from another site.
TEMPLATE: Final = """\
<svg viewBox="0 0 {width} {height}" width="760" xmlns="http://www.w3.org/2000/svg">
<style>
.{unique_id}-matrix {{ font-family: monospace; font-size: {char_height}px; }}
.{unique_id}-title {{ font-family: sans-serif; font-size: 18px; }}
{styles}
</style>
<defs>{lines}</defs>
{chrome}
<g transform="translate({terminal_x}, {terminal_y})">
{backgrounds}
<g class="{unique_id}-matrix">{matrix}</g>
</g>
</svg>
"""


def record_step() -> Text:
    """Take the whole tour, and return the screen of one step."""
    with lab_place() as place, take_tour(place.command("--no-page"), "c", plain=False) as (_, seen):
        screens = Text.from_ansi(seen).split("\n── ")
    (screen,) = (screen for screen in screens if STEP in screen.plain.splitlines()[0])
    return Text("── ") + screen


def main() -> None:
    """Write the picture."""
    console = Console(file=io.StringIO(), width=COLUMNS, record=True)
    console.print(record_step(), highlight=False)
    svg = console.export_svg(title="sudo make lab", theme=MONOKAI, code_format=TEMPLATE)
    PICTURE.write_text("".join(f"{line.rstrip()}\n" for line in svg.splitlines()))


if __name__ == "__main__":
    main()
