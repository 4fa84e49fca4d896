"""Tests the digest from which the label of an adopted project is derived."""

from strongroom.cluster.pki.key_digest import digest_with_key
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def test_digest_is_the_one_that_earlier_releases_stored_in_labels() -> None:
    digest = digest_with_key(SecretBytes(b"the operator's key"), "adopted shop n1 /srv")
    assert digest[:10].hex() == "6ff6dc6364f97b6bd42e"
