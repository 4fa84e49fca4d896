"""A cluster changes between a directory and a provider, both on loopback."""

import pytest

from strongroom.cluster.protocol.errors import Conflict
from tests.harness.servers.directory import running_slapd
from tests.servers.features.sign_on.ldap.scene import Scene as DirectoryScene
from tests.servers.features.sign_on.scene import scene

__all__ = ["scene"]


@pytest.fixture
async def directory(scene, tmp_path):
    with running_slapd(tmp_path / "slapd") as server:
        web = server.add_group("web", server.add_person("bob"))
        directory = DirectoryScene(scene.founded, server)
        await directory.connect()
        await directory.add_team("web", web)
        yield directory


async def test_a_hand_over_that_no_email_address_can_match_is_refused(scene, directory):
    login = await directory.login("bob")
    warnings = await scene.connect()
    assert any("--subject" in one and one.endswith(": bob") for one in warnings)
    with pytest.raises(Conflict, match=r"--subject.*--name-claim"):
        await scene.sign_on.admit(scene.context(), "bob")
    assert directory.access(login) == {"web"}
    await scene.sign_on.admit(scene.context(), "bob", subject="7")
    assert (await scene.login("bob", sub="7"))["name"] == "bob"
    assert directory.access(login) is None


async def test_a_name_claim_with_the_directory_name_hands_over(scene, directory):
    await directory.login("bob")
    warnings = await scene.connect(name_claim="preferred_username")
    assert not any("--subject" in one for one in warnings)
    await scene.sign_on.admit(scene.context(), "bob")
    assert (await scene.login("robert", preferred_username="bob"))["name"] == "bob"


async def test_a_change_of_kind_warns_of_unchecked_logins_and_of_groups(scene, directory):
    await directory.login("bob")
    assert (await directory.connect())["warnings"] == []
    for warnings in (await scene.connect(), (await directory.connect())["warnings"]):
        *_, logins, groups = warnings
        assert "earlier logins stay valid" in logins
        assert "team update" in groups
        assert groups.endswith(": web") is True


async def test_a_leaver_is_not_handed_over_and_stays_in_status(scene, directory):
    carol = directory.server.add_person("carol")
    await directory.login("carol")
    directory.server.delete(carol)
    (finding,) = await directory.check()
    assert "ended the access of carol" in finding
    assert "carol" not in "".join(await scene.connect())
    assert await directory.check() == [finding]
    await scene.founded.cases.operators.remove(scene.context(), "carol")
    assert await directory.check() == []
