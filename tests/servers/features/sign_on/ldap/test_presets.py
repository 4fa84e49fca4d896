"""The preset for Active Directory, against Samba's domain controller."""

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
from tests.harness.documentation.how_to_pages import commands_of
from tests.harness.servers.directory import READER_PASSWORD, SUFFIX, password_of, running_samba
from tests.servers.features.sign_on.ldap.scene import scene_with
from tests.servers.features.sign_on.ldap.states import outcomes

pytestmark = pytest.mark.needs_root


@pytest.fixture(scope="module")
def samba(tmp_path_factory):
    with running_samba(tmp_path_factory.mktemp("samba")) as server:
        yield server


@pytest.fixture
async def scene(samba, tmp_path, seed):
    async with scene_with(samba, tmp_path, seed) as scene:
        (typed,) = commands_of("sign-on#active-directory")
        flags = dict(pairwise(typed.split()))
        await scene.connect(**{name: flags[f"--{name}"] for name in ("preset", "base", "reader")})
        yield scene


async def test_nested_groups_are_those_of_the_chain_rule_and_more_than_member_of(scene, samba):
    bob = samba.add_person("bob")
    outer = samba.add_group("Web", samba.add_group("Frontend", bob))
    assert "CN=Web" not in samba.tool("ldapsearch", "-b", bob, "memberOf").stdout
    rule = "(member:1.2.840.113556.1.4.1941:={})".format(bob.replace("\\", "\\5c"))
    lines = samba.tool("ldapsearch", "-b", SUFFIX, rule, "1.1").stdout.lower().splitlines()
    await scene.add_team("web", outer)
    login = await scene.login("BOB", password_of("bob"))
    assert login["name"] == "bob"
    assert scene.access(login) == {"web"}
    expected = {line.removeprefix("dn: ") for line in lines if line.startswith("dn: ")}
    assert set((await scene.test("bob"))["groups"]) == expected
    assert await scene.check() == []
    assert scene.access(login) == {"web"}
    samba.change(outer, "delete", "member")
    (finding,) = await scene.check()
    assert "finds no person in the group" in finding
    assert scene.access(login) == set()


async def test_the_primary_group_counts_with_the_flag(scene, samba):
    samba.samba_tool("user", "create", "paula", password_of("paula"))
    users = f"CN=Domain Users,CN=Users,{SUFFIX}"
    await scene.add_team("all", samba.add_group("All", users))
    login = await scene.login("paula")
    assert "--full-schema" in (await scene.check())[0]
    assert scene.access(login) == set()
    with pytest.raises(InvalidRequest, match="--full-schema"):
        await scene.connect(required_groups=[users])
    await scene.connect(required_groups=[users], full_schema=True)
    assert await scene.check() == []
    assert scene.access(login) == {"all"}
    await scene.connect()
    await scene.check()
    assert scene.access(login) == set()


@pytest.mark.threat("T-162")
async def test_a_primary_group_does_not_prove_that_a_hidden_person_has_left(scene, samba):
    hidden, emptied = samba.add_unit("unseen"), samba.add_unit("left")
    samba.add_person("quinn", hidden)
    samba.add_group("Left", rita := samba.add_person("rita", emptied))
    await scene.connect(full_schema=True)
    stays, leaves = await scene.login("quinn"), await scene.login("rita")
    samba.hide_contents(hidden)
    samba.delete(rita)
    await scene.check()
    assert scene.access(stays) == set()
    assert scene.access(leaves) is None


async def test_a_group_may_have_any_character_in_its_name(scene, samba):
    person = samba.add_person("sam")
    names = ("env\\=prod", '\\#a\\+\\,\\;\\<\\>\\"\\\\z', "a#(*)?/'", "ÄßΣς İı 群", "no\u00a0break")
    inner = [samba.add_group(name, person) for name in names]
    for number, group in enumerate(inner):
        await scene.add_team(f"t{number}", samba.add_group(f"Above{number}", group))
    login = await scene.login("sam")
    assert "t0" not in scene.access(login)
    assert "--full-schema" in (await scene.check())[0]
    await scene.connect(full_schema=True, required_groups=inner)
    assert await scene.check() == []
    assert len(scene.access(login)) == len(names)


