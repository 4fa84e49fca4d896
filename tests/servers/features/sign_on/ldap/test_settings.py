"""What the settings read, and what `sign-on set` and `status` say about them: with OpenLDAP."""

from functools import partial

import pytest

from strongroom.cluster.features.sign_on.ldap import connection, memberships, samples, subjects
from strongroom.cluster.manager.storage import new_cluster
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.seal.keyring import FORMAT_3, new_keyring
from tests.harness.servers.directory import GROUPS, PEOPLE, password_of
from tests.servers.features.sign_on.ldap.scene import scene_with


def add_account(server, name, number=1000, gid=100, unit=PEOPLE):
    dn = f"uid={name},{unit}"
    server.apply(
        f"dn: {dn}\nobjectClass: account\nobjectClass: posixAccount\ncn: {name}\n"
        f"uidNumber: {number}\ngidNumber: {gid}\nhomeDirectory: /home/{name}\n"
    )
    server.set_password(dn, password_of(name))
    return dn


def add_posix_group(server, name, *uids, gid=5000):
    lines = "".join(f"memberUid: {uid}\n" for uid in uids)
    server.apply(f"dn: cn={name},{GROUPS}\nobjectClass: posixGroup\ngidNumber: {gid}\n{lines}")
    return f"cn={name},{GROUPS}"


async def test_posix_people_and_groups_count_only_with_the_flag(scene):
    server = scene.server
    add_account(server, "pat", gid=5000)
    with pytest.raises(InvalidRequest, match=r"add --full-schema$"):
        await scene.connect()
    server.add_person("bob")
    await scene.add_team("ops", ops := add_posix_group(server, "ops", "bob"))
    with pytest.raises(InvalidRequest, match="--full-schema"):
        await scene.connect(required_groups=[ops])
    people, group = (await scene.connect())["warnings"]
    assert "posixAccount" in people
    assert ops in group
    bob = await scene.login("bob")
    assert await scene.check() == [people, group]
    assert scene.access(bob) == set()
    with pytest.raises(PermissionDenied):
        await scene.login("pat")
    with pytest.raises(NotFound, match="--full-schema"):
        await scene.test("pat")

    preview = await scene.connect(full_schema=True, admin_group=ops, dry_run=True)
    assert preview["warnings"][0].endswith("are admins after the next check: bob")
    (warning,) = (await scene.connect(full_schema=True, required_groups=[ops]))["warnings"]
    assert warning.endswith("join team ops: bob")
    pat = await scene.login("pat")
    assert await scene.check() == []
    assert scene.access(bob) == {"ops"}
    assert scene.access(pat) == {"ops"}
    assert (await scene.connect(full_schema=True, required_groups=[ops]))["warnings"] == []

    assert "leave team ops: bob" in " ".join((await scene.connect())["warnings"])
    await scene.check()
    assert scene.access(bob) == set()
    assert scene.access(pat) is None


async def test_status_advises_the_flag_before_an_upgrade_is_finished(
    slapd, tmp_path, seed, monkeypatch
):
    monkeypatch.setattr(new_cluster, "new_keyring", partial(new_keyring, store_format=FORMAT_3))
    slapd.add_person("bob")
    async with scene_with(slapd, tmp_path, seed) as scene:
        await scene.add_team("ops", add_posix_group(slapd, "ops", "bob"))
        await scene.connect()
        assert "--full-schema" in (await scene.check())[0]
        with pytest.raises(Conflict, match="upgrade finish"):
            await scene.connect(full_schema=True)


async def test_member_uid_is_the_entrys_own_unique_uid(scene):
    server = scene.server
    bob, eve = server.add_person("bob"), server.add_person("eve")
    server.change(bob, "add", "mail", "robert")
    server.change(eve, "add", "mail", "bob")
    admins = server.add_group("admins", add_posix_group(server, "wheel", "bob"))
    await scene.connect(full_schema=True, name_attribute="mail", admin_group=admins)
    assert scene.access(await scene.login(" ROBERT", password_of("bob"))) == {"admin"}
    assert scene.access(await scene.login("bob", password_of("eve"))) == set()
    server.change(eve, "add", "uid", "bob")
    assert scene.access(await scene.login("bob", password_of("eve"))) == set()


