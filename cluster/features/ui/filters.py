"""The Jinja filters that the web UI's templates use to format values."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from markupsafe import Markup, escape

from strongroom.cluster.client.output import cell
from strongroom.cluster.client.readable import exact_time, size, who
from strongroom.cluster.protocol.parsing import format_duration
from strongroom.cluster.protocol.plurals import counted
from strongroom.cluster.protocol.printable import printable

_CELL_START: Final = re.compile(r"<(tr|td)\b")


def with_headings(rows: Markup, headings: Sequence[str]) -> Markup:
    """Copy a table's column headings into its cells, for the layout on phones.

    `rows` is the HTML of the table's rows. Each <td> gets its heading as a `data-label` attribute.
    The first heading is unused, because each row starts with a <th>.

    A regular expression finds the tags. That is safe, because user data is already escaped.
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
    "counted": counted,
    "duration": format_duration,
    "exact_time": exact_time,
    "size": size,
    "who": who,
    "with_headings": with_headings,
}
