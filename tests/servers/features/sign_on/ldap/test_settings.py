"""The LDAP options of `sign-on set` and their warnings, against OpenLDAP."""

import pytest

from strongroom.cluster.features.sign_on.ldap import connection, memberships, samples, subjects
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from tests.harness.servers.directory import GROUPS, PEOPLE, make_password


def add_account(server, name, number=1000, gid=100, unit=PEOPLE):
    dn = f"uid={name},{unit}"
    server.apply(
        f"dn: {dn}\nobjectClass: account\nobjectClass: posixAccount\ncn: {name}\n"
        f"uidNumber: {number}\ngidNumber: {gid}\nhomeDirectory: /home/{name}\n"
    )
    server.set_password(dn, make_password(name))
    return dn


def add_posix_group(server, name, *uids, gid=5000):
    lines = "".join(f"memberUid: {uid}\n" for uid in uids)
    server.apply(f"dn: cn={name},{GROUPS}\nobjectClass: posixGroup\ngidNumber: {gid}\n{lines}")
    return f"cn={name},{GROUPS}"


async def test_posix_users_and_groups_are_recognised_only_with_full_schema_flag(cluster):
    server = cluster.server
    add_account(server, "pat", gid=5000)
    with pytest.raises(InvalidRequest, match=r"add --full-schema$"):
        await cluster.connect()
    server.add_person("bob")
    await cluster.add_team("ops", ops := add_posix_group(server, "ops", "bob"))
    with pytest.raises(InvalidRequest, match="--full-schema"):
        await cluster.connect(required_groups=[ops])
    people, group = (await cluster.connect())["warnings"]
    assert "posixAccount" in people
    assert ops in group
    bob = await cluster.login("bob")
    assert await cluster.run_check() == [people, group]
    assert cluster.get_access(bob) == set()
    with pytest.raises(PermissionDenied):
        await cluster.login("pat")
    with pytest.raises(NotFound, match="--full-schema"):
        await cluster.look_up("pat")

    preview = await cluster.connect(full_schema=True, admin_group=ops, dry_run=True)
    assert preview["warnings"][0].endswith("are admins after the next check: bob")
    (warning,) = (await cluster.connect(full_schema=True, required_groups=[ops]))["warnings"]
    assert warning.endswith("join team ops: bob")
    pat = await cluster.login("pat")
    assert await cluster.run_check() == []
    assert cluster.get_access(bob) == {"ops"}
    assert cluster.get_access(pat) == {"ops"}
    assert (await cluster.connect(full_schema=True, required_groups=[ops]))["warnings"] == []

    assert "leave team ops: bob" in " ".join(
        (await cluster.connect(remove_restrictions=True))["warnings"]
    )
    await cluster.run_check()
    assert cluster.get_access(bob) == set()
    assert cluster.get_access(pat) is None


async def test_posix_group_membership_is_matched_by_unique_uid_attribute_not_by_login_name(cluster):
    server = cluster.server
    bob, eve = server.add_person("bob"), server.add_person("eve")
    server.change(bob, "add", "mail", "robert")
    server.change(eve, "add", "mail", "bob")
    admins = server.add_group("admins", add_posix_group(server, "wheel", "bob"))
    await cluster.connect(full_schema=True, name_attribute="mail", admin_group=admins)
    assert cluster.get_access(await cluster.login(" ROBERT", make_password("bob"))) == {"admin"}
    assert cluster.get_access(await cluster.login("bob", make_password("eve"))) == set()
    server.change(eve, "add", "uid", "bob")
    assert cluster.get_access(await cluster.login("bob", make_password("eve"))) == set()


@pytest.mark.threat("T-162")
async def test_admin_is_demoted_if_group_membership_is_deleted_but_not_if_it_is_unreadable(cluster):
    server = cluster.server
    server.add_person("bob")
    await cluster.connect(
        full_schema=True, admin_group=(ops := add_posix_group(server, "ops", "bob"))
    )
    bob = await cluster.login("bob")
    server.restart(access="access to attrs=memberUid by * none")
    await cluster.run_check()
    assert cluster.get_access(bob) == {"admin"}
    server.restart()
    server.change(ops, "delete", "memberUid")
    await cluster.run_check()
    assert cluster.get_access(bob) == set()