@pytest.mark.threat("T-162")
async def test_hidden_member_uids_are_told_from_the_last_one_leaving(scene):
    server = scene.server
    server.add_person("bob")
    await scene.connect(
        full_schema=True, admin_group=(ops := add_posix_group(server, "ops", "bob"))
    )
    bob = await scene.login("bob")
    server.restart(access="access to attrs=memberUid by * none")
    await scene.check()
    assert scene.access(bob) == {"admin"}
    server.restart()
    server.change(ops, "delete", "memberUid")
    await scene.check()
    assert scene.access(bob) == set()


async def test_a_script_can_fill_a_group_after_it_is_set(scene):
    bob = scene.server.add_person("bob")
    staff, later = scene.server.add_group("staff", bob), scene.server.add_group("later")
    for settings in (
        {"required_groups": [staff, later]},
        {"admin_group": later},
        {"required_groups": [later], "admin_group": later},
    ):
        warnings = (await scene.connect(**settings))["warnings"]
        assert any("finds no person in the group cn=later" in one for one in warnings)
    scene.server.change(later, "add", "member", bob)
    assert scene.access(await scene.login("bob")) == {"admin"}


async def test_the_advice_on_an_empty_posix_group_works(scene):
    scene.server.add_person("bob")
    later = add_posix_group(scene.server, "later")
    (warning,) = (await scene.connect(required_groups=[later]))["warnings"]
    assert "add a member and run `strongroom sign-on set` with --full-schema" in warning
    scene.server.change(later, "add", "memberUid", "bob")
    await scene.connect(required_groups=[later], full_schema=True)
    assert scene.access(await scene.login("bob")) == set()


async def test_a_group_without_a_person_gets_a_warning(scene):
    server = scene.server
    bob = server.add_person("bob")
    empty = server.add_group("empty", f"uid=gone,{PEOPLE}")
    groups = (empty, server.add_group("outer", empty), add_posix_group(server, "old", "gone"), bob)
    for group in groups:
        preview = await scene.connect(full_schema=True, required_groups=[group], dry_run=True)
        (warning,) = preview["warnings"]
        assert f"finds no person in the group {group}" in warning
    for number, group in enumerate(groups):
        await scene.add_team(f"t{number}", group)
    warnings = (await scene.connect())["warnings"]
    assert len(warnings) == 4
    assert await scene.check() == warnings
    server.change(empty, "add", "member", bob)
    assert len(await scene.check()) == 2


async def test_a_spelling_that_only_the_server_understands_is_refused(scene):
    group = scene.server.add_group("a b", scene.server.add_person("bob"))
    with pytest.raises(InvalidRequest, match=f"name it '{group}'"):
        await scene.connect(required_groups=[group.replace(" ", "  ")])


async def test_a_group_whose_members_cannot_all_be_listed_is_accepted(scene, monkeypatch):
    server = scene.server
    gone = [f"uid=gone{number},{PEOPLE}" for number in range(10 * samples.SAMPLE_SIZE)]
    server.add_person("carol")
    large = server.add_group(
        "large", *gone, server.add_person("bob"), add_posix_group(server, "ops", "carol")
    )
    await scene.connect(admin_group=large)
    await scene.login("carol")
    assert "--full-schema" in (await scene.check())[0]
    monkeypatch.setattr(connection, "RESPONSE_BYTES", 4000)
    await scene.connect(admin_group=large)
    empty = server.add_group("empty")
    preview = await scene.connect(admin_group=large, required_groups=[empty], dry_run=True)
    assert "no person in the group cn=empty" in " ".join(preview["warnings"])
    server.restart(access="access to attrs=member by users search")
    await scene.connect(admin_group=large)
    assert scene.access(await scene.login("bob")) == {"admin"}


async def test_those_who_are_shown_lose_access_but_not_in_a_dry_run(scene):
    server = scene.server
    staff = server.add_group(
        "staff", server.add_person("bob"), server.add_person("dan", server.add_unit("guests"))
    )
    server.add_person("carol")
    await scene.connect()
    logins = [await scene.login(name) for name in ("bob", "carol", "dan")]
    for dry_run, expected in ((True, [set()] * 3), (False, [set(), None, None])):
        response = await scene.connect(
            required_groups=[staff], person_filter="(!(uid=d*))", dry_run=dry_run
        )
        assert [one.rpartition(": ")[2] for one in response["warnings"]] == ["carol", "dan"]
        assert "the settings exclude it" in response["warnings"][1]
        await scene.check()
        assert [scene.access(login) for login in logins] == expected


