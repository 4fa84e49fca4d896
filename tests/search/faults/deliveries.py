"""Compares the agents' files and the probe's messages with the records. No I/O."""

import math
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from tests.search.faults.history import Operation
from tests.search.faults.observer import BROKEN, Place, Sight

Values = Mapping[str, tuple[str, int | None]]
"""Maps each value's mark (its unique first line) to its secret's name and version, if known."""


@dataclass(frozen=True, slots=True)
class Receipt:
    """A receipt as the store has it."""

    secret: str
    version: int
    node: str
    service_id: str


def receipts_of(store: Mapping[str, Any]) -> list[Receipt]:
    """Return the receipts in the output of `store_reader`, with ids replaced by known names."""
    return [
        Receipt(
            store["secret_names"].get(secret_id, secret_id),
            version,
            store["nodes"].get(node_id, node_id),
            service_id,
        )
        for secret_id, version, node_id, service_id, *_ in store["receipts"]
    ]


def file_faults(
    sights: Sequence[Sight],
    values: Values,
    receipts: Iterable[Receipt],
    service_names: Mapping[str, str],
    lasting: Iterable[tuple[str, str, str]],
    wanted: Callable[[str, str, str], Sequence[tuple[str, int]]] | None,
) -> Iterator[str]:
    """Yield a message for each wrong file that was observed on an agent.

    A file is wrong if it is torn, holds another secret, went back to an earlier value, has no
    receipt, or disappeared although it is listed in `lasting`.

    `wanted` returns the sequence of versions that a file should have held. A file may skip
    versions, but never go back. If `wanted` is None, the order is not checked.
    """
    issued = {
        (receipt.secret, receipt.version, receipt.node, service_names.get(receipt.service_id, "?"))
        for receipt in receipts
    }
    orders: dict[tuple[str, str, str], _Order] = {}
    stays = frozenset(lasting)
    for sight in sights:
        place = (sight.agent, sight.service, sight.target)
        where = f"{sight.agent} {sight.service}/{sight.target} at {sight.at:.2f}"
        if sight.mark == "":
            if place in stays:
                yield f"{where}: the file is gone and should have stayed"
            continue
        if sight.mark == BROKEN or sight.mark not in values:
            yield f"{where}: holds what nobody wrote"
            continue
        secret, version = values[sight.mark]
        if secret != sight.target.removesuffix(".previous"):
            yield f"{where}: holds a value of {secret}"
        if version is None:
            continue
        if wanted is not None:
            order = orders.get(place) or orders.setdefault(place, _Order(wanted(*place)))
            if not order.advance_to((secret, version)):
                yield f"{where}: version {version} came after {order.last}"
        if (secret, version, sight.agent, sight.service) not in issued:
            yield f"{where}: version {version} of {secret} has no receipt"


@dataclass(slots=True)
class _Order:
    """A file's position in the sequence of versions that it should hold."""

    wanted: Sequence[tuple[str, int]]
    position: int = 0

    @property
    def last(self) -> int | None:
        """The version at the current position."""
        return self.wanted[self.position][1] if self.position < len(self.wanted) else None

    def advance_to(self, file: tuple[str, int]) -> bool:
        """Advance to the next occurrence of `file` in the sequence; return whether there is one."""
        for index in range(self.position, len(self.wanted)):
            if self.wanted[index] == file:
                self.position = index
                return True
        return False


def held_file_faults(
    sights: Iterable[Sight], admitted_at: Mapping[str, float], lacking: Container[Place]
) -> Iterator[str]:
    """Yield the files that changed after a restore and before the operator's decision.

    Nothing changes on a node before its admission, and a value that the backup lacks stays
    (`lacking`). `sights`: the changes since the managers were lost.
    """
    for sight in sights:
        what = f"{sight.agent} {sight.service}/{sight.target} became {sight.mark or 'no file'}"
        if sight.at < admitted_at.get(sight.agent, math.inf):
            yield f"{what} before its node was admitted"
        elif (sight.agent, sight.service, sight.target) in lacking:
            yield f"{what}, and had a value that the backup lacks"


def lost_list_faults(
    rows: Iterable[Mapping[str, Any]],
    lacking: Mapping[Place, tuple[str, int | None]],
    is_in_backup: Callable[[str, int], bool],
) -> Iterator[str]:
    """Yield the differences between `backup lost` and the files that the backup really lacks.

    The command may also list files whose values are in the backup but not assigned.
    """
    expected = {(node, service, *version) for (node, service, _), version in lacking.items()}
    watched = {service for _, service, _ in lacking}
    listed = {
        (held["node"], service, row["secret"], held["version"])
        for row in rows
        for held in row["held"]
        for service in held["services"]
    }
    for node, service, secret, version in sorted(expected - listed, key=str):
        yield f"`backup lost` leaves version {version} of {secret} in {node} {service} out"
    for node, service, secret, version in sorted(listed - expected):
        if service in watched and not is_in_backup(secret, version):
            yield f"`backup lost` names version {version} of {secret} in {node} {service} wrongly"


