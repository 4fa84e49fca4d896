"""Recognises the results in an agent's ack that the store has recorded already.

Each ack has a result for every service on the node, although a rotation changes only one. To
compare a result with the store, a manager must read a receipt for each of the service's files. So a
session remembers the results for which that comparison found nothing to write. The same result
needs no second comparison until one of the compared records changes, which the view's stamps show.

Source: docs/design/performance.md#the-cost-of-a-change.
"""

import hashlib
from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.wire import ServiceResult
from strongroom.cluster.store.records.services import task_id
from strongroom.cluster.store.view import View


class _Compared(NamedTuple):
    """Stands for a result, and for the records with which it was compared."""

    digest: bytes
    """The digest of the result. An agent chooses a result's size, so the result is not kept."""
    service_stamp: object
    task_stamp: object


@dataclass(slots=True)
class RecordedResults:
    """The results of one session's acks that agreed with the store, by service id."""

    _compared: dict[str, _Compared] = field(default_factory=dict)

    def has(self, view: View, node_id: NodeId, result: ServiceResult) -> bool:
        """Return whether `result` was added, and its records have not changed since."""
        compared = self._compared.get(result.service_id)
        return compared is not None and compared == _describe(view, node_id, result)

    def add(self, view: View, node_id: NodeId, results: Mapping[str, ServiceResult]) -> None:
        """Remember that `results`, by service id, agree with the records that `view` has now."""
        self._compared |= {i: _describe(view, node_id, result) for i, result in results.items()}

    def keep_only(self, service_ids: Container[str]) -> None:
        """Forget the results of all other services."""
        self._compared = {i: compared for i, compared in self._compared.items() if i in service_ids}


def _describe(view: View, node_id: NodeId, result: ServiceResult) -> _Compared:
    service_id = ServiceId(result.service_id)
    return _Compared(
        hashlib.sha256(msgspec.msgpack.encode(result)).digest(),
        view.service_stamp(service_id),
        view.task_stamp(task_id(service_id, node_id)),
    )