async def test_empty_group_can_be_configured_and_filled_later(cluster):
    bob = cluster.server.add_person("bob")
    staff, later = cluster.server.add_group("staff", bob), cluster.server.add_group("later")
    for settings in (
        {"required_groups": [staff, later]},
        {"admin_group": later},
        {"required_groups": [later], "admin_group": later},
    ):
        warnings = (await cluster.connect(**settings, remove_restrictions=True))["warnings"]
        assert any("finds no person in the group cn=later" in warning for warning in warnings)
    cluster.server.change(later, "add", "member", bob)
    assert cluster.get_access(await cluster.login("bob")) == {"admin"}


async def test_warning_about_an_empty_posix_group_gives_working_steps_to_enable_logins(cluster):
    cluster.server.add_person("bob")
    later = add_posix_group(cluster.server, "later")
    (warning,) = (await cluster.connect(required_groups=[later]))["warnings"]
    assert "add a member and run `strongroom sign-on set` with --full-schema" in warning
    cluster.server.change(later, "add", "memberUid", "bob")
    await cluster.connect(required_groups=[later], full_schema=True)
    assert cluster.get_access(await cluster.login("bob")) == set()


async def test_configuring_an_ldap_group_that_contains_no_users_gives_a_warning(cluster):
    server = cluster.server
    bob = server.add_person("bob")
    empty = server.add_group("empty", f"uid=gone,{PEOPLE}")
    groups = (empty, server.add_group("outer", empty), add_posix_group(server, "old", "gone"), bob)
    for group in groups:
        preview = await cluster.connect(full_schema=True, required_groups=[group], dry_run=True)
        (warning,) = preview["warnings"]
        assert f"finds no person in the group {group}" in warning
    for number, group in enumerate(groups):
        await cluster.add_team(f"t{number}", group)
    warnings = (await cluster.connect())["warnings"]
    assert len(warnings) == 4
    assert await cluster.run_check() == warnings
    server.change(empty, "add", "member", bob)
    assert len(await cluster.run_check()) == 2


async def test_group_dn_with_extra_spaces_is_refused_and_error_shows_the_correct_spelling(cluster):
    group = cluster.server.add_group("a b", cluster.server.add_person("bob"))
    with pytest.raises(InvalidRequest, match=f"name it '{group}'"):
        await cluster.connect(required_groups=[group.replace(" ", "  ")])


async def test_ldap_group_can_be_configured_even_if_its_members_cannot_all_be_listed(
    cluster, monkeypatch
):
    server = cluster.server
    gone = [f"uid=gone{number},{PEOPLE}" for number in range(10 * samples.SAMPLE_SIZE)]
    server.add_person("carol")
    large = server.add_group(
        "large", *gone, server.add_person("bob"), add_posix_group(server, "ops", "carol")
    )
    await cluster.connect(admin_group=large)
    await cluster.login("carol")
    assert "--full-schema" in (await cluster.run_check())[0]
    monkeypatch.setattr(connection, "RESPONSE_BYTES", 4000)
    await cluster.connect(admin_group=large)
    empty = server.add_group("empty")
    preview = await cluster.connect(admin_group=large, required_groups=[empty], dry_run=True)
    assert "no person in the group cn=empty" in " ".join(preview["warnings"])
    server.restart(access="access to attrs=member by users search")
    await cluster.connect(admin_group=large)
    assert cluster.get_access(await cluster.login("bob")) == {"admin"}


async def test_dry_run_of_new_settings_lists_users_who_would_lose_access_but_revokes_nobody(
    cluster,
):
    server = cluster.server
    staff = server.add_group(
        "staff", server.add_person("bob"), server.add_person("dan", server.add_unit("guests"))
    )
    server.add_person("carol")
    await cluster.connect()
    logins = [await cluster.login(name) for name in ("bob", "carol", "dan")]
    for dry_run, expected in ((True, [set()] * 3), (False, [set(), None, None])):
        response = await cluster.connect(
            required_groups=[staff], person_filter="(!(uid=d*))", dry_run=dry_run
        )
        assert [warning.rpartition(": ")[2] for warning in response["warnings"]] == ["carol", "dan"]
        assert "the settings exclude it" in response["warnings"][1]
        await cluster.run_check()
        assert [cluster.get_access(login) for login in logins] == expected