def probe_faults(
    messages: Sequence[Mapping[str, Any]],
    operations: Iterable[Operation],
    began: float,
    receipts: Mapping[tuple[str, int, str], Sequence[str]],
    first_written: Mapping[str, int],
) -> Iterator[str]:
    """Yield what is wrong with the messages of a probe.

    `receipts`: (secret id, version, service id) -> engine keys of the records that have the receipt
    of this node; `first_written`: engine key -> the revision that created it.
    """
    seen = sorted(
        (began + operation.end, int(operation.revision))
        for operation in operations
        if operation.revision
    )
    last = 0
    base: int | None = None
    fresh = 0
    for message in messages:
        where = f"session {message['session']} at {message['at']:.2f}"
        match message["kind"]:
            case "hello":
                base = None
                last = max(last, message["highest"] or 0)
                fresh = _newest(seen, message["at"])
            case "resync":
                fresh = _newest(seen, message["at"])
            case "snapshot" | "delta":
                revision = message["revision"]
                if message["kind"] == "delta" and message["base"] != base:
                    yield f"{where}: a delta builds on {message['base']}, the last was {base}"
                if revision < last:
                    yield f"{where}: revision {revision} came after {last}"
                if message["kind"] == "snapshot" and revision < fresh:
                    yield f"{where}: revision {revision}, but {fresh} was acknowledged before"
                for secret_id, version in message["missing"]:
                    yield f"{where}: no value came for {secret_id}/{version}"
                yield from _receipt_faults(message, receipts, first_written, where)
                last, base = max(last, revision), revision
            case _:
                pass


def _newest(seen: Iterable[tuple[float, int]], moment: float) -> int:
    return max((number for at, number in seen if at < moment), default=0)


def _receipt_faults(
    message: Mapping[str, Any],
    receipts: Mapping[tuple[str, int, str], Sequence[str]],
    first_written: Mapping[str, int],
    where: str,
) -> Iterator[str]:
    for service_id, secret_id, version in message["files"]:
        keys = receipts.get((secret_id, version, service_id))
        if not keys:
            yield f"{where}: {secret_id}/{version} for {service_id} has no receipt"
        elif min(first_written.get(key, 0) for key in keys) > message["revision"]:
            yield f"{where}: {secret_id}/{version} was sent before its receipt was written"


def desired_files(store: Mapping[str, Any]) -> dict[tuple[str, str, str], tuple[str, int]]:
    """Return the secret and version that the records require for each (node, service, target)."""
    return {
        (node, service, target): (store["secret_names"][secret_id], version)
        for service, node, target, secret_id, version in store["files"]
    }


def differences(
    desired: Mapping[tuple[str, str, str], tuple[str, int]],
    found: Mapping[tuple[str, str, str], str],
    values: Values,
) -> list[str]:
    """Return the differences between the files found on agents and the desired files."""
    wrong: list[str] = []
    for place, mark in found.items():
        wanted = desired.get(place)
        name = "/".join(place)
        if wanted is None:
            if mark:
                wrong.append(f"{name} is there and should be gone")
        elif not mark:
            wrong.append(f"{name} is missing, {wanted[0]}/{wanted[1]} is wanted")
        elif mark not in values:
            wrong.append(f"{name} holds what nobody wrote")
        elif values[mark][0] != wanted[0] or values[mark][1] not in {None, wanted[1]}:
            wrong.append(f"{name} holds {values[mark]}, {wanted} is wanted")
    return wrong


def waiting_faults(store: Mapping[str, Any]) -> list[str]:
    """Return a message for each receipt to which its node never responded.

    Once the cluster is idle, every remaining node must have acknowledged, dropped or reported an
    error for each version that it was issued.
    """
    gone = set(store["evicted"])
    return [
        f"{store['nodes'][node_id]} said nothing of version {version} of "
        f"{store['secret_names'].get(secret_id, secret_id)} for {service_id}"
        for secret_id, version, node_id, service_id, _, *said in store["receipts"]
        if node_id in store["nodes"] and node_id not in gone and not any(said)
    ]


def replica_faults(replicas: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Return where the members of the engine differ at one revision."""
    (first, whole), *others = replicas.items()
    wrong = []
    for name, replica in others:
        keys = whole.keys() | replica.keys()
        different = sorted(key for key in keys if whole.get(key) != replica.get(key))
        if different:
            wrong.append(f"{first} and {name} differ in {len(different)} keys, like {different[0]}")
    return wrong
