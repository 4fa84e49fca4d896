"""Sign-on with users and groups that 389 Directory Server's `dsidm` created."""

import pytest

from strongroom.cluster.protocol.errors import InvalidRequest
from tests.harness.servers.directory import GROUPS, READER_PASSWORD, SUFFIX
from tests.servers.features.sign_on.ldap.directory_cluster import start_cluster

pytestmark = pytest.mark.needs_root


async def test_login_to_389_directory_server_works_with_the_flags_that_the_setup_error_suggests(
    ds389, tmp_path, seed
):
    nora = ds389.add_person("nora", gid=7000)
    ds389.dsidm("posixgroup", "create", "--cn=primary", "--gidNumber=7000")
    ds389.dsidm("posixgroup", "create", "--cn=listed", "--gidNumber=7001")
    ds389.change(f"cn=listed,{GROUPS}", "add", "memberUid", "nora")
    ds389.add_group("outer", ds389.add_group("env=prod", nora))
    # This reader has only the rights that `dscreate` gives to anybody.
    ds389.dsidm("service", "create", "--cn=plain", "--description=reader")
    ds389.set_password(plain := f"cn=plain,ou=services,{SUFFIX}", READER_PASSWORD)
    async with start_cluster(ds389, tmp_path, seed) as cluster:
        teams = {"primary", "listed", "outer"}
        for name in teams:
            await cluster.add_team(name, f"cn={name},{GROUPS}")
        with pytest.raises(InvalidRequest, match="add --full-schema --id-attribute nsUniqueId"):
            await cluster.connect(reader=plain)
        flags = {"full_schema": True, "id_attribute": "nsUniqueId"}
        await cluster.connect(reader=plain, required_groups=[f"cn=env=prod,{GROUPS}"], **flags)
        login = await cluster.login("nora")
        assert cluster.get_access(login) >= {"primary", "outer"}
        await cluster.connect(**flags, remove_restrictions=True)
        await cluster.run_check()
        assert cluster.get_access(login) == teams
        ds389.change(f"cn=listed,{GROUPS}", "delete", "memberUid")
        ds389.change(nora, "replace", "gidNumber", "7002")
        await cluster.run_check()
        assert cluster.get_access(login) == {"outer"}
