"""People and groups as the tools of 389 Directory Server make them."""

import pytest

from strongroom.cluster.protocol.errors import InvalidRequest
from tests.harness.servers.directory import GROUPS, READER_PASSWORD, SUFFIX
from tests.servers.features.sign_on.ldap.scene import scene_with

pytestmark = pytest.mark.needs_root


async def test_the_advised_flags_read_the_people_and_groups_of_dsidm(ds389, tmp_path, seed):
    nora = ds389.add_person("nora", gid=7000)
    ds389.dsidm("posixgroup", "create", "--cn=primary", "--gidNumber=7000")
    ds389.dsidm("posixgroup", "create", "--cn=listed", "--gidNumber=7001")
    ds389.change(f"cn=listed,{GROUPS}", "add", "memberUid", "nora")
    ds389.add_group("outer", ds389.add_group("env=prod", nora))
    # This reader has only the rights that `dscreate` gives to anybody.
    ds389.dsidm("service", "create", "--cn=plain", "--description=reader")
    ds389.set_password(plain := f"cn=plain,ou=services,{SUFFIX}", READER_PASSWORD)
    async with scene_with(ds389, tmp_path, seed) as scene:
        teams = {"primary", "listed", "outer"}
        for name in teams:
            await scene.add_team(name, f"cn={name},{GROUPS}")
        with pytest.raises(InvalidRequest, match="add --full-schema --id-attribute nsUniqueId"):
            await scene.connect(reader=plain)
        flags = {"full_schema": True, "id_attribute": "nsUniqueId"}
        await scene.connect(reader=plain, required_groups=[f"cn=env=prod,{GROUPS}"], **flags)
        login = await scene.login("nora")
        assert scene.access(login) >= {"primary", "outer"}
        await scene.connect(**flags)
        await scene.check()
        assert scene.access(login) == teams
        ds389.change(f"cn=listed,{GROUPS}", "delete", "memberUid")
        ds389.change(nora, "replace", "gidNumber", "7002")
        await scene.check()
        assert scene.access(login) == {"outer"}
