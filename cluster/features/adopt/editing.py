"""Removes credentials from compose files and `.env` files, and changes no other byte. Pure.

If a variable's whole value is a credential, the value becomes empty. A credential within a longer
text is replaced by `PLACEHOLDER`. No line or key is deleted, so comments, YAML anchors and layout
are preserved.
"""

import json
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final

import yaml

from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Move, has_secret
from strongroom.cluster.features.adopt.yaml_text import Edit, apply_edits, refusing_bad_yaml
from strongroom.cluster.features.imports.dotenv import read_assignments
from strongroom.cluster.features.imports.patterns import PLACEHOLDER, Needles, is_credential_name

Keys = tuple[str, ...]

_PROPERTIES: Final = re.compile(r"(?:[&!]\S*\s+)*")
"""Matches the anchor (`&name`) and tag (`!tag`) that may precede a YAML scalar."""
_NODES_LIMIT: Final = 200_000
"""The maximum number of YAML scalars to visit, since aliases can expand a small file hugely."""


def is_moved(moves: Mapping[str, Move], keys: Keys) -> bool:
    """Return whether the compose override file replaces the setting at the path `keys`."""
    match keys:
        case ("services", service, "environment", name) if service in moves:
            return any(variable.name == name for variable in moves[service].variables)
        case ("services", service, "healthcheck", "test") if service in moves:
            return moves[service].healthcheck is not None
        case ("services", service, key) if service in moves and key in WORD_FIELDS:
            return getattr(moves[service], key) is not None
        case _:
            return False


def _has_original(moves: Mapping[str, Move], keys: Keys) -> bool:
    """Return whether a moved setting has a credential to remove from the compose file.

    `keys` is the setting's path, such as `("services", "web", "command")`. A moved variable always
    has a credential. A command may have been copied to the override file without containing any.
    """
    return keys[2] not in WORD_FIELDS or has_secret(moves[keys[1]].words(keys[2]))


def edit_compose_file(text: str, moves: Mapping[str, Move], needles: Needles) -> str:
    """Return the `text` of a compose file with the moved credentials removed.

    Services can share a value, for example through a YAML alias. A shared value is removed only if
    it has been moved for all of these services. Raises InvalidRequest for invalid YAML.
    """
    uses: dict[yaml.ScalarNode, list[tuple[Keys, str]]] = defaultdict(list)
    with refusing_bad_yaml():
        for document in yaml.compose_all(text, yaml.SafeLoader):
            for count, (keys, before, node) in enumerate(_walk_scalars(document, (), "")):
                if count > _NODES_LIMIT:
                    raise RecursionError
                if not keys[:1] or not keys[0].startswith("x-"):
                    uses[node].append((keys, before))
    extending = [
        (keys[1], node.value)
        for node, places in uses.items()
        for keys, _ in places
        if keys[2:] in {("extends",), ("extends", "service")}
    ]
    edits = []
    for node, places in uses.items():
        inherited = [
            ("services", heir, *keys[2:])
            for keys, _ in places
            for heir, base in extending
            if keys[:2] == ("services", base)
        ]
        users = [*(keys for keys, _ in places), *inherited]
        is_replaced = all(is_moved(moves, keys) for keys in users)
        if is_replaced and any(_has_original(moves, keys) for keys in users):
            edits += _edit_scalar(text, node, *places[0], needles)
    return apply_edits(text, edits)


def _walk_scalars(
    node: yaml.Node, keys: Keys, before: str
) -> Iterator[tuple[Keys, str, yaml.ScalarNode]]:
    """Yield (key path, preceding word, scalar) for each scalar under the YAML `node`.

    In a list, the preceding word is the previous item, such as `--password`. In a mapping, it is
    the scalar's key. A scalar is yielded again for each YAML alias that refers to it.
    """
    if isinstance(node, yaml.ScalarNode):
        is_entry = keys[2:] == ("environment",)
        yield (*keys, node.value.partition("=")[0]) if is_entry else keys, before, node
    elif isinstance(node, yaml.SequenceNode):
        for item in node.value:
            yield from _walk_scalars(item, keys, before)
            before = item.value if isinstance(item, yaml.ScalarNode) else ""
    elif isinstance(node, yaml.MappingNode):
        for key, item in node.value:
            name = key.value if isinstance(key, yaml.ScalarNode) else ""
            yield from _walk_scalars(item, keys if name == "<<" else (*keys, name), name)


def _edit_scalar(
    text: str, node: yaml.ScalarNode, keys: Keys, before: str, needles: Needles
) -> list[Edit]:
    start, end = node.start_mark.index, node.end_mark.index
    source = text[start:end]
    properties = _PROPERTIES.match(source)
    start += properties.end() if properties else 0
    source = text[start:end]
    if node.style in {"|", ">"}:
        end = start + len(source.rstrip())
    if keys[2] == "environment":
        name = "" if before == keys[3] else f"{keys[3]}="
        value = node.value.removeprefix(name).replace("$$", "$")
        if any(needle.value == value for needle in needles.select(value)):
            quote = node.style if node.style in {"'", '"'} else "" if name else '"'
            return [(start, end, f"{quote}{name}{quote}")]
    if edits := _find_edits(source, before, needles):
        return [(start + first, start + last, new) for first, last, new in edits]
    # The value is there only after YAML's escapes and folded lines are read.
    edits = _find_edits(node.value, before, needles)
    return (
        [(start, end, json.dumps(apply_edits(node.value, edits), ensure_ascii=False))]
        if edits
        else []
    )


def edit_variables_file(
    text: str,
    needles: Needles,
    is_editable: Callable[[str], bool],
    sources: Collection[str],
    required: Collection[str],
) -> str:
    """Return the text of a `.env` file with the moved credentials removed.

    - `needles` has the search patterns for the credentials.
    - `is_editable(name)` returns whether a variable may be changed.
    - `sources` lists variables that hold credentials, even if their names do not suggest it.
    - `required` lists variables that must not become empty, and so get `PLACEHOLDER`. An empty
      value would make `${NAME:?}` fail, or activate the default in `${NAME:-default}`.
    """
    edits: list[Edit] = []
    for assignment in read_assignments(text):
        if not is_editable(assignment.name):
            continue
        value = assignment.value if assignment.is_literal else assignment.value.replace("$$", "$")
        equal = [needle for needle in needles.select(value) if needle.value == value]
        is_credential = assignment.name in sources or is_credential_name(assignment.name)
        if equal and (is_credential or not equal[0].is_word):
            edits.append(
                (
                    assignment.start,
                    assignment.end,
                    PLACEHOLDER if assignment.name in required else '""',
                )
            )
        else:
            found = _find_edits(text[assignment.start : assignment.end], "", needles)
            edits += [
                (assignment.start + first, assignment.start + last, new)
                for first, last, new in found
            ]
    return apply_edits(text, edits)


def _find_edits(text: str, before: str, needles: Needles) -> list[Edit]:
    spans = (span for needle in needles.select(text) for span in needle.find(text, before))
    return [(*span, PLACEHOLDER) for span in spans]
