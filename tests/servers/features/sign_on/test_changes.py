"""Switching a cluster's sign-on between an LDAP directory and an OpenID Connect provider."""

import pytest

from strongroom.cluster.protocol.errors import Conflict
from tests.harness.servers.directory import running_slapd
from tests.servers.features.sign_on.ldap.directory_cluster import DirectoryCluster
from tests.servers.features.sign_on.provider_cluster import cluster

__all__ = ["cluster"]


@pytest.fixture
async def directory(cluster, tmp_path):
    with running_slapd(tmp_path / "slapd") as server:
        web = server.add_group("web", server.add_person("bob"))
        directory = DirectoryCluster(cluster.parts, server)
        await directory.connect()
        await directory.add_team("web", web)
        yield directory


async def test_moving_an_operator_from_ldap_to_oidc_requires_specifying_the_oidc_subject(
    cluster, directory
):
    await directory.login("bob")
    warnings = await cluster.connect()
    assert any("--subject" in warning and warning.endswith(": bob") for warning in warnings)
    with pytest.raises(Conflict, match=r"--subject.*--name-claim"):
        await cluster.sign_on.admit(cluster.context(), "bob")
    await cluster.sign_on.admit(cluster.context(), "bob", subject="7")
    assert (await cluster.login("bob", sub="7"))["name"] == "bob"


async def test_operator_moved_from_ldap_to_oidc_is_matched_to_their_account_by_user_name(
    cluster, directory
):
    await directory.login("bob")
    warnings = await cluster.connect(name_claim="preferred_username")
    assert not any("--subject" in warning for warning in warnings)
    await cluster.sign_on.admit(cluster.context(), "bob")
    assert (await cluster.login("robert", preferred_username="bob"))["name"] == "bob"


async def test_switching_between_ldap_and_oidc_ends_the_logins_and_warns_of_groups(
    cluster, directory
):
    login = await directory.login("bob")
    assert (await directory.connect())["warnings"] == []
    assert directory.get_access(login) == {"web"}
    for warnings in (await cluster.connect(), (await directory.connect())["warnings"]):
        *_, groups = warnings
        assert "team update" in groups
        assert groups.endswith(": web") is True
    assert directory.get_access(login) is None


async def test_status_still_reports_a_deleted_ldap_user_after_switching_to_oidc(cluster, directory):
    carol = directory.server.add_person("carol")
    await directory.login("carol")
    directory.server.delete(carol)
    (finding,) = await directory.run_check()
    assert "ended the access of carol" in finding
    assert "carol" not in "".join(await cluster.connect())
    assert await directory.run_check() == [finding]
    await cluster.parts.cases.operators.remove(cluster.context(), "carol")
    assert await directory.run_check() == []
