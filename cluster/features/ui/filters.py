"""The filters of the templates."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from markupsafe import Markup, escape

from strongroom.cluster.client.output import cell
from strongroom.cluster.features.ui.commands import explained
from strongroom.cluster.protocol.printable import printable

_CELL_START: Final = re.compile(r"<(tr|td)\b")
_UNITS_S: Final = (("d", 86_400), ("h", 3_600), ("m", 60))


def who(caller: object) -> str:
    """Return an identity without its trust domain, as the commands show it."""
    name = cell(caller)
    return name.removeprefix("spiffe://").partition("/")[2] if name.startswith("spiffe:") else name


def duration(seconds: float) -> str:
    """Return a time as commands take it, such as `30d`."""
    whole = (f"{seconds / size:g}{unit}" for unit, size in _UNITS_S if seconds % size == 0)
    return next(whole, f"{seconds:g}s") if seconds else "0s"


def with_headings(rows: Markup, headings: Sequence[str]) -> Markup:
    """Return a table's rows with the heading of its column in each <td>.

    A phone shows it beside the value. The first heading is that of each row's <th>. `rows` is
    escaped already, so every "<" in it starts a tag of a template.
    """
    labels = [escape(printable(str(heading))) for heading in headings[1:]]
    left: Iterator[Markup] = iter(labels)

    def label(start: re.Match[str]) -> str:
        nonlocal left
        if start[1] == "tr":
            left = iter(labels)
            return start[0]
        return f'<td data-label="{next(left, "")}"'

    return Markup(_CELL_START.sub(label, str(escape(rows))))  # noqa: S704  # both parts are escaped


FILTERS: Final[Mapping[str, Callable[..., Any]]] = {
    "cell": cell,
    "duration": duration,
    "explained": explained,
    "who": who,
    "with_headings": with_headings,
}
