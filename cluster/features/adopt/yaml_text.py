"""Adds and replaces entries in YAML text, without changing any other byte. Pure.

Editing a node with a YAML anchor also affects its aliases, so the result must be checked with
`compose config`.
"""

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import yaml

from strongroom.cluster.protocol.errors import InvalidRequest

Edit = tuple[int, int, str]
"""A text replacement: (start offset, end offset, new text)."""

_BEFORE_CONTENT: Final = re.compile(r"(?:[&!]\S*|\s|#.*)*+")
"""Matches the anchor, tag and comments before a YAML node's content."""
_REST_OF_LINE: Final = re.compile(r"[^\r\n]+")
_ALIAS: Final = re.compile(r"(?:[\s:]|#.*)*+(\*[\w-]+)")


@contextmanager
def refusing_bad_yaml() -> Iterator[None]:
    """Convert YAML errors to InvalidRequest, because their messages could quote a password."""
    try:
        yield
    except yaml.YAMLError, RecursionError, ValueError:
        raise InvalidRequest("a compose file has YAML that cannot be edited here") from None


def parse_services(text: str) -> dict[str, yaml.MappingNode]:
    """Return the services of a compose file."""
    return {
        name: service
        for document in yaml.compose_all(text, yaml.SafeLoader)
        for name, service in entries_of(entries_of(document).get("services")).items()
        if isinstance(service, yaml.MappingNode)
    }


def entries_of(node: yaml.Node | None) -> dict[str, yaml.Node]:
    """Return the entries of a YAML mapping, including entries merged in with `<<`."""
    entries: dict[str, yaml.Node] = {}
    for source in merged_mappings(node):
        for key, value in source.value:
            if isinstance(key, yaml.ScalarNode) and key.value != "<<":
                entries.setdefault(key.value, value)
    return entries


def merged_mappings(node: yaml.Node | None) -> Iterator[yaml.MappingNode]:
    """Yield `node` and every YAML mapping merged into it with `<<`, in order of precedence."""
    waiting, seen = [node], set()
    while waiting:
        source = waiting.pop(0)
        if isinstance(source, yaml.MappingNode) and source not in seen:
            seen.add(source)
            yield source
            for key, value in source.value:
                if key.value == "<<":
                    waiting[:0] = items_of(value) or [value]


def items_of(node: yaml.Node | None) -> list[yaml.Node]:
    """Return the items of a YAML sequence, or an empty list for any other node."""
    return node.value if isinstance(node, yaml.SequenceNode) else []


def apply_edits(text: str, edits: Iterable[Edit]) -> str:
    """Return `text` with `edits` applied. An edit that starts inside another edit is skipped."""
    parts, at = [], 0
    for start, end, new in sorted(edits, key=lambda edit: (edit[0], -edit[1])):
        if start >= at:
            parts += [text[at:start], new]
            at = end
    return "".join([*parts, text[at:]])


def plan_first_item(text: str, node: yaml.CollectionNode, entry: str) -> Edit:
    """Return an edit that inserts `entry` at the start of a YAML list or mapping.

    For a mapping, `entry` has the form `key: value`.
    """
    start = _content_start(text, node)
    if node.flow_style:
        return start + 1, start + 1, f"{entry}{', ' if node.value else ''}"
    line_start = text.rfind("\n", 0, start) + 1
    dash = "- " if isinstance(node, yaml.SequenceNode) else ""
    line_end = "\r\n" if text.endswith("\r\n", 0, line_start) else "\n"
    return start, start, f"{dash}{entry}{line_end}{' ' * (start - line_start)}"


def list_token_ends(text: str) -> list[int]:
    """Return the offset after each YAML token that is visible in `text`, in ascending order."""
    marks = ((token.start_mark, token.end_mark) for token in yaml.scan(text, yaml.SafeLoader))
    return sorted(end.index for start, end in marks if start and end and end.index > start.index)


def plan_last_item(text: str, node: yaml.SequenceNode, item: str, ends: Sequence[int]) -> Edit:
    """Return an edit that appends `item` to a YAML list.

    `ends` is the result of `list_token_ends`. The nodes cannot tell where the last item ends: a
    block includes the comments after it, and an alias has the position of its anchor.
    """
    before = node.end_mark.index - 1 if node.flow_style else node.end_mark.index
    end = ends[bisect_right(ends, before) - 1]
    if node.flow_style:
        return end, end, {"[": "", ",": " "}.get(text[end - 1], ", ") + item
    while text[end - 1].isspace():  # a block scalar includes its line breaks
        end -= 1
    if rest := _REST_OF_LINE.match(text, end):
        end = rest.end()
    start = _content_start(text, node)
    line_start = text.rfind("\n", 0, start) + 1
    line_end = "\r\n" if text.endswith("\r\n", 0, line_start) else "\n"
    return end, end, f"{line_end}{' ' * (start - line_start)}- {item}"


def plan_entry(text: str, node: yaml.MappingNode, name: str, value: str) -> Edit:
    """Return an edit that sets the key `name` of the mapping `node` to `value`.

    `value` is YAML in flow style. Mappings merged in with `<<` are not changed.
    """
    for key, old in node.value:
        if key.value != name:
            continue
        if alias := _ALIAS.match(text, key.end_mark.index):
            return alias.start(1), alias.end(1), value
        return key.end_mark.index, _content_end(text, old), f": {value}"
    return plan_first_item(text, node, f"{name}: {value}")


def set_entry(text: str, node: yaml.MappingNode, name: str, value: str) -> str:
    """Return the YAML `text` with the key `name` of the mapping `node` set to `value`."""
    return apply_edits(text, [plan_entry(text, node, name, value)])


def replace_scalar(text: str, node: yaml.Node, value: str) -> str:
    """Return the text with a scalar node replaced by `value`."""
    return f"{text[: _content_start(text, node)]}{value}{text[_content_end(text, node) :]}"


def _content_start(text: str, node: yaml.Node) -> int:
    skipped = _BEFORE_CONTENT.match(text, node.start_mark.index)
    return skipped.end() if skipped else int(node.start_mark.index)


def _content_end(text: str, node: yaml.Node) -> int:
    """Return the offset at which a node's content ends.

    The parser's own end mark includes the comments and empty lines after a block.
    """
    if isinstance(node, yaml.SequenceNode) and not node.flow_style:
        return _content_end(text, node.value[-1])
    return len(text[: node.end_mark.index].rstrip())
