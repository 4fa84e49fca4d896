"""Adds and replaces entries in the text of a YAML file; every other byte stays. Pure.

An anchor can carry an edit to other places, so callers check the result with compose.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

import yaml

from strongroom.cluster.protocol.errors import InvalidRequest

Edit = tuple[int, int, str]
"""A text replacement: (start offset, end offset, new text)."""

_BEFORE_CONTENT: Final = re.compile(r"(?:[&!]\S*|\s|#.*)*+")
"""Matches the anchor, tag and comments before a YAML node's content."""
_ALIAS: Final = re.compile(r"(?:[\s:]|#.*)*+(\*[\w-]+)")


@contextmanager
def refusing_bad_yaml() -> Iterator[None]:
    """Raise InvalidRequest in place of the parser's errors, which quote the file."""
    try:
        yield
    except (yaml.YAMLError, RecursionError, ValueError):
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
    """Return the entries of a mapping, with those that `<<` merges into it."""
    entries: dict[str, yaml.Node] = {}
    for source in merged_mappings(node):
        for key, value in source.value:
            if isinstance(key, yaml.ScalarNode) and key.value != "<<":
                entries.setdefault(key.value, value)
    return entries


def merged_mappings(node: yaml.Node | None) -> Iterator[yaml.MappingNode]:
    """Yield a mapping and those that `<<` merges into it, in their order of precedence."""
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
    """Return the items of a list; none for anything else."""
    return node.value if isinstance(node, yaml.SequenceNode) else []


def apply_edits(text: str, edits: Iterable[Edit]) -> str:
    """Return the text with the edits; of two that overlap, the first counts."""
    parts, at = [], 0
    for start, end, new in sorted(edits, key=lambda edit: (edit[0], -edit[1])):
        if start >= at:
            parts += [text[at:start], new]
            at = end
    return "".join([*parts, text[at:]])


def plan_first_item(text: str, node: yaml.CollectionNode, entry: str) -> Edit:
    """Return the edit for a new first item of a list, or `key: value` of a mapping."""
    start = _content_start(text, node)
    if node.flow_style:
        return start + 1, start + 1, f"{entry}{', ' if node.value else ''}"
    line_start = text.rfind("\n", 0, start) + 1
    dash = "- " if isinstance(node, yaml.SequenceNode) else ""
    line_end = "\r\n" if text.endswith("\r\n", 0, line_start) else "\n"
    return start, start, f"{dash}{entry}{line_end}{' ' * (start - line_start)}"


def plan_entry(text: str, node: yaml.MappingNode, name: str, value: str) -> Edit:
    """Return the edit that sets `name` directly in this mapping to a flow-style `value`."""
    for key, old in node.value:
        if key.value != name:
            continue
        if alias := _ALIAS.match(text, key.end_mark.index):
            return alias.start(1), alias.end(1), value
        return key.end_mark.index, _content_end(text, old), f": {value}"
    return plan_first_item(text, node, f"{name}: {value}")


def set_entry(text: str, node: yaml.MappingNode, name: str, value: str) -> str:
    """Return the text with the edit of `plan_entry`."""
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
