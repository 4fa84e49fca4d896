"""Tests the predefined LDAP settings for Active Directory, against a Samba domain controller."""

from base64 import b64encode
from itertools import pairwise

import pytest

from strongroom.cluster.features.sign_on.ldap.states import reasons
from strongroom.cluster.protocol.errors import (
    InvalidRequest,
    NotFound,
    PermissionDenied,
    TooManyRequests,
)
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.servers.directory import READER_PASSWORD, SUFFIX, make_password, running_samba
from tests.servers.features.sign_on.ldap.directory_cluster import start_cluster
from tests.servers.features.sign_on.ldap.states import outcomes

pytestmark = pytest.mark.needs_root


@pytest.fixture(scope="module")
def samba(tmp_path_factory):
    with running_samba(tmp_path_factory.mktemp("samba")) as server:
        yield server


@pytest.fixture
async def cluster(samba, tmp_path, seed):
    async with start_cluster(samba, tmp_path, seed) as cluster:
        (typed,) = read_page_commands("sign-on#active-directory")
        flags = dict(pairwise(typed.split()))
        await cluster.connect(**{name: flags[f"--{name}"] for name in ("preset", "base", "reader")})
        yield cluster


async def test_nested_group_lookup_agrees_with_transitive_search_of_active_directory(
    cluster, samba
):
    bob = samba.add_person("bob")
    outer = samba.add_group("Web", samba.add_group("Frontend", bob))
    assert "CN=Web" not in samba.tool("ldapsearch", "-b", bob, "memberOf").stdout
    rule = "(member:1.2.840.113556.1.4.1941:={})".format(bob.replace("\\", "\\5c"))
    lines = samba.tool("ldapsearch", "-b", SUFFIX, rule, "1.1").stdout.lower().splitlines()
    await cluster.add_team("web", outer)
    login = await cluster.login("BOB", make_password("bob"))
    assert login["name"] == "bob"
    assert cluster.get_access(login) == {"web"}
    expected = {line.removeprefix("dn: ") for line in lines if line.startswith("dn: ")}
    assert set((await cluster.look_up("bob"))["groups"]) == expected
    assert await cluster.run_check() == []
    assert cluster.get_access(login) == {"web"}
    samba.change(outer, "delete", "member")
    (finding,) = await cluster.run_check()
    assert "finds no person in the group" in finding
    assert cluster.get_access(login) == set()


async def test_active_directory_primary_group_grants_access_only_with_full_schema_flag(
    cluster, samba
):
    samba.samba_tool("user", "create", "paula", make_password("paula"))
    users = f"CN=Domain Users,CN=Users,{SUFFIX}"
    await cluster.add_team("all", samba.add_group("All", users))
    login = await cluster.login("paula")
    assert "--full-schema" in (await cluster.run_check())[0]
    assert cluster.get_access(login) == set()
    with pytest.raises(InvalidRequest, match="--full-schema"):
        await cluster.connect(required_groups=[users])
    await cluster.connect(required_groups=[users], full_schema=True)
    assert await cluster.run_check() == []
    assert cluster.get_access(login) == {"all"}
    await cluster.connect(remove_restrictions=True)
    await cluster.run_check()
    assert cluster.get_access(login) == set()


@pytest.mark.threat("T-162")
async def test_user_in_no_explicit_group_keeps_access_if_their_ldap_entry_becomes_unreadable(
    cluster, samba
):
    hidden, emptied = samba.add_unit("unseen"), samba.add_unit("left")
    samba.add_person("quinn", hidden)
    samba.add_group("Left", rita := samba.add_person("rita", emptied))
    await cluster.connect(full_schema=True)
    stays, leaves = await cluster.login("quinn"), await cluster.login("rita")
    samba.hide_contents(hidden)
    samba.delete(rita)
    await cluster.run_check()
    assert cluster.get_access(stays) == set()
    assert cluster.get_access(leaves) is None


