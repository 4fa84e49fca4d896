"""Splits large messages between managers and agents into parts that fit the size limits.

The more services a node has, the larger these messages are:

- A manager sends the node's assignments in a Snapshot or Delta. The agent applies nothing until
  all parts have arrived.
- An agent reports its results in an Ack. Each part is an ordinary Ack.

Source: docs/design/internals.md#large-assignments.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec

from strongroom.cluster.protocol import wire

PART_BYTES: Final = 256 * 1024
"""The maximum size of one part of a split Snapshot, Delta or Ack.

One service's data is never split. If that data alone is too large, its part exceeds the limit.
"""
_HELD_BYTES: Final = wire.MAX_AGENT_MESSAGE_BYTES - 16 * 1024
"""The maximum size of the contents of one Held or Inventory message.

An agent can send its list of held versions inside its Hello message. So the limit leaves room for
Hello's other fields.
"""


def encoded_bytes(item: object) -> int:
    """Return the size of `item` in bytes when it is encoded as msgpack."""
    return len(msgspec.msgpack.encode(item))


def split_manifest(
    manifest: wire.Snapshot | wire.Delta,
) -> list[wire.ManifestPart | wire.Snapshot | wire.Delta]:
    """Split `manifest` into messages that are small enough to send.

    The last message has the same type as `manifest`. Services that do not fit into it come first,
    in ManifestPart messages.
    """
    services = manifest.services if isinstance(manifest, wire.Snapshot) else manifest.changed
    *first, last = _group(services, encoded_bytes, PART_BYTES)
    parts = [wire.ManifestPart(number, group) for number, group in enumerate(first)]
    field = "services" if isinstance(manifest, wire.Snapshot) else "changed"
    return [*parts, msgspec.structs.replace(manifest, **{field: last}, parts=len(parts))]


def split_ack(ack: wire.Ack) -> list[wire.Ack]:
    """Split `ack` into Ack messages that are small enough to send.

    The result contains an empty Ack only if `ack` itself is empty.
    """
    if encoded_bytes(ack) <= PART_BYTES:
        return [ack]
    items: tuple[wire.ServiceResult | str, ...] = (*ack.dropped, *ack.services)
    return [
        wire.Ack(
            ack.revision,
            tuple(item for item in group if not isinstance(item, str)),
            tuple(item for item in group if isinstance(item, str)),
        )
        for group in _group(items, encoded_bytes, PART_BYTES)
    ]


def split_held(held: Iterable[wire.VersionKey]) -> list[wire.Held]:
    """Return the Held messages that tell a manager which versions a node already has.

    A long list takes several messages. It is safe to send only the first: the manager then just
    resends values that the node already has.
    """
    return [wire.Held(group) for group in _group(held, encoded_bytes, _HELD_BYTES)]


def split_inventory(
    files: Iterable[wire.HeldFile], policies: Iterable[wire.HeldPolicy] = ()
) -> list[wire.Inventory]:
    """Return the Inventory messages that list a node's files and signing policies.

    Long lists are split over several messages. The final message has `is_last` set.
    """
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


def _group[T](
    items: Iterable[T], size_of: Callable[[T], int], limit: int
) -> Iterator[tuple[T, ...]]:
    """Yield `items` in order, in groups whose total `size_of` is at most `limit`.

    An item above `limit` forms its own group. If `items` is empty, one empty group is yielded.
    """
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
