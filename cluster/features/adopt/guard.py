"""Stops compose from starting an adopted project without its override file. Pure.

Once the passwords are removed from the project's files, such a start would run the services without
them. So each service gets a *guard*: a mount of an undefined volume at the service's secrets
directory.

Compose merges mounts by their target, so the mount in the override file replaces the guard. Without
the override file, compose fails and prints the name of the undefined volume. The guard is the
last item, where the override's mount was before: compose recreates a container if the order of its
mounts changes.
"""

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import yaml

from strongroom.cluster.features.adopt import yaml_text
from strongroom.cluster.features.adopt.moves import Move

GUARD_VOLUME: Final = "_passwords-are-in-strongroom--start-with-its-override-file"
"""The name of an undefined volume, which makes compose fail without the override file.

Compose overlooks the undefined volume when the user starts a profile's service by name. That start
fails anyway, because Docker refuses a volume name that begins with `_`.
"""


def guard_of(move: Move) -> str:
    """Return the `volumes:` item that stops a service from starting without the override file."""
    return f"{GUARD_VOLUME}:{move.directory}"


def add_guards(text: str, moves: Sequence[Move]) -> str:
    """Return the compose file `text` with a guard added to each service in `moves`.

    A guard is a mount that prevents a start without the override file. Services can share their
    mounts through a YAML anchor. A guard is omitted if it would spread to a service that could then
    never start. Raises InvalidRequest for invalid YAML.
    """
    guards = {move.service: guard_of(move) for move in moves}
    with yaml_text.refusing_bad_yaml():
        edited = yaml_text.apply_edits(
            text, _plan_guards(text, yaml_text.parse_services(text), guards)
        )
        return edited if _are_all_replaced(yaml_text.parse_services(edited), guards) else text


def _plan_guards(
    text: str, services: Mapping[str, yaml.MappingNode], guards: Mapping[str, str]
) -> Iterator[yaml_text.Edit]:
    """Yield the edits of `text` that add each mount in `guards` to its service.

    The running time is linear in the number of services.
    """
    sources = {name: _find_sources(service) for name, service in services.items()}
    token_ends = yaml_text.list_token_ends(text)
    # For each node, the services that an edit of it would reach, by the guard that they need.
    reached: dict[yaml.Node, dict[str | None, set[str]]] = defaultdict(lambda: defaultdict(set))
    for name, nodes in sources.items():
        for node in nodes:
            reached[node][guards.get(name)].add(name)
    for name, guard in guards.items():
        service = services.get(name)
        if service is None or name not in reached[service][guard] or guard in _guards_in(service):
            continue
        for node, edit in _propose_edits(text, service, json.dumps(guard), token_ends):
            if not any(names for other, names in reached[node].items() if other != guard):
                yield edit
                for guarded in list(reached[node][guard]):
                    for source in sources[guarded]:
                        reached[source][guard].discard(guarded)
                break


def _find_sources(service: yaml.MappingNode) -> list[yaml.Node]:
    """Return the YAML nodes that a lookup of the service's `volumes` passes through.

    The lookup starts at `service`, and continues in the mappings inherited with `<<`. If it finds a
    list of volumes, that list is the last node.
    """
    sources: list[yaml.Node] = []
    for source in yaml_text.merged_mappings(service):
        sources.append(source)
        if own := [value for key, value in source.value if key.value == "volumes"]:
            return [*sources, own[0]]
    return sources


def _propose_edits(
    text: str, service: yaml.MappingNode, item: str, token_ends: Sequence[int]
) -> Iterator[tuple[yaml.Node, yaml_text.Edit]]:
    """Yield alternative edits of `text` that add the mount `item` to a service, best first.

    The best edit extends the existing `volumes` list. The fallback gives the service a list of its
    own. Each result is (affected YAML node, edit).
    """
    volumes = yaml_text.entries_of(service).get("volumes")
    if isinstance(volumes, yaml.SequenceNode):
        yield volumes, yaml_text.plan_last_item(text, volumes, item, token_ends)
        if service.start_mark.index < volumes.start_mark.index:
            return  # the list is defined here
    items = [*map(_in_flow_style, yaml_text.items_of(volumes)), item]
    yield service, yaml_text.plan_entry(text, service, "volumes", f"[{', '.join(items)}]")


def _in_flow_style(node: yaml.Node) -> str:
    enclosed = yaml.SequenceNode("tag:yaml.org,2002:seq", [node], flow_style=True)
    return str(yaml.serialize(enclosed, width=float("inf"), allow_unicode=True)).strip()[1:-1]


def _guards_in(service: yaml.MappingNode) -> set[str]:
    values = (
        item.value for item in yaml_text.items_of(yaml_text.entries_of(service).get("volumes"))
    )
    return {value for value in values if isinstance(value, str) and value.startswith(GUARD_VOLUME)}


def _are_all_replaced(services: Mapping[str, yaml.MappingNode], guards: Mapping[str, str]) -> bool:
    return all(_guards_in(service) <= {guards.get(name)} for name, service in services.items())