async def test_a_group_may_have_any_character_in_its_name(cluster, samba):
    person = samba.add_person("sam")
    names = ("env\\=prod", '\\#a\\+\\,\\;\\<\\>\\"\\\\z', "a#(*)?/'", "ÄßΣς İı 群", "no\u00a0break")
    inner = [samba.add_group(name, person) for name in names]
    for number, group in enumerate(inner):
        await cluster.add_team(f"t{number}", samba.add_group(f"Above{number}", group))
    login = await cluster.login("sam")
    assert "t0" not in cluster.get_access(login)
    assert "--full-schema" in (await cluster.run_check())[0]
    await cluster.connect(full_schema=True, required_groups=inner)
    assert await cluster.run_check() == []
    assert len(cluster.get_access(login)) == len(names)


async def test_login_names_with_and_without_domain_count_as_the_same_user(cluster, samba):
    dn = samba.add_person("tom")
    samba.change(dn, "replace", "userPrincipalName", "t.smith@example.com")
    await cluster.connect(max_failures=3)
    for name in (
        "tom",
        "tom@Example.ORG",
        "example\\TOM",
        "example.org\\tom",
        "t.smith@example.com",
    ):
        assert (await cluster.login(name, make_password("tom")))["name"] == "tom"
        assert (await cluster.look_up(name))["operator"] == "tom"
    for name in ("tom@example.com", "OTHER\\tom", "*\\tom", "\\tom", "tom@", "EXAMPLE\\"):
        with pytest.raises(PermissionDenied):
            await cluster.login(name, make_password("tom"))
    for name in ("tom", "nobody"):  # alike, or the limit would tell which names exist
        for typed in (name, f"{name}@example.org", f"EXAMPLE\\{name}"):
            with pytest.raises(PermissionDenied):
                await cluster.login(typed, "wrong")
        with pytest.raises(TooManyRequests):
            await cluster.login(name)


async def test_user_without_the_configured_name_attribute_cannot_log_in(cluster, samba):
    """A domain prefix in the login name must not bypass this rule."""
    samba.change(samba.add_person("uma"), "add", "mail", "uma@example.net")
    samba.add_person("vic")
    await cluster.connect(name_attribute="mail")
    assert (await cluster.login("EXAMPLE\\uma", make_password("uma")))["name"] == "uma-example.net"
    with pytest.raises(PermissionDenied):
        await cluster.login("EXAMPLE\\vic", make_password("vic"))


async def test_ldap_referral_in_search_result_is_skipped(cluster, samba):
    samba.add_person("carol")
    assert "\nref: ldap" in samba.tool("ldapsearch", "-b", SUFFIX, "(sAMAccountName=carol)").stdout
    assert (await cluster.login("carol"))["name"] == "carol"


async def test_ldap_url_uses_start_tls_because_active_directory_refuses_unencrypted_binds(
    cluster, samba
):
    plain = ("-H", samba.start_tls_url, "-D", samba.reader, "-w", READER_PASSWORD)
    assert samba.tool("ldapsearch", *plain, "-b", SUFFIX, "-s", "base").returncode == 8
    samba.add_person("dan")
    await cluster.connect(urls=[samba.start_tls_url], name_attribute="userPrincipalName")
    login = await cluster.login("dan@example.org", make_password("dan"))
    assert login["name"] == "dan-example.org"


@pytest.mark.threat("T-161")
@pytest.mark.parametrize(
    ("name", "attribute", "value", "code"),
    [("erin", "userAccountControl", "514", "533"), ("fred", "accountExpires", "9" * 16, "701")],
)
async def test_disabled_account_loses_access_and_gets_the_generic_login_error(
    cluster, samba, name, attribute, value, code
):
    dn = samba.add_person(name)
    login = await cluster.login(name)
    with pytest.raises(PermissionDenied) as wrong:
        await cluster.login(name, "wrong")
    samba.change(dn, "replace", attribute, value)
    bound = samba.tool("ldapsearch", "-D", dn, "-w", make_password(name), "-b", dn)
    assert bound.returncode == 49
    assert f"data {code}" in bound.stderr
    await cluster.run_check()
    assert cluster.get_access(login) is None
    with pytest.raises(PermissionDenied) as disabled:
        await cluster.login(name)
    assert disabled.value.message == wrong.value.message
    assert (await cluster.look_up(name))["refusal"].startswith("the account")


@pytest.mark.threat("T-161")
async def test_a_deleted_account_loses_access(cluster, samba):
    samba.add_person("grace")
    dn = samba.add_person("henry")
    stays, leaves = await cluster.login("grace"), await cluster.login("henry")
    samba.delete(dn)
    await cluster.run_check()
    assert cluster.get_access(stays) == set()
    assert cluster.get_access(leaves) is None


