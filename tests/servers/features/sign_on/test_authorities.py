"""What is stored and published of a CA file."""

import pytest

from strongroom.cluster.features.sign_on import authorities
from strongroom.cluster.features.sign_on.ldap.settings import make_record
from strongroom.cluster.protocol.api.directory import DirectoryDraft
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.store.records.cluster import SIGN_ON_ID
from tests.servers.features.sign_on.scene import ADMIN, scene

__all__ = ["scene"]


@pytest.mark.threat("T-197")
@pytest.mark.control("T-197", without="cluster/pki/ca_files.py::read_authorities")
async def test_a_private_key_is_neither_stored_nor_published(scene, tmp_path, monkeypatch):
    certificate, key = scene.provider.authorities, (tmp_path / "provider.key").read_text()
    scene.provider.authorities += key
    await scene.connect()
    assert scene.founded.store.view.sign_on[SIGN_ON_ID].record.authorities == certificate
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
        await scene.connect()
        assert key in scene.sign_on.offer()["authorities"]
    assert scene.sign_on.offer()["authorities"] == certificate
    assert scene.sign_on.show(ADMIN)["authorities"] == certificate


async def test_certificates_are_stored_up_to_the_limit(scene):
    certificate = scene.provider.authorities
    scene.provider.authorities *= authorities.STORED_BYTES // len(certificate)
    await scene.connect()
    assert scene.sign_on.offer()["authorities"] == scene.provider.authorities
    scene.provider.authorities += certificate
    with pytest.raises(InvalidRequest, match="more than 400 KiB"):
        await scene.connect()
