"""Each state of an account in 389 Directory Server, compared with a real bind."""

import pytest

from strongroom.cluster.protocol.errors import PermissionDenied
from tests.harness.clusters.running import wait_until
from tests.harness.servers.directory import SUFFIX, password_of
from tests.servers.features.sign_on.ldap.states.outcomes import (
    DAY_S,
    DISABLED,
    INACTIVE,
    LOCKED_OUT,
    PASSWORD_EXPIRED,
    USABLE,
    guess_passwords,
    in_days,
    observe,
    present_scene,
)

pytestmark = pytest.mark.needs_root

PLUGIN = "cn=Account Policy Plugin,cn=plugins,cn=config"
SETTINGS = f"cn=config,{PLUGIN}"


def restart(server):
    server.stop()
    server.start()


@pytest.fixture(scope="module")
def server(ds389):
    for switch in ("passwordLockout", "passwordExp"):
        ds389.change("cn=config", "replace", switch, "on")
    ds389.change(PLUGIN, "replace", "nsslapd-pluginEnabled", "on")
    ds389.change(SETTINGS, "replace", "accountInactivityLimit", str(30 * DAY_S))
    restart(ds389)
    ds389.change(ds389.add_person("newcomer"), "delete", "userPassword")
    return ds389


@pytest.fixture
async def scene(server, tmp_path, seed):
    async with present_scene(server, tmp_path, seed) as scene:
        yield scene


@pytest.mark.threat("T-161")
async def test_a_lock_of_the_account_or_its_role_and_a_deletion_end_access(scene, server):
    dn, role = server.add_person("bob"), f"cn=leavers,{SUFFIX}"
    login = await scene.login("bob")
    server.dsidm("account", "lock", dn)
    assert await observe(scene, login) == DISABLED
    server.change(dn, "delete", "nsAccountLock")
    server.dsidm("role", "create-managed", "--cn=leavers")
    server.dsidm("role", "lock", role)
    login = await scene.login("bob")
    server.change(dn, "add", "nsRoleDN", role)
    wait_until(lambda: not server.accepts(dn, password_of("bob")), "the server applies the role")
    assert await observe(scene, login) == DISABLED
    server.change(dn, "delete", "nsRoleDN")
    login = await scene.login("bob")
    server.delete(dn)
    await scene.check()
    assert scene.access(login) is None


@pytest.mark.threat("T-161")
async def test_inactivity_ends_access_by_the_global_or_the_own_policy(scene, server):
    dn, policy = server.add_person("carol"), f"cn=strict,{SUFFIX}"
    login = await scene.login("carol")
    server.change(dn, "replace", "lastLoginTime", in_days(-31))
    assert await observe(scene, login) == INACTIVE
    server.change(dn, "replace", "lastLoginTime", in_days(-29))
    login = await scene.login("carol")
    assert await observe(scene, login) == USABLE
    server.apply(
        f"dn: {policy}\nobjectClass: ldapSubEntry\nobjectClass: accountPolicy\n"
        f"accountInactivityLimit: {DAY_S}\n"
    )
    server.change(dn, "add", "acctPolicySubentry", policy)
    assert await observe(scene, login) == INACTIVE


async def test_the_state_of_a_password_ends_no_certificate(scene, server):
    dn = server.add_person("dan")
    login = await scene.login("dan")
    guess_passwords(server, dn)
    assert await observe(scene, login) == LOCKED_OUT
    server.change(dn, "replace", "accountUnlockTime", in_days(-1))
    assert await observe(scene, login) == USABLE
    server.change(dn, "replace", "passwordExpirationTime", in_days(-1))
    assert await observe(scene, login) == PASSWORD_EXPIRED
    server.dsconf(
        "localpwp", "adduser", dn, "--pwdexpire=on", "--pwdgracelimit=2", "--pwdmustchange=on",
        "--pwdlockout=on", "--pwdunlock=off",
    )  # fmt: skip
    assert await observe(scene, login) == USABLE
    assert await observe(scene, login) == PASSWORD_EXPIRED
    server.set_password(dn, password_of("dan"))  # it must be changed now
    assert await observe(scene, login) == USABLE
    guess_passwords(server, dn)
    assert await observe(scene, login) == LOCKED_OUT


async def test_an_account_without_a_password_is_no_outage(scene):
    with pytest.raises(PermissionDenied):
        await scene.login("newcomer")


@pytest.mark.threat("T-162")
async def test_hidden_attributes_and_settings_are_named_and_end_nothing(scene, server):
    dn = server.add_person("erin")
    login = await scene.login("erin")
    for entry, hidden in ((dn, "lastLoginTime"), (dn, "nsAccountLock"), (PLUGIN, "*")):
        rule = f'(targetattr="{hidden}")(version 3.0; acl "x"; deny (all) userdn="ldap:///all";)'
        server.change(entry, "add", "aci", rule)
        outcome = await observe(scene, login)
        server.change(entry, "delete", "aci", rule)
        doubt = f"the reader cannot read {hidden if entry == dn else entry}"
        assert outcome == USABLE._replace(doubt=doubt)


async def test_an_account_ends_some_time_after_its_password(scene, server):
    dn = server.add_person("fred")
    login = await scene.login("fred")
    names = {"stateAttrName": "noSuchAttribute", "altStateAttrName": "passwordExpirationTime"}
    try:
        for name, value in names.items():
            server.change(SETTINGS, "add", name, value)
        restart(server)
        server.change(dn, "replace", "passwordExpirationTime", in_days(-29))
        assert await observe(scene, login) == PASSWORD_EXPIRED
        server.change(dn, "replace", "passwordExpirationTime", in_days(-31))
        assert await observe(scene, login) == INACTIVE
        assert "inactivity limit" in server.tool("ldapmodify", "-D", dn, "-w", "any").stderr
    finally:
        for name in names:
            server.change(SETTINGS, "delete", name)
        restart(server)
