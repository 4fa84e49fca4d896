"""Checks the PromQL expressions of alert rules against the documented metrics.

Every word must be a known function, keyword, label or metric. Expressions are not evaluated.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.protocol.finding_codes import Code

_TOKEN: Final = re.compile(
    r'\s*(?:(?P<string>"[^"\\]*")|(?P<word>[A-Za-z_:][\w:]*)|(?P<number>\d[\w.]*)'
    r"|(?P<sign>=~|!~|==|!=|>=|<=|[-+*/%^<>=(){}\[\],]))"
)
_NAME: Final = re.compile(r"`((?:strongroom|process)_[a-z_*]+)(?:{([a-z,]+)})?`")
"""Matches a metric's name and labels in the reference page."""
_SUFFIXES: Final = {
    "counter": {"": "counter"},
    "gauge": {"": "gauge"},
    "histogram": {"_bucket": "counter", "_sum": "counter", "_count": "counter"},
}
AGGREGATIONS: Final = frozenset({"sum", "max", "min", "avg", "count"})
RATES: Final = frozenset({"rate", "increase"})
FUNCTIONS: Final = AGGREGATIONS | RATES | {"time", "histogram_quantile", "absent"}
GROUPINGS: Final = frozenset({"by", "without", "on", "ignoring", "group_left", "group_right"})
OPERATORS: Final = frozenset({"and", "or", "unless", "bool"})
SCRAPED: Final = frozenset({"job", "instance"})
"""Labels that Prometheus adds."""


@dataclass(frozen=True, slots=True)
class DocumentedMetric:
    """A metric's type, labels and description, as the reference page gives them."""

    kind: str
    labels: frozenset[str]
    text: str


def parse_reference(page: str) -> dict[str, DocumentedMetric]:
    """Return the metrics in the page's tables by name. The default type is gauge."""
    found = {}
    columns: list[str] = []
    for line in page.splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")] if line[:1] == "|" else []
        if not cells:
            columns = []
        elif not columns:
            columns = cells
        elif columns[0] == "metric":
            row = dict(zip(columns, cells, strict=True))
            for name, labels in _NAME.findall(row["metric"]):
                named = frozenset(labels.split(",")) - {""}
                found[name] = DocumentedMetric(row.get("type") or "gauge", named, row["what"])
    return found


def expand_series(documented: dict[str, DocumentedMetric]) -> dict[str, DocumentedMetric]:
    """Return the series that a rule may use; a histogram becomes _bucket, _sum and _count."""
    found = {"up": DocumentedMetric("gauge", frozenset(), "")}
    for name, metric in documented.items():
        for suffix, kind in _SUFFIXES[metric.kind].items():
            labels = metric.labels | ({"le"} if suffix == "_bucket" else set())
            found[name + suffix] = DocumentedMetric(kind, labels, metric.text)
    return found


def find_faults(expression: str, known: dict[str, DocumentedMetric]) -> list[str]:
    """Return a message for each mistake in a PromQL expression."""
    return list(_Reader(expression, known).read())


class _Reader:
    """Scans a PromQL expression from left to right, and reports its mistakes."""

    def __init__(self, expression: str, known: dict[str, DocumentedMetric]) -> None:
        self._tokens = _tokenize(expression)
        self._known = known
        self._at = 0
        self._calls: list[str] = []
        """The function that each open parenthesis belongs to."""

    def read(self) -> Iterator[str]:
        groups, used = [], set()
        while (word := self._take()) is not None:
            if word == "(":
                self._calls.append("")
            elif word == ")":
                if not self._calls:
                    yield "a parenthesis too many"
                    return
                self._calls.pop()
            elif word in GROUPINGS:
                groups += self._enclosed()
            elif word in FUNCTIONS:
                yield from self._call(word, groups)
            elif _is_word(word) and word not in OPERATORS:
                used.add(word)
                yield from self._metric(word)
        if self._calls:
            yield "a parenthesis is missing"
        if not used:
            yield "no metric"
        labels = SCRAPED.union(
            *(self._known[metric].labels for metric in used if metric in self._known)
        )
        yield from (
            f"no metric here has the label {metric}" for metric in groups if metric not in labels
        )

    def _call(self, name: str, groups: list[str]) -> Iterator[str]:
        if self._peek() in GROUPINGS:
            self._take()
            groups += self._enclosed()
        if self._take() == "(":
            self._calls.append(name)
        else:
            yield f"{name} is a function"

    def _metric(self, name: str) -> Iterator[str]:
        metric = self._known.get(name)
        if metric is None:
            yield f"there is no {name}"
            metric = DocumentedMetric("", frozenset(), "")
        if self._peek() == "{":
            yield from self._matchers(name, metric)
        is_rated = self._peek() == "["
        if is_rated:
            self._enclosed()
        inside = self._calls[-1] if self._calls else ""
        if (inside in RATES) != is_rated:
            yield f"{name}: a range and a rate belong together"
        if (metric.kind == "counter") != is_rated and metric.kind:
            yield f"{name} is a {metric.kind}"

    def _matchers(self, name: str, metric: DocumentedMetric) -> Iterator[str]:
        inside = self._enclosed()
        for label, sign, value in zip(inside[::3], inside[1::3], inside[2::3], strict=True):
            if label not in metric.labels | SCRAPED:
                yield f"{name} has no label {label}"
            for wanted in value.strip('"').split("|") if "~" in sign else [value.strip('"')]:
                values = (
                    " ".join(Code)
                    if (name, label) == ("strongroom_findings", "code")
                    else metric.text
                )
                is_documented = re.search(rf"\b{re.escape(wanted)}\b", values)
                if label not in SCRAPED and not wanted.isdigit() and not is_documented:
                    yield f"{name}: {label} is never {wanted}"

    def _enclosed(self) -> list[str]:
        """Return the items in the expression's next pair of brackets, without the commas."""
        found = []
        self._take()
        while (word := self._take()) not in {")", "}", "]", None}:
            found.append(str(word))
        return [word for word in found if word != ","]

    def _peek(self) -> str | None:
        return self._tokens[self._at] if self._at < len(self._tokens) else None

    def _take(self) -> str | None:
        word = self._peek()
        self._at += 1
        return word


def _tokenize(expression: str) -> list[str]:
    found, at = [], 0
    while at < len(expression.rstrip()):
        match = _TOKEN.match(expression, at)
        if match is None:
            raise ValueError(f"cannot be read from here: {expression[at:]}")
        found.append(match[match.lastgroup or 0])
        at = match.end()
    return found


def _is_word(token: str) -> bool:
    return token[0].isalpha() or token[0] == "_"
