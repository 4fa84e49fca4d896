"""Makes compose refuse a project whose originals are removed, unless it reads the override. Pure.

The guard is a mount of a volume that no file defines, at the directory of the service's secrets.
Compose merges mounts by their target, so the override's mount replaces it, and the project resolves
as it did without a guard. Otherwise compose stops, and prints the volume's name.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import yaml

from strongroom.cluster.features.adopt.moves import Move
from strongroom.cluster.features.adopt.yaml_text import (
    entries_of,
    items_of,
    parse_services,
    prepend,
    refusing_bad_yaml,
    set_entry,
)

GUARD_VOLUME: Final = "_passwords-are-in-strongroom--start-with-its-override-file"
"""Compose does not check a profile's service that is started by name. Docker then refuses to create
the volume, because of the `_`."""


def guard_of(move: Move) -> str:
    """Return a service's guard, as an item of `volumes:`."""
    return f"{GUARD_VOLUME}:{move.directory}"


def add_guards(text: str, moves: Sequence[Move]) -> str:
    """Return a compose file with the guards of its moved services. Raises InvalidRequest.

    A service gets none if an anchor would pass it on to one where the override does not replace it.
    """
    guards = {move.service: guard_of(move) for move in moves}
    with refusing_bad_yaml():
        services = parse_services(text)
        for name, guard in guards.items():
            if name not in services or guard in _guards_in(services[name]):
                continue
            for edited in _propose_edits(text, services[name], json.dumps(guard)):
                if _are_all_replaced(after := parse_services(edited), guards):
                    text, services = edited, after
                    break
    return text


def _propose_edits(text: str, service: yaml.MappingNode, item: str) -> Iterator[str]:
    """Yield the text with the item in the service's list, then in its own copy of a shared list."""
    volumes = entries_of(service).get("volumes")
    if isinstance(volumes, yaml.SequenceNode):
        yield prepend(text, volumes, item)
        if service.start_mark.index < volumes.start_mark.index:
            return  # the list is defined here
    items = [item, *map(_in_flow_style, items_of(volumes))]
    yield set_entry(text, service, "volumes", f"[{', '.join(items)}]")


def _in_flow_style(node: yaml.Node) -> str:
    enclosed = yaml.SequenceNode("tag:yaml.org,2002:seq", [node], flow_style=True)
    return str(yaml.serialize(enclosed, width=float("inf"), allow_unicode=True)).strip()[1:-1]


def _guards_in(service: yaml.MappingNode) -> set[str]:
    values = (item.value for item in items_of(entries_of(service).get("volumes")))
    return {value for value in values if isinstance(value, str) and value.startswith(GUARD_VOLUME)}


def _are_all_replaced(services: Mapping[str, yaml.MappingNode], guards: Mapping[str, str]) -> bool:
    return all(_guards_in(service) <= {guards.get(name)} for name, service in services.items())