async def test_names_with_the_domain_are_one_person_with_one_count_of_failures(scene, samba):
    dn = samba.add_person("tom")
    samba.change(dn, "replace", "userPrincipalName", "t.smith@example.com")
    await scene.connect(max_failures=3)
    for name in (
        "tom",
        "tom@Example.ORG",
        "example\\TOM",
        "example.org\\tom",
        "t.smith@example.com",
    ):
        assert (await scene.login(name, password_of("tom")))["name"] == "tom"
        assert (await scene.test(name))["operator"] == "tom"
    for name in ("tom@example.com", "OTHER\\tom", "*\\tom", "\\tom", "tom@", "EXAMPLE\\"):
        with pytest.raises(PermissionDenied):
            await scene.login(name, password_of("tom"))
    for name in ("tom", "nobody"):  # alike, or the limit would tell which names exist
        for typed in (name, f"{name}@example.org", f"EXAMPLE\\{name}"):
            with pytest.raises(PermissionDenied):
                await scene.login(typed, "wrong")
        with pytest.raises(TooManyRequests):
            await scene.login(name)


async def test_the_domain_admits_nobody_who_lacks_the_name_attribute(scene, samba):
    samba.change(samba.add_person("uma"), "add", "mail", "uma@example.net")
    samba.add_person("vic")
    await scene.connect(name_attribute="mail")
    assert (await scene.login("EXAMPLE\\uma", password_of("uma")))["name"] == "uma-example.net"
    with pytest.raises(PermissionDenied):
        await scene.login("EXAMPLE\\vic", password_of("vic"))


async def test_a_reference_in_a_search_from_the_root_is_skipped(scene, samba):
    samba.add_person("carol")
    assert "\nref: ldap" in samba.tool("ldapsearch", "-b", SUFFIX, "(sAMAccountName=carol)").stdout
    assert (await scene.login("carol"))["name"] == "carol"


async def test_plain_binds_are_refused_so_ldap_urls_use_start_tls(scene, samba):
    plain = ("-H", samba.start_tls_url, "-D", samba.reader, "-w", READER_PASSWORD)
    assert samba.tool("ldapsearch", *plain, "-b", SUFFIX, "-s", "base").returncode == 8
    samba.add_person("dan")
    await scene.connect(urls=[samba.start_tls_url], name_attribute="userPrincipalName")
    login = await scene.login("dan@example.org", password_of("dan"))
    assert login["name"] == "dan-example.org"


@pytest.mark.threat("T-161")
@pytest.mark.parametrize(
    ("name", "attribute", "value", "code"),
    [("erin", "userAccountControl", "514", "533"), ("fred", "accountExpires", "9" * 16, "701")],
)
async def test_a_disabled_account_loses_access_and_gets_the_usual_refusal(
    scene, samba, name, attribute, value, code
):
    dn = samba.add_person(name)
    login = await scene.login(name)
    with pytest.raises(PermissionDenied) as wrong:
        await scene.login(name, "wrong")
    samba.change(dn, "replace", attribute, value)
    bound = samba.tool("ldapsearch", "-D", dn, "-w", password_of(name), "-b", dn)
    assert bound.returncode == 49
    assert f"data {code}" in bound.stderr
    await scene.check()
    assert scene.access(login) is None
    with pytest.raises(PermissionDenied) as disabled:
        await scene.login(name)
    assert disabled.value.message == wrong.value.message
    assert (await scene.test(name))["refusal"].startswith("the account")


