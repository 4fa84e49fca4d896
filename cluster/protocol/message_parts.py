"""Splits the messages that grow with the number of a node's services, so that each part fits.

A manifest is split only for an agent that announced `wire.PARTS`, and is applied only when it is
complete. Each part of an Ack is an Ack itself, which managers of all releases accept. Source:
docs/design/internals.md#large-assignments.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, TypeVar

import msgspec

from strongroom.cluster.protocol import wire

T = TypeVar("T")

PART_BYTES: Final = 256 * 1024
"""The maximum size of a part; only a part with a single service may be larger."""
_HELD_BYTES: Final = wire.MAX_AGENT_MESSAGE_BYTES - 16 * 1024
"""The maximum size of a list in an agent's message; it leaves space for a Hello's other fields."""


def encoded_bytes(item: object) -> int:
    """Return the size of an item in a message."""
    return len(msgspec.msgpack.encode(item))


def split_manifest(
    manifest: wire.Snapshot | wire.Delta,
) -> list[wire.ManifestPart | wire.Snapshot | wire.Delta]:
    """Return the messages of a manifest: its parts, then itself with the remaining services."""
    services = manifest.services if isinstance(manifest, wire.Snapshot) else manifest.changed
    *first, last = _group(services, encoded_bytes, PART_BYTES)
    parts = [wire.ManifestPart(number, group) for number, group in enumerate(first)]
    field = "services" if isinstance(manifest, wire.Snapshot) else "changed"
    return [*parts, msgspec.structs.replace(manifest, **{field: last}, parts=len(parts))]


def split_ack(ack: wire.Ack) -> list[wire.Ack]:
    """Return acks that together report the same as `ack`; none is empty unless `ack` is."""
    items: tuple[wire.ServiceResult | str, ...] = (*ack.dropped, *ack.services)
    return [
        wire.Ack(
            ack.revision,
            tuple(item for item in group if not isinstance(item, str)),
            tuple(item for item in group if isinstance(item, str)),
        )
        for group in _group(items, encoded_bytes, PART_BYTES)
    ]


def split_held(held: Iterable[wire.VersionKey], names: Mapping[str, str]) -> list[wire.Held]:
    """Return the versions that a node has, with the names of their secrets, in one or more parts.

    A manager that gets only the first part sends the values of the other parts again.
    """

    def size_of(key: wire.VersionKey) -> int:
        return encoded_bytes(key) + encoded_bytes((key.secret_id, names.get(key.secret_id, "")))

    return [
        wire.Held(group, {k.secret_id: names[k.secret_id] for k in group if k.secret_id in names})
        for group in _group(held, size_of, _HELD_BYTES)
    ]


def split_inventory(
    files: Iterable[wire.HeldFile], policies: Iterable[wire.HeldPolicy] = ()
) -> list[wire.Inventory]:
    """Return the messages that list a node's files and signing policies."""
    *first, last = _group(files, encoded_bytes, _HELD_BYTES)
    return [
        *(
            wire.Inventory((), is_last=False, policies=group)
            for group in _group(policies, encoded_bytes, _HELD_BYTES)
            if group
        ),
        *(wire.Inventory(group, is_last=False) for group in first),
        wire.Inventory(last, is_last=True),
    ]


def _group(items: Iterable[T], size_of: Callable[[T], int], limit: int) -> Iterator[tuple[T, ...]]:
    """Yield the items in order, in groups up to `limit`; one empty group if there are none."""
    group: list[T] = []
    total = 0
    for item in items:
        size = size_of(item)
        if group and total + size > limit:
            yield tuple(group)
            group, total = [], 0
        group.append(item)
        total += size
    yield tuple(group)