@pytest.mark.threat("T-195")
@pytest.mark.control("T-195", without="cluster/features/sign_on/ldap/subjects.py::_name_scope")
@pytest.mark.parametrize("changed", ["id_attribute", "base"])
@pytest.mark.parametrize("is_scoped", [True, False])
async def test_an_equal_id_under_other_settings_is_another_person(
    scene, monkeypatch, changed, is_scoped
):
    if not is_scoped:
        monkeypatch.setattr(subjects, "_name_scope", lambda *_: "")
    server = scene.server
    add_account(server, "bob", number=1, gid=2)
    add_account(server, "eve", number=2, gid=1)
    add_account(server, "eve", number=1, unit=(unit := server.add_unit("other")))
    settings = {"full_schema": True, "id_attribute": "uidNumber", "base": PEOPLE}
    await scene.connect(**settings)
    await scene.login("bob")
    await scene.connect(**settings | {changed: unit if changed == "base" else "gidNumber"})
    operator = (await scene.login("eve"))["name"]
    if is_scoped:
        assert operator == "eve"
    else:
        assert operator == "bob"


@pytest.mark.threat("T-195")
async def test_another_filter_does_not_hand_an_operator_to_an_entry_with_the_same_id(scene):
    add_account(scene.server, "bob")
    await scene.connect(person_filter="uid=bob", id_attribute="uidNumber")
    bob = await scene.login("bob")
    add_account(scene.server, "eve")
    await scene.connect(person_filter="uid=eve", id_attribute="uidNumber")
    with pytest.raises(PermissionDenied):
        await scene.login("eve")
    with pytest.raises(Conflict, match="same id"):
        await scene.test("eve")
    await scene.check()
    assert scene.access(bob) is None


async def test_an_admin_hands_operators_over_to_another_id_attribute(scene):
    add_account(scene.server, "bob")
    await scene.connect(full_schema=True)
    before = await scene.login("bob")
    assert (await scene.connect(full_schema=True, id_attribute="entryuuid"))["warnings"] == []
    (warning,) = (await scene.connect(full_schema=True, id_attribute="homeDirectory"))["warnings"]
    assert "operator admit NAME --subject" in warning
    await scene.check()
    assert scene.access(before) is None
    with pytest.raises(PermissionDenied, match="operator admit bob"):
        await scene.login("bob")
    await scene.sign_on.admit(scene.context(), "bob", subject=(await scene.test("bob"))["subject"])
    after = await scene.login("bob")
    assert after["name"] == "bob"
    assert await scene.check() == []
    assert scene.access(after) == set()


async def test_a_wrong_filter_or_id_attribute_is_refused(scene):
    add_account(scene.server, "bob")
    for text in ("(uid=a", "uid", " ", "(&)x", "(!" * 500, "(uid=\\zz)", "(uid=nobody)"):
        with pytest.raises(InvalidRequest, match="--person-filter"):
            await scene.connect(person_filter=text)
    for name in ("a b", "mail", "objectClass"):
        with pytest.raises(InvalidRequest, match="--id-attribute"):
            await scene.connect(full_schema=True, id_attribute=name)


async def test_reading_groups_stops_at_the_limit(scene, monkeypatch):
    monkeypatch.setattr(memberships, "MAX_GROUPS", 3)
    monkeypatch.setattr(memberships, "_MEMBERS_PER_SEARCH", 1)
    server = scene.server
    bob = server.add_person("bob")
    first, second = server.add_group("a", bob), server.add_group("b", bob)
    for number in range(7):
        server.add_group(f"club{number}", first)
    await scene.connect()
    with pytest.raises(Unavailable, match="over 3 groups"):
        await scene.test("bob")
    server.stop()
    log = server.process.text()
    assert "nentries=4" in log
    assert f"(member={first})" in log
    assert f"(member={second})" not in log
