"""Delivery records must use little memory, since an old cluster has hundreds of thousands."""

from strongroom.cluster.store.records.codec import decode, encode
from strongroom.cluster.store.records.deliveries import (
    DeliveredNode,
    DeliveredVersion,
    DeliveryRecord,
    DeliveryState,
)
from strongroom.cluster.store.records.kinds import Kind


def list_repeated_strings(record: DeliveryRecord) -> tuple[str, ...]:
    (node,), (version,) = record.nodes, record.versions
    own = (record.service_id, record.service_name, record.issued_by)
    return (*own, node.id, node.name, version.secret_id, version.name)


def test_decoded_delivery_records_share_identical_strings_in_memory() -> None:
    record = DeliveryRecord(
        id="delivery",
        service_id="service id",
        service_name="web",
        issued_at=0.0,
        issued_by="manager id",
        versions=(DeliveredVersion("secret id", 1, "db"),),
        nodes=(DeliveredNode("node id", "n1"),),
        states=(DeliveryState(),),
    )
    first, second = (list_repeated_strings(decode(Kind.DELIVERY, encode(record))) for _ in range(2))
    assert [text for text, other in zip(first, second, strict=True) if text is not other] == []