@pytest.mark.threat("T-195")
@pytest.mark.control("T-195", without="cluster/features/sign_on/ldap/subjects.py::_name_scope")
@pytest.mark.parametrize("changed", ["id_attribute", "base"])
@pytest.mark.parametrize("is_scoped", [True, False])
async def test_changing_the_ldap_search_base_or_id_attribute_allows_no_account_takeover(
    cluster, monkeypatch, changed, is_scoped
):
    """After such a change, a different user may have the id that an account is linked to."""
    if not is_scoped:
        monkeypatch.setattr(subjects, "_name_scope", lambda *_: "")
    server = cluster.server
    add_account(server, "bob", number=1, gid=2)
    add_account(server, "eve", number=2, gid=1)
    add_account(server, "eve", number=1, unit=(unit := server.add_unit("other")))
    settings = {"full_schema": True, "id_attribute": "uidNumber", "base": PEOPLE}
    await cluster.connect(**settings)
    await cluster.login("bob")
    await cluster.connect(**settings | {changed: unit if changed == "base" else "gidNumber"})
    operator = (await cluster.login("eve"))["name"]
    if is_scoped:
        assert operator == "eve"
    else:
        assert operator == "bob"


@pytest.mark.threat("T-195")
async def test_changing_the_ldap_user_filter_allows_no_account_takeover(
    cluster,
):
    """The new filter may match a different user with the id that an account is linked to."""
    add_account(cluster.server, "bob")
    await cluster.connect(person_filter="uid=bob", id_attribute="uidNumber")
    bob = await cluster.login("bob")
    add_account(cluster.server, "eve")
    await cluster.connect(person_filter="uid=eve", id_attribute="uidNumber")
    with pytest.raises(PermissionDenied):
        await cluster.login("eve")
    with pytest.raises(Conflict, match="same id"):
        await cluster.look_up("eve")
    await cluster.run_check()
    assert cluster.get_access(bob) is None


async def test_admin_can_relink_an_operator_to_their_ldap_entry_after_the_id_attribute_changes(
    cluster,
):
    add_account(cluster.server, "bob")
    await cluster.connect(full_schema=True)
    before = await cluster.login("bob")
    assert (await cluster.connect(full_schema=True, id_attribute="entryuuid"))["warnings"] == []
    (warning,) = (await cluster.connect(full_schema=True, id_attribute="homeDirectory"))["warnings"]
    assert "operator admit NAME --subject" in warning
    await cluster.run_check()
    assert cluster.get_access(before) is None
    with pytest.raises(PermissionDenied, match="operator admit bob"):
        await cluster.login("bob")
    await cluster.sign_on.admit(
        cluster.context(), "bob", subject=(await cluster.look_up("bob"))["subject"]
    )
    after = await cluster.login("bob")
    assert after["name"] == "bob"
    assert await cluster.run_check() == []
    assert cluster.get_access(after) == set()


async def test_wrong_ldap_user_filter_or_id_attribute_setting_is_refused(cluster):
    add_account(cluster.server, "bob")
    for text in ("(uid=a", "uid", " ", "(&)x", "(!" * 500, "(uid=\\zz)", "(uid=nobody)"):
        with pytest.raises(InvalidRequest, match="--person-filter"):
            await cluster.connect(person_filter=text)
    for name in ("a b", "mail", "objectClass"):
        with pytest.raises(InvalidRequest, match="--id-attribute"):
            await cluster.connect(full_schema=True, id_attribute=name)


async def test_user_lookup_stops_with_an_error_once_the_maximum_number_of_groups_is_exceeded(
    cluster, monkeypatch
):
    monkeypatch.setattr(memberships, "MAX_GROUPS", 3)
    monkeypatch.setattr(memberships, "_MEMBERS_PER_SEARCH", 1)
    server = cluster.server
    bob = server.add_person("bob")
    first, second = server.add_group("a", bob), server.add_group("b", bob)
    for number in range(7):
        server.add_group(f"club{number}", first)
    await cluster.connect()
    with pytest.raises(Unavailable, match="over 3 groups"):
        await cluster.look_up("bob")
    server.stop()
    log = server.process.text()
    assert "nentries=4" in log
    assert f"(member={first})" in log
    assert f"(member={second})" not in log


async def test_forgotten_person_filter_lets_nobody_in(cluster):
    cluster.server.add_person("pat")
    cluster.server.add_person("bob")
    await cluster.connect(person_filter="(!(uid=bob))")
    with pytest.raises(Conflict, match="--person-filter"):
        await cluster.connect()
    with pytest.raises(PermissionDenied):
        await cluster.login("bob")
    await cluster.connect(remove_restrictions=True)
    assert (await cluster.login("bob"))["role"] == "member"
