"""The preset for Active Directory, against Samba's domain controller."""

from itertools import pairwise

import pytest

from strongroom.cluster.protocol.errors import NotFound, PermissionDenied
from tests.e2e.how_to_pages import commands_of
from tests.support.directory import READER_PASSWORD, SUFFIX, password_of, running_samba
from tests.unit.features.sign_on.ldap.scene import scene_with

pytestmark = [pytest.mark.slow, pytest.mark.needs_root]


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
    assert (login["name"], scene.access(login)) == ("bob", {"web"})
    expected = {line.removeprefix("dn: ") for line in lines if line.startswith("dn: ")}
    assert set((await scene.test("bob"))["groups"]) == expected
    assert (await scene.check(), scene.access(login)) == ([], {"web"})
    samba.change(outer, "delete", "member")
    assert (await scene.check(), scene.access(login)) == ([], set())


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
    assert (bound.returncode, f"data {code}" in bound.stderr) == (49, True)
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
    assert (scene.access(stays), scene.access(leaves)) == (set(), None)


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
    assert (scene.access(stays), scene.access(leaves)) == ({"ops"}, None)


async def test_a_computer_is_not_a_person(scene):
    with pytest.raises(NotFound):
        await scene.test("DC1$")