@pytest.mark.threat("T-162")
async def test_user_loses_access_if_their_ldap_entry_is_deleted_but_not_if_it_is_unreadable(
    cluster, samba
):
    hidden, emptied = samba.add_unit("hidden"), samba.add_unit("emptied")
    ivy, jack = samba.add_person("ivy", hidden), samba.add_person("jack", emptied)
    await cluster.add_team("ops", samba.add_group("Ops", ivy, jack))
    stays, leaves = await cluster.login("ivy"), await cluster.login("jack")
    samba.hide_contents(hidden)
    samba.delete(jack)
    with pytest.raises(NotFound):
        await cluster.look_up("ivy")
    assert f"for ivy: the reader sees nobody in {hidden}" in (await cluster.run_check())[0]
    assert cluster.get_access(stays) == {"ops"}
    assert cluster.get_access(leaves) is None


async def test_lookup_does_not_find_computer_account(cluster):
    with pytest.raises(NotFound):
        await cluster.look_up("DC1$")


@pytest.fixture
async def live_cluster(samba, tmp_path, seed):
    async with outcomes.start_real_time_cluster(samba, tmp_path, seed) as cluster:
        yield cluster


@pytest.mark.threat("T-161")
async def test_account_disabled_or_expired_by_samba_tool_loses_access(live_cluster, samba):
    samba.samba_tool("user", "create", "yara", make_password("yara"))
    login = await live_cluster.login("yara")
    samba.samba_tool("user", "disable", "yara")
    assert await outcomes.observe_account(live_cluster, login) == outcomes.DISABLED
    samba.samba_tool("user", "enable", "yara")
    login = await live_cluster.login("yara")
    samba.samba_tool("user", "setexpiry", "yara", "--days=0")
    assert await outcomes.observe_account(live_cluster, login) == outcomes.EXPIRED


async def test_lockout_or_expired_password_does_not_revoke_certificate(live_cluster, samba):
    dn = samba.add_person("yves")
    login = await live_cluster.login("yves")
    samba.change(dn, "replace", "pwdLastSet", "0")  # it must be changed
    assert await outcomes.observe_account(live_cluster, login) == outcomes.PASSWORD_EXPIRED
    samba.change(dn, "replace", "pwdLastSet", "-1")
    assert await outcomes.observe_account(live_cluster, login) == outcomes.USABLE
    policies = ("domain", "passwordsettings", "pso")
    samba.samba_tool(*policies, "create", "strict", "1", "--account-lockout-threshold=3")
    policy = f"CN=strict,CN=Password Settings Container,CN=System,{SUFFIX}"
    samba.change(policy, "add", "msDS-PSOAppliesTo", dn)
    outcomes.guess_passwords(samba, dn)
    assert await outcomes.observe_account(live_cluster, login) == outcomes.LOCKED_OUT
    samba.change(dn, "replace", "lockoutTime", "0")
    samba.change(dn, "replace", "userAccountControl", str(0x4_0200))
    needs_card = outcomes.Outcome(reasons.NEEDS_SMART_CARD, retains_certificate=True)
    assert await outcomes.observe_account(live_cluster, login) == needs_card


async def test_logon_hours_restriction_revokes_certificate_only_if_it_forbids_every_hour(
    live_cluster, samba
):
    dn = samba.add_person("zoe")
    login = await live_cluster.login("zoe")
    hour = int(live_cluster.parts.clock.now_s() // 3600) + 4 * 24  # 1970 began on a Thursday
    soon = 1 << hour % 168 | 1 << (hour + 1) % 168
    outside = outcomes.Outcome(reasons.OUTSIDE_HOURS, retains_certificate=True)
    for hours, expected in {
        soon: outcomes.USABLE,
        2**168 - 1 - soon: outside,
        0: outcomes.DISABLED,
    }.items():
        value = b64encode(hours.to_bytes(21, "little")).decode()
        samba.apply(f"dn: {dn}\nchangetype: modify\nreplace: logonHours\nlogonHours:: {value}\n")
        assert await outcomes.observe_account(live_cluster, login) == expected
