"""Decides which adopted services restart after a rotation. Pure.

A wrapper script reads the secrets only when its container starts, so the container must restart
after a rotation. An option of the secrets volume requests that restart. Docker never changes the
options of an existing volume, so the volume gets a new name, and the next `docker compose up`
creates it.
"""

import re
from argparse import Namespace
from collections.abc import Iterator

import yaml
from msgspec.structs import replace

from strongroom.cluster.features.adopt.moves import RESTART_OPTION, Adoption, Move
from strongroom.cluster.features.adopt.override import render_override, set_record
from strongroom.cluster.features.adopt.project import Tree, mapping, services_of
from strongroom.cluster.features.adopt.yaml_text import entries_of, refusing_bad_yaml, set_entry
from strongroom.cluster.protocol.errors import InvalidRequest


def follow_flags(args: Namespace, configuration: Tree, adoption: Adoption) -> Adoption:
    """Turn the restarts of all wrappers on or off, if this or an earlier run had a flag for that.

    Raises InvalidRequest if the user's `configuration` has a volume with one of the new names.
    """
    if not adoption.moves:
        return adoption
    if args.restart_on_change or args.no_restart_on_change:
        adoption = replace(
            adoption, restarts=args.restart_on_change, declines_restarts=args.no_restart_on_change
        )
    if not adoption.restarts and not adoption.declines_restarts:
        return adoption
    wrapped = _list_wrapped(adoption) if adoption.restarts else set()
    return _set_restarts(adoption, configuration, wrapped)


def find_default_restarts(configuration: Tree, before: Adoption, after: Adoption) -> set[str]:
    """Return the services that get a wrapper in `after`, unless a flag decides about restarts.

    A service whose completion another waits for is a job, and a restart would run it twice.
    """
    if after.restarts or after.declines_restarts:
        return set()
    jobs = {
        name
        for service in services_of(configuration).values()
        for name, needed in mapping(service, "depends_on").items()
        if mapping(needed).get("condition") == "service_completed_successfully"
    }
    return _list_wrapped(after) - _list_wrapped(before) - jobs


def add_restarts(adoption: Adoption, configuration: Tree, services: set[str]) -> Adoption:
    """Return `adoption` with restarts for `services` too. Raises as `follow_flags` does."""
    restarting = {move.service for move in adoption.moves if move.restarts}
    return _set_restarts(adoption, configuration, restarting | services)


def _set_restarts(adoption: Adoption, configuration: Tree, services: set[str]) -> Adoption:
    moves = tuple(replace(move, restarts=move.service in services) for move in adoption.moves)
    for move in moves:
        if move not in adoption.moves and move.volume in mapping(configuration, "volumes"):
            raise InvalidRequest(f"the project has a volume {move.volume} already; rename it")
    return replace(adoption, moves=moves)


def _list_wrapped(adoption: Adoption) -> set[str]:
    return {move.service for move in adoption.moves if move.entrypoint is not None}


def patch_restarts(text: str, before: Adoption, after: Adoption) -> str:
    """Return the override file `text`, updated to the restarts in `after`.

    Only the services that differ between `before` and `after` are changed. The user's own edits of
    the file are preserved. Raises InvalidRequest.
    """
    if before == after:
        return text
    if text == render_override(before):
        return render_override(after)
    with refusing_bad_yaml():
        for old, new in zip(before.moves, after.moves, strict=True):
            if old != new:
                text = _patch_volume(text, old, new)
    return set_record(text, after)


def _patch_volume(text: str, old: Move, new: Move) -> str:
    volumes = entries_of(entries_of(yaml.compose(text, yaml.SafeLoader)).get("volumes"))
    volume = entries_of(volumes.get(old.volume))
    options = volume.get("driver_opts")
    if "name" in volume or not isinstance(options, yaml.MappingNode):
        raise InvalidRequest(
            f"volume {old.volume} cannot be replaced; in the override, define it with "
            "`driver_opts` and without `name`"
        )
    text = set_entry(text, options, RESTART_OPTION, '"true"' if new.restarts else '"false"')
    return re.sub(rf"(?<![\w./-]){re.escape(old.volume)}(?![\w.-])", new.volume, text)


def list_restart_notes(
    before: Adoption, after: Adoption, *, agent_can_restart: bool
) -> Iterator[str]:
    """Yield notes about the services whose restarts `after` changes, or about new wrappers."""
    earlier = {move.service: move for move in before.moves}
    newly_wrapped = _list_wrapped(after) - earlier.keys()
    for move in after.moves:
        old = earlier.get(move.service)
        if move.restarts and not (old and old.restarts):
            note = f"{move.service}: its volume restarts it after a rotation"
            if not after.restarts:
                note += "; to restart it yourself, add --no-restart-on-change"
            elif not agent_can_restart:
                note += "; it starts only if the agent runs with --engine-socket"
            yield note
        elif move.service in newly_wrapped and not (agent_can_restart or after.declines_restarts):
            yield (
                f"{move.service}: restart it yourself after a rotation; if the agent of node "
                f"{after.node} runs with --engine-socket, add --restart-on-change instead"
            )
        if old is not None and old.volume != move.volume:
            yield (
                f"{move.service}: its volume gets a new name; after `up`, remove the old one "
                f"with `docker volume rm -f {before.project}_{old.volume}`"
            )
