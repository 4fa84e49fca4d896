"""Checks that the secrets which nodes received agree with the store's records.

The inputs are the files observed on real agents, and the messages received by the probe, a
simulated agent. This module does no I/O.
"""

import math
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from tests.search.faults.history import Operation
from tests.search.faults.observer import BROKEN, FileChange, Place

Values = Mapping[str, tuple[str, int | None]]
"""Maps the unique first line of each test value to (secret name, version number).

The version number is None if it is unknown.
"""


@dataclass(frozen=True, slots=True)
class Receipt:
    """A stored record that a node may have received a secret version for a service."""

    secret: str
    version: int
    node: str
    service_id: str


def list_receipts(store: Mapping[str, Any]) -> list[Receipt]:
    """Return the delivery receipts in `store`, a dump of the store made by `store_reader`.

    Secret ids and node ids are replaced by names where the names are known.
    """
    return [
        Receipt(
            store["secret_names"].get(secret_id, secret_id),
            version,
            store["nodes"].get(node_id, node_id),
            service_id,
        )
        for secret_id, version, node_id, service_id, *_ in store["receipts"]
    ]


def check_files(
    sights: Sequence[FileChange],
    values: Values,
    receipts: Iterable[Receipt],
    service_names: Mapping[str, str],
    lasting: Iterable[tuple[str, str, str]],
    wanted: Callable[[str, str, str], Sequence[tuple[str, int]]] | None,
) -> Iterator[str]:
    """Check the secret files that were observed on the agents; yield a message for each error.

    `sights` lists the observed changes. They must obey these rules:

    - A file holds a complete value of the right secret.
    - Each delivery has a receipt. `service_names` translates the service ids in the receipts.
    - The files in `lasting` never disappear. Each is given as (node, service, target).
    - Versions appear in the order that `wanted(node, service, target)` returns, though some may be
      skipped. This is not checked if `wanted` is None.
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
    """Checks that one secret file goes through its versions in the expected order.

    `wanted` lists the expected (secret name, version) pairs, and `position` is the index that the
    file has reached.
    """

    wanted: Sequence[tuple[str, int]]
    position: int = 0

    @property
    def last(self) -> int | None:
        """The version that the secret file last reached in its expected sequence, if any."""
        return self.wanted[self.position][1] if self.position < len(self.wanted) else None

    def advance_to(self, file: tuple[str, int]) -> bool:
        """Move forward in the expected sequence to `file`, a (secret name, version) pair.

        Return False if the pair does not occur at or after the current position.
        """
        for index in range(self.position, len(self.wanted)):
            if self.wanted[index] == file:
                self.position = index
                return True
        return False


def check_held_files(
    sights: Iterable[FileChange], admitted_at: Mapping[str, float], lacking: Container[Place]
) -> Iterator[str]:
    """Yield a message for each secret file that changed too early after a restore.

    `sights` lists the file changes since the original managers were destroyed.

    No file may change before an admin lets its node rejoin, at the time in `admitted_at`. The files
    in `lacking` hold versions that the backup lacks. They must stay even afterwards, because the
    admin has not yet discarded those versions.
    """
    for sight in sights:
        what = f"{sight.agent} {sight.service}/{sight.target} became {sight.mark or 'no file'}"
        if sight.at < admitted_at.get(sight.agent, math.inf):
            yield f"{what} before its node was admitted"
        elif (sight.agent, sight.service, sight.target) in lacking:
            yield f"{what}, and had a value that the backup lacks"


def check_lost_list(
    rows: Iterable[Mapping[str, Any]],
    lacking: Mapping[Place, tuple[str, int | None]],
    is_in_backup: Callable[[str, int], bool],
) -> Iterator[str]:
    """Check `rows`, the output of `backup lost`; yield a message for each missing or wrong row.

    `lacking` has the files on nodes whose versions the restored backup lacks. The output must list
    all of those versions.

    It may also list a version for which `is_in_backup(secret, version)` is true. That happens if
    the backup has the version, but does not assign it to the node.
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


def check_probe_messages(
    messages: Sequence[Mapping[str, Any]],
    operations: Iterable[Operation],
    began: float,
    receipts: Mapping[tuple[str, int, str], Sequence[str]],
    first_written: Mapping[str, int],
) -> Iterator[str]:
    """Check the messages that the probe, a simulated agent, received; yield each violation.

    The messages must arrive in revision order, with no delta or value missing.

    A snapshot must include every client operation that ended before the probe asked for it. The
    times in `operations` count from `began`.

    A delivery receipt must be stored before its version is sent. `receipts` gives the receipts'
    etcd keys, by (secret id, version, service id). `first_written` gives the revision that created
    each key.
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
                fresh = _find_newest_revision(seen, message["at"])
            case "resync":
                fresh = _find_newest_revision(seen, message["at"])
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
                yield from _check_receipts(message, receipts, first_written, where)
                last, base = max(last, revision), revision
            case _:
                pass


def _find_newest_revision(seen: Iterable[tuple[float, int]], moment: float) -> int:
    return max((number for at, number in seen if at < moment), default=0)


def _check_receipts(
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


def list_desired_files(store: Mapping[str, Any]) -> dict[tuple[str, str, str], tuple[str, int]]:
    """Map each (node, service, file name) to the secret version that `store` assigns to it."""
    return {
        (node, service, target): (store["secret_names"][secret_id], version)
        for service, node, target, secret_id, version in store["files"]
    }


def compare_files(
    desired: Mapping[tuple[str, str, str], tuple[str, int]],
    found: Mapping[tuple[str, str, str], str],
    values: Values,
) -> list[str]:
    """Return a message for each secret file that is missing, unwanted or at the wrong version.

    Files are identified by (node, service, file name). `desired` gives the (secret, version) that
    each file should hold. `found` gives each file's actual first line, and `values` translates that
    line to a version.
    """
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


def check_acknowledgements(store: Mapping[str, Any]) -> list[str]:
    """Return a message for each delivery receipt that is still waiting for its node's
    acknowledgement.

    `store` is a dump of the store, taken when the cluster is idle. By then, every node must have
    reported the result of each delivery. Evicted and removed nodes are exempt.
    """
    gone = set(store["evicted"])
    return [
        f"{store['nodes'][node_id]} said nothing of version {version} of "
        f"{store['secret_names'].get(secret_id, secret_id)} for {service_id}"
        for secret_id, version, node_id, service_id, _, *results in store["receipts"]
        if node_id in store["nodes"] and node_id not in gone and not any(results)
    ]


def check_replicas(replicas: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Return a message for each etcd member whose data differs from the first member's data.

    `replicas` holds each member's data, all read at the same revision.
    """
    (first, whole), *others = replicas.items()
    wrong = []
    for name, replica in others:
        keys = whole.keys() | replica.keys()
        different = sorted(key for key in keys if whole.get(key) != replica.get(key))
        if different:
            wrong.append(f"{first} and {name} differ in {len(different)} keys, like {different[0]}")
    return wrong
