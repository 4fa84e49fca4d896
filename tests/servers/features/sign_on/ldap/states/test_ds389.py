"""How sign-on treats locked, inactive and expired accounts of 389 Directory Server."""

import pytest

from strongroom.cluster.protocol.errors import PermissionDenied
from tests.harness.clusters.running import wait_until
from tests.harness.servers.directory import SUFFIX, make_password
from tests.servers.features.sign_on.ldap.states.outcomes import (
    DAY_S,
    DISABLED,
    INACTIVE,
    LOCKED_OUT,
    PASSWORD_EXPIRED,
    USABLE,
    format_days_from_now,
    guess_passwords,
    observe_account,
    start_real_time_cluster,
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
async def cluster(server, tmp_path, seed):
    async with start_real_time_cluster(server, tmp_path, seed) as cluster:
        yield cluster


@pytest.mark.threat("T-161")
async def test_user_loses_access_if_account_is_locked_or_deleted_or_its_role_is_locked(
    cluster, server
):
    dn, role = server.add_person("bob"), f"cn=leavers,{SUFFIX}"
    login = await cluster.login("bob")
    server.dsidm("account", "lock", dn)
    assert await observe_account(cluster, login) == DISABLED
    server.change(dn, "delete", "nsAccountLock")
    server.dsidm("role", "create-managed", "--cn=leavers")
    server.dsidm("role", "lock", role)
    login = await cluster.login("bob")
    server.change(dn, "add", "nsRoleDN", role)
    wait_until(lambda: not server.accepts(dn, make_password("bob")), "the server applies the role")
    assert await observe_account(cluster, login) == DISABLED
    server.change(dn, "delete", "nsRoleDN")
    login = await cluster.login("bob")
    server.delete(dn)
    await cluster.run_check()
    assert cluster.get_access(login) is None


@pytest.mark.threat("T-161")
async def test_user_loses_access_after_exceeding_global_or_per_account_inactivity_limit(
    cluster, server
):
    dn, policy = server.add_person("carol"), f"cn=strict,{SUFFIX}"
    login = await cluster.login("carol")
    server.change(dn, "replace", "lastLoginTime", format_days_from_now(-31))
    assert await observe_account(cluster, login) == INACTIVE
    server.change(dn, "replace", "lastLoginTime", format_days_from_now(-29))
    login = await cluster.login("carol")
    assert await observe_account(cluster, login) == USABLE
    server.apply(
        f"dn: {policy}\nobjectClass: ldapSubEntry\nobjectClass: accountPolicy\n"
        f"accountInactivityLimit: {DAY_S}\n"
    )
    server.change(dn, "add", "acctPolicySubentry", policy)
    assert await observe_account(cluster, login) == INACTIVE


async def test_ldap_lockout_or_password_expiry_does_not_revoke_an_existing_login(cluster, server):
    dn = server.add_person("dan")
    login = await cluster.login("dan")
    guess_passwords(server, dn)
    assert await observe_account(cluster, login) == LOCKED_OUT
    server.change(dn, "replace", "accountUnlockTime", format_days_from_now(-1))
    assert await observe_account(cluster, login) == USABLE
    server.change(dn, "replace", "passwordExpirationTime", format_days_from_now(-1))
    assert await observe_account(cluster, login) == PASSWORD_EXPIRED
    server.dsconf(
        "localpwp", "adduser", dn, "--pwdexpire=on", "--pwdgracelimit=2", "--pwdmustchange=on",
        "--pwdlockout=on", "--pwdunlock=off",
    )  # fmt: skip
    assert await observe_account(cluster, login) == USABLE
    assert await observe_account(cluster, login) == PASSWORD_EXPIRED
    server.set_password(dn, make_password("dan"))  # it must be changed now
    assert await observe_account(cluster, login) == USABLE
    guess_passwords(server, dn)
    assert await observe_account(cluster, login) == LOCKED_OUT


async def test_login_is_denied_for_an_ldap_account_without_a_password(cluster):
    with pytest.raises(PermissionDenied):
        await cluster.login("newcomer")


@pytest.mark.threat("T-162")
async def test_unreadable_account_status_attribute_is_reported_and_user_keeps_access(
    cluster, server
):
    dn = server.add_person("erin")
    login = await cluster.login("erin")
    for entry, hidden in ((dn, "lastLoginTime"), (dn, "nsAccountLock"), (PLUGIN, "*")):
        rule = f'(targetattr="{hidden}")(version 3.0; acl "x"; deny (all) userdn="ldap:///all";)'
        server.change(entry, "add", "aci", rule)
        outcome = await observe_account(cluster, login)
        server.change(entry, "delete", "aci", rule)
        doubt = f"the reader cannot read {hidden if entry == dn else entry}"
        assert outcome == USABLE._replace(doubt=doubt)


async def test_account_is_inactive_once_its_password_has_been_expired_beyond_the_inactivity_limit(
    cluster, server
):
    dn = server.add_person("fred")
    login = await cluster.login("fred")
    names = {"stateAttrName": "noSuchAttribute", "altStateAttrName": "passwordExpirationTime"}
    try:
        for name, value in names.items():
            server.change(SETTINGS, "add", name, value)
        restart(server)
        server.change(dn, "replace", "passwordExpirationTime", format_days_from_now(-29))
        assert await observe_account(cluster, login) == PASSWORD_EXPIRED
        server.change(dn, "replace", "passwordExpirationTime", format_days_from_now(-31))
        assert await observe_account(cluster, login) == INACTIVE
        assert "inactivity limit" in server.tool("ldapmodify", "-D", dn, "-w", "any").stderr
    finally:
        for name in names:
            server.change(SETTINGS, "delete", name)
        restart(server)
