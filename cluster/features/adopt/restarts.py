"""Implements `compose adopt --restart-on-change`. Pure.

A wrapper script reads the secrets only when its container starts, so the container must restart
after a rotation. An option of the secrets volume requests that restart. Docker never changes the
options of an existing volume, so the volume gets a new name, and the next `docker compose up`
creates it.
"""

import re
from collections.abc import Container, Iterator

import yaml
from msgspec.structs import replace

from strongroom.cluster.features.adopt.moves import RESTART_OPTION, Adoption, Move
from strongroom.cluster.features.adopt.override import render_override, set_record
from strongroom.cluster.features.adopt.yaml_text import entries_of, refusing_bad_yaml, set_entry
from strongroom.cluster.protocol.errors import InvalidRequest


def with_restarts(adoption: Adoption, own_volumes: Container[str]) -> Adoption:
    """Return `adoption` with restarts after a rotation turned on.

    The setting affects every service with a wrapper script, including services adopted later. It
    gives their secrets volumes new names. Raises InvalidRequest if a new name is already in
    `own_volumes`, the user's own volumes.
    """
    moves = tuple(replace(move, restarts=move.entrypoint is not None) for move in adoption.moves)
    for move in moves:
        if move not in adoption.moves and move.volume in own_volumes:
            raise InvalidRequest(f"the project has a volume {move.volume} already; rename it")
    return replace(adoption, moves=moves, restarts=True)


def patch_restarts(text: str, before: Adoption, after: Adoption) -> str:
    """Return the override file `text`, updated so that rotations restart containers.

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
    text = set_entry(text, options, RESTART_OPTION, '"true"')
    return re.sub(rf"(?<![\w./-]){re.escape(old.volume)}(?![\w.-])", new.volume, text)


def list_restart_notes(before: Adoption, after: Adoption) -> Iterator[str]:
    """Yield notes about the services for which `after` newly enables restart-on-change."""
    earlier = {move.service: move for move in before.moves}
    for move in after.moves:
        old = earlier.get(move.service)
        if move.restarts and not (old and old.restarts):
            yield (
                f"{move.service}: its volume restarts it after a rotation; it starts only if the "
                "agent runs with --engine-socket, as that of the small cluster does"
            )
            if old is not None:
                yield (
                    f"{move.service}: its volume gets a new name; after `up`, remove the old one "
                    f"with `docker volume rm -f {before.project}_{old.volume}`"
                )
