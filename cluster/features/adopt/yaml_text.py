"""Adds and replaces entries in the text of a YAML file; every other byte stays. Pure.

An anchor can carry an edit to other places, so callers check the result with compose.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import yaml

from strongroom.cluster.protocol.errors import InvalidRequest

_BEFORE_CONTENT: Final = re.compile(r"(?:[&!]\S*|\s|#.*)*+")
"""Anchor, tag and comments."""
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
    waiting, seen = [node], set()
    while waiting:
        source = waiting.pop(0)
        if isinstance(source, yaml.MappingNode) and source not in seen:
            seen.add(source)
            for key, value in source.value:
                if key.value == "<<":
                    waiting[:0] = items_of(value) or [value]
                elif isinstance(key, yaml.ScalarNode):
                    entries.setdefault(key.value, value)
    return entries


def items_of(node: yaml.Node | None) -> list[yaml.Node]:
    """Return the items of a list; none for anything else."""
    return node.value if isinstance(node, yaml.SequenceNode) else []


def prepend(text: str, node: yaml.CollectionNode, entry: str) -> str:
    """Return the text with a new first item of a list, or `key: value` of a mapping."""
    start = _content_start(text, node)
    if node.flow_style:
        return f"{text[: start + 1]}{entry}{', ' if node.value else ''}{text[start + 1 :]}"
    indent = " " * (start - text.rfind("\n", 0, start) - 1)
    dash = "- " if isinstance(node, yaml.SequenceNode) else ""
    line_end = "\r\n" if "\r\n" in text else "\n"
    return f"{text[:start]}{dash}{entry}{line_end}{indent}{text[start:]}"


def set_entry(text: str, node: yaml.MappingNode, name: str, value: str) -> str:
    """Return the text in which the mapping has this value of its own, given in flow style."""
    for key, old in node.value:
        if key.value != name:
            continue
        if alias := _ALIAS.match(text, key.end_mark.index):
            return f"{text[: alias.start(1)]}{value}{text[alias.end(1) :]}"
        return f"{text[: key.end_mark.index]}: {value}{text[_content_end(text, old) :]}"
    return prepend(text, node, f"{name}: {value}")


def replace_scalar(text: str, node: yaml.Node, value: str) -> str:
    """Return the text with another scalar in this one's place."""
    return f"{text[: _content_start(text, node)]}{value}{text[_content_end(text, node) :]}"


def _content_start(text: str, node: yaml.Node) -> int:
    skipped = _BEFORE_CONTENT.match(text, node.start_mark.index)
    return skipped.end() if skipped else int(node.start_mark.index)


def _content_end(text: str, node: yaml.Node) -> int:
    """The parser counts the comments and empty lines after a block as a part of it."""
    if isinstance(node, yaml.SequenceNode) and not node.flow_style:
        return _content_end(text, node.value[-1])
    return len(text[: node.end_mark.index].rstrip())
