"""Implements `compose adopt --hook-network`, which lets hooks reach a database. Pure.

The database's container joins a Docker network that the small cluster's manager is on. The network
is declared in the compose override file, because a manual `docker network connect` is undone when
compose recreates the container.
"""

import json
from collections.abc import Sequence

import yaml
from msgspec.structs import replace

from strongroom.cluster.features.adopt import yaml_text
from strongroom.cluster.features.adopt.moves import HOOK_NETWORK, Adoption
from strongroom.cluster.features.adopt.override import render_override, set_record
from strongroom.cluster.features.adopt.project import Tree, mapping
from strongroom.cluster.protocol.errors import InvalidRequest


def with_hook_network(adoption: Adoption, configuration: Tree, services: Sequence[str]) -> Adoption:
    """Return `adoption` with `services` added to the network on which hooks reach databases.

    Services that get no secrets from Strongroom are ignored. Raises InvalidRequest.
    """
    moved = {move.service for move in adoption.moves}
    networks = {
        name: _list_networks(name, mapping(configuration, "services", name))
        for name in sorted({*adoption.networks, *services} & moved)
    }
    return replace(adoption, networks=networks)


def _list_networks(name: str, service: Tree) -> tuple[str, ...]:
    if service.get("network_mode"):
        raise InvalidRequest(
            f"{name} has a `network_mode`, so it cannot join {HOOK_NETWORK}; remove that line"
        )
    # A service that names any network leaves the default one, unless it names that too.
    own = mapping(service, "networks")
    return (HOOK_NETWORK,) if own and own != {"default": None} else ("default", HOOK_NETWORK)


def patch_networks(text: str, before: Adoption, after: Adoption) -> str:
    """Return the override file `text`, updated to the networks in `after`.

    The user's own edits of the file are preserved. Raises InvalidRequest.
    """
    if before == after:
        return text
    if text == render_override(before):
        return render_override(after)
    with yaml_text.refusing_bad_yaml():
        for name, networks in after.networks.items():
            if networks != before.networks.get(name):
                text = _patch_service(text, name, before.networks.get(name, ()), networks)
        if not before.networks:
            text = _declare_network(text)
    return set_record(text, after)


def _patch_service(text: str, name: str, old: Sequence[str], new: Sequence[str]) -> str:
    service = yaml_text.parse_services(text).get(name)
    node = yaml_text.entries_of(service).get("networks")
    present = [] if node is None else yaml.safe_load(yaml.serialize(node))
    if service is None or present != list(old):
        raise InvalidRequest(
            f"the `networks` of {name} in the override are your own; move them to the compose file"
        )
    return yaml_text.set_entry(text, service, "networks", json.dumps(new))


def _declare_network(text: str) -> str:
    root = yaml.compose(text, yaml.SafeLoader)
    networks, entry = (
        yaml_text.entries_of(root).get("networks"),
        f"{HOOK_NETWORK}: {{external: true}}",
    )
    if isinstance(networks, yaml.MappingNode):
        is_declared = HOOK_NETWORK in yaml_text.entries_of(networks)
        return (
            text
            if is_declared
            else yaml_text.apply_edits(text, [yaml_text.plan_first_item(text, networks, entry)])
        )
    if not isinstance(root, yaml.MappingNode):
        raise InvalidRequest("the override has no services; restore it from a copy of that file")
    return yaml_text.set_entry(text, root, "networks", f"{{{entry}}}")