@pytest.mark.threat("T-161")
async def test_a_deleted_account_loses_access(scene, samba):
    samba.add_person("grace")
    dn = samba.add_person("henry")
    stays, leaves = await scene.login("grace"), await scene.login("henry")
    samba.delete(dn)
    await scene.check()
    assert scene.access(stays) == set()
    assert scene.access(leaves) is None


@pytest.mark.threat("T-162")
async def test_a_hidden_unit_is_told_from_one_whose_last_person_was_deleted(scene, samba):
    hidden, emptied = samba.add_unit("hidden"), samba.add_unit("emptied")
    ivy, jack = samba.add_person("ivy", hidden), samba.add_person("jack", emptied)
    await scene.add_team("ops", samba.add_group("Ops", ivy, jack))
    stays, leaves = await scene.login("ivy"), await scene.login("jack")
    samba.hide_contents(hidden)
    samba.delete(jack)
    with pytest.raises(NotFound):
        await scene.test("ivy")
    assert f"for ivy: the reader sees nobody in {hidden}" in (await scene.check())[0]
    assert scene.access(stays) == {"ops"}
    assert scene.access(leaves) is None


async def test_a_computer_is_not_a_person(scene):
    with pytest.raises(NotFound):
        await scene.test("DC1$")


@pytest.fixture
async def present(samba, tmp_path, seed):
    async with outcomes.present_scene(samba, tmp_path, seed) as scene:
        yield scene


@pytest.mark.threat("T-161")
async def test_what_samba_tool_disables_or_expires_has_ended(present, samba):
    samba.samba_tool("user", "create", "yara", password_of("yara"))
    login = await present.login("yara")
    samba.samba_tool("user", "disable", "yara")
    assert await outcomes.observe(present, login) == outcomes.DISABLED
    samba.samba_tool("user", "enable", "yara")
    login = await present.login("yara")
    samba.samba_tool("user", "setexpiry", "yara", "--days=0")
    assert await outcomes.observe(present, login) == outcomes.EXPIRED


async def test_the_state_of_a_password_ends_no_certificate(present, samba):
    dn = samba.add_person("yves")
    login = await present.login("yves")
    samba.change(dn, "replace", "pwdLastSet", "0")  # it must be changed
    assert await outcomes.observe(present, login) == outcomes.PASSWORD_EXPIRED
    samba.change(dn, "replace", "pwdLastSet", "-1")
    assert await outcomes.observe(present, login) == outcomes.USABLE
    policies = ("domain", "passwordsettings", "pso")
    samba.samba_tool(*policies, "create", "strict", "1", "--account-lockout-threshold=3")
    policy = f"CN=strict,CN=Password Settings Container,CN=System,{SUFFIX}"
    samba.change(policy, "add", "msDS-PSOAppliesTo", dn)
    outcomes.guess_passwords(samba, dn)
    assert await outcomes.observe(present, login) == outcomes.LOCKED_OUT
    samba.change(dn, "replace", "lockoutTime", "0")
    samba.change(dn, "replace", "userAccountControl", str(0x4_0200))
    needs_card = outcomes.Outcome(reasons.NEEDS_SMART_CARD, retains_certificate=True)
    assert await outcomes.observe(present, login) == needs_card


async def test_logon_hours_end_an_account_only_if_there_are_none(present, samba):
    dn = samba.add_person("zoe")
    login = await present.login("zoe")
    hour = int(present.founded.clock.now_s() // 3600) + 4 * 24  # 1970 began on a Thursday
    soon = 1 << hour % 168 | 1 << (hour + 1) % 168
    outside = outcomes.Outcome(reasons.OUTSIDE_HOURS, retains_certificate=True)
    for hours, expected in {
        soon: outcomes.USABLE,
        2**168 - 1 - soon: outside,
        0: outcomes.DISABLED,
    }.items():
        value = b64encode(hours.to_bytes(21, "little")).decode()
        samba.apply(f"dn: {dn}\nchangetype: modify\nreplace: logonHours\nlogonHours:: {value}\n")
        assert await outcomes.observe(present, login) == expected
