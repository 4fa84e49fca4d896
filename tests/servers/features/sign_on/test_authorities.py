"""Only the certificates in a provider's CA file are stored and published."""

import pytest

from strongroom.cluster.features.sign_on import authorities
from strongroom.cluster.features.sign_on.ldap.settings import make_record
from strongroom.cluster.protocol.api.directory import DirectoryDraft
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.store.records.cluster import SIGN_ON_ID
from tests.servers.features.sign_on.provider_cluster import ADMIN, cluster

__all__ = ["cluster"]


@pytest.mark.threat("T-197")
@pytest.mark.control("T-197", without="cluster/pki/ca_files.py::read_authorities")
async def test_private_key_in_ca_file_is_neither_stored_nor_published(
    cluster, tmp_path, monkeypatch
):
    certificate, key = cluster.provider.authorities, (tmp_path / "provider.key").read_text()
    cluster.provider.authorities += key
    await cluster.connect()
    assert cluster.parts.store.view.sign_on[SIGN_ON_ID].record.authorities == certificate
    directory = DirectoryDraft(
        urls=["ldaps://127.0.0.1"],
        preset="ad",
        base="dc=test",
        reader="reader",
        reader_password="any",
        authorities=key + certificate,
    )
    assert make_record(directory)[0].authorities == certificate

    with monkeypatch.context() as older_manager:
        older_manager.setattr(authorities, "read_authorities", lambda content, _: content.decode())
        await cluster.connect()
        assert key in cluster.sign_on.offer()["authorities"]
    assert cluster.sign_on.offer()["authorities"] == certificate
    assert cluster.sign_on.show(ADMIN)["authorities"] == certificate


async def test_ca_file_over_size_limit_is_refused(cluster):
    certificate = cluster.provider.authorities
    cluster.provider.authorities *= authorities.STORED_BYTES // len(certificate)
    await cluster.connect()
    assert cluster.sign_on.offer()["authorities"] == cluster.provider.authorities
    cluster.provider.authorities += certificate
    with pytest.raises(InvalidRequest, match="more than 400 KiB"):
        await cluster.connect()
