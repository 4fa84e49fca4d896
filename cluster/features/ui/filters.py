"""The Jinja filters that the web UI's templates use to format values."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from markupsafe import Markup, escape

from strongroom.cluster.client.output import cell
from strongroom.cluster.client.readable import duration, exact_time, size, who
from strongroom.cluster.features.ui.commands import explained
from strongroom.cluster.protocol.printable import printable

_CELL_START: Final = re.compile(r"<(tr|td)\b")


def with_headings(rows: Markup, headings: Sequence[str]) -> Markup:
    """Add a `data-label` attribute with the column heading to each <td> in the HTML `rows`.

    On a phone, the label is shown beside the cell's value. `headings[0]` is skipped, because each
    row starts with a <th>. User data in `rows` is already escaped, so every "<" starts a real tag.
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
    "exact_time": exact_time,
    "explained": explained,
    "size": size,
    "who": who,
    "with_headings": with_headings,
}
