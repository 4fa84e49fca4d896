"""The fuzz target for the parser of CA files."""

from typing import Final

from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from strongroom.cluster.pki.ca_files import mark_trust_anchors, read_authorities
from tests.harness.servers.hook_endpoint import Authority
from tests.search.fuzz.target import Target


def _build_seeds() -> tuple[bytes, ...]:
    certificate, encodings = Authority().certificate, (Encoding.PEM, Encoding.DER)
    return (
        *(certificate.public_bytes(encoding) for encoding in encodings),
        *(pkcs7.serialize_certificates([certificate], encoding) for encoding in encodings),
    )


TARGETS: Final = (
    Target(
        "ca-file",
        lambda content: mark_trust_anchors(read_authorities(content, "the file")),
        _build_seeds(),
        words=(b"-----", b"TRUSTED ", b"\xff\xfe", b"\x30\x80"),
    ),
)
