"""Who gets a certificate for a password: with a real store and OpenLDAP."""

import asyncio
import dataclasses

import pytest

from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.features.sign_on.ldap import failures, memberships
from strongroom.cluster.features.sign_on.ldap.connection import Connection
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    TooManyRequests,
    Unavailable,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.codec import encode
from tests.harness.network.ports import free_ports
from tests.harness.servers.directory import GROUPS, PEOPLE, READER_PASSWORD, SUFFIX, password_of
from tests.servers.features.sign_on.ldap.scene import ADDRESS, ADMIN, Scene

REFUSED = "does not accept this name and password"


async def test_nested_groups_become_teams_without_member_of_or_the_chain_rule(scene):
    server = scene.server
    bob = server.add_person("bob")
    inner = server.add_group("frontend", bob)
    outer = server.add_group("web", inner)
    server.change(inner, "add", "member", outer)  # a cycle
    for condition in (f"(memberOf={inner})", f"(member:1.2.840.113556.1.4.1941:={bob})"):
        done = server.tool("ldapsearch", "-LLL", "-b", SUFFIX, condition)
        assert done.returncode == 0
        assert done.stdout == ""
    await scene.connect()
    await scene.add_team("web", "CN=Web, OU=Groups, DC=example, DC=org")
    shown = await scene.test("bob")
    assert shown["entry"] == bob
    assert shown["groups"] == [inner, outer]
    assert shown["teams"] == ["web"]
    assert shown["operator"] == "bob"
    assert shown["refusal"] is None
    assert scene.access(await scene.login("bob")) == {"web"}


async def test_groups_count_up_to_a_depth(scene):
    chain = [scene.server.add_person("bob")]
    for level in range(memberships.MAX_DEPTH + 1):
        chain.append(scene.server.add_group(f"level{level}", chain[-1]))
    await scene.connect()
    assert set((await scene.login("bob"))["groups"]) == set(chain[1:-1])


async def test_a_group_of_the_same_name_in_another_unit_gives_nothing(scene):
    server = scene.server
    admins = server.add_group("admins", server.add_person("carol"))
    server.add_group("admins", server.add_person("bob"), unit=server.add_unit("clubs"))
    await scene.connect(admin_group=admins.upper())
    await scene.add_team("web", "admins")
    assert scene.access(await scene.login("carol")) == {"admin"}
    assert scene.access(await scene.login("bob")) == set()
    assert "match nobody in a directory: admins" in (await scene.check())[0]


async def test_only_people_of_a_required_group_sign_on(scene):
    staff = scene.server.add_group("staff", scene.server.add_person("carol"))
    scene.server.add_person("bob")
    await scene.connect(required_groups=[staff])
    await scene.login("carol")
    with pytest.raises(PermissionDenied, match=staff):
        await scene.login("bob")
    assert staff in (await scene.test("bob"))["refusal"]


@pytest.mark.threat("T-158")
async def test_an_empty_password_is_refused_before_any_connection(scene):
    bob = scene.server.add_person("bob")
    await scene.connect()
    scene.server.restart(settings="allow bind_anon_dn")
    assert scene.server.tool("ldapwhoami", "-D", bob, "-w", "").returncode == 0
    scene.server.stop()
    with pytest.raises(PermissionDenied, match=REFUSED):
        await scene.login("bob", "")
    with pytest.raises(InvalidRequest, match="user name"):
        await scene.login("", "")
    with pytest.raises(InvalidRequest, match="reader needs"):
        await scene.connect(reader_password="")


@pytest.mark.threat("T-158")
@pytest.mark.control(
    "T-158", without="cluster/features/sign_on/ldap/connection.py::Connection.bind"
)
async def test_only_the_password_of_exactly_one_entry_signs_on(scene, monkeypatch):
    server = scene.server
    server.add_person("u1190")
    server.add_person("twin")
    server.add_person("twin", server.add_unit("other"))
    await scene.connect()
    assert "dn: uid=u1190" in server.tool("ldapsearch", "-b", SUFFIX, "(uid=u119*)").stdout
    for name, password in (
        *((name, password_of("u1190")) for name in ("u119*", "*", "x)(uid=u1190", "u119\\30")),
        ("twin", password_of("twin")),
        ("strongroom", READER_PASSWORD),
        ("u1190", password_of("u1190").strip()),
    ):
        with pytest.raises(PermissionDenied, match=REFUSED):
            await scene.login(name, password)
    with pytest.raises(Conflict, match="2 people"):
        await scene.test("twin")
    with pytest.raises(NotFound, match="finds nobody"):
        await scene.test("u119*")
    bind = Connection.bind

    async def unchecked(*arguments):
        await bind(*arguments)
        return True

    monkeypatch.setattr(Connection, "bind", unchecked)
    assert (await scene.login("u1190", "wrong"))["name"] == "u1190"


async def test_name_and_operator_come_from_the_entry_and_survive_changes(scene):
    server = scene.server
    dn = server.add_person("u1")
    await scene.connect()
    first = await scene.login(" U1 ", password_of("u1"))
    assert first["name"] == "u1"
    assert server.tool("ldapmodrdn", "-r", dn, "uid=married").returncode == 0
    await scene.connect(urls=[server.start_tls_url], base=PEOPLE)
    assert (await scene.login("married", password_of("u1")))["name"] == "u1"
    assert scene.access(first) == set()
    server.add_person("u1")
    assert (await scene.login("u1"))["name"].startswith("u1-")
    server.delete(dn)
    server.add_person("u1")
    with pytest.raises(PermissionDenied, match="another person"):
        await scene.login("u1")
    server.add_person("ada")
    with pytest.raises(PermissionDenied, match="added by an admin"):
        await scene.login("ada")


async def test_the_size_limit_of_a_search_never_gives_part_of_the_groups(scene):
    server = scene.server
    server.apply("".join(server.describe_person(f"u{number}") for number in range(510)))
    member = f"objectClass: groupOfNames\nmember: uid=u1,{PEOPLE}"
    server.apply("".join(f"dn: cn=g{n},{GROUPS}\n{member}\n\n" for n in range(501)))
    await scene.connect()
    reading = ("-D", server.reader, "-w", READER_PASSWORD, "-E", "pr=100/noprompt", "-b", PEOPLE)
    assert server.tool("ldapsearch", *reading, "uid").returncode == 4
    assert (await scene.login("u509"))["name"] == "u509"
    with pytest.raises(Unavailable, match="cannot be used; ask an admin"):
        await scene.login("u1")
    with pytest.raises(Unavailable, match="result 4, size limit exceeded"):
        await scene.test("u1")


@pytest.mark.threat("T-159")
@pytest.mark.control("T-159", without="cluster/features/sign_on/ldap/failures.py::check_limits")
async def test_parallel_guesses_at_two_managers_share_the_limit_of_an_entry(scene, monkeypatch):
    bob, founded = scene.server.add_person("bob"), scene.founded
    await scene.connect()
    second = UseCases.build(
        founded.store, "test.strongroom", "m2", founded.clock, founded.entropy, admits_managers=True
    )
    managers = scene, Scene(dataclasses.replace(founded, cases=second), scene.server)

    async def guess(number):
        manager, name = managers[number % 2], " " * number + "BOB"
        csr, address = make_csr(new_key()), f"192.0.2.{number}"
        await manager.directory.login(name, SecretBytes(b"guess"), csr, address)

    errors = await asyncio.gather(*map(guess, range(12)), return_exceptions=True)
    assert sorted(type(error).__name__ for error in errors) == [
        *["PermissionDenied"] * 5,
        *["TooManyRequests"] * 7,
    ]
    with pytest.raises(TooManyRequests, match="for this name; try again in 15 min"):
        await scene.login("bob")
    assert scene.server.count_binds(bob) == 5
    assert "too many failed logins" in (await scene.test("bob"))["refusal"]
    monkeypatch.setattr(failures, "check_limits", lambda *_: None)
    await asyncio.gather(guess(1), return_exceptions=True)
    assert scene.server.count_binds(bob) == 6


@pytest.mark.threat("T-159")
async def test_an_address_is_limited_and_a_success_does_not_reset_it(scene, monkeypatch):
    monkeypatch.setattr(failures, "MAX_PER_ADDRESS", 4)
    scene.server.add_person("bob")
    await scene.connect(max_failures=2)
    for number in range(4):
        await scene.login("bob", address=f"2001:db8::{number}")
        with pytest.raises(PermissionDenied):
            await scene.login("bob", "wrong", f"2001:db8::{number}")
    with pytest.raises(TooManyRequests, match="from this address"):
        await scene.login("bob", address="2001:db8::99")
    await scene.login("bob")
    scene.founded.clock.advance(failures.PERIOD_S)
    await scene.check()
    assert not scene.founded.store.view.failed_logins.rows
    await scene.login("bob", address="2001:db8::99")


@pytest.mark.threat("T-159")
async def test_the_limit_does_not_tell_which_names_exist(scene):
    scene.server.add_person("bob")
    await scene.connect(max_failures=1)
    said = {"bob": [], "nobody": []}
    for name in (*said, *said):
        with pytest.raises((PermissionDenied, TooManyRequests)) as refused:
            await scene.login(name, "wrong")
        said[name].append(refused.value.message)
    assert said["bob"] == said["nobody"]


@pytest.mark.threat("T-160")
@pytest.mark.control("T-160", without="cluster/protocol/secret_bytes.py::SecretBytes")
async def test_no_password_is_recorded_and_the_readers_is_never_shown(scene, monkeypatch):
    scene.server.add_person("bob")
    founded, password = scene.founded, password_of("bob")
    shown = [await scene.connect(), await scene.login("bob"), await scene.test("bob")]
    for name, typed, address in (("bob", password + "x", ADDRESS), (password, "bob", "192.0.2.8")):
        with pytest.raises(PermissionDenied) as refused:
            await scene.login(name, typed, address)
        shown.append(refused.value)
    view = founded.store.view
    directory = view.sign_on.values()[0].record.directory
    shown += [scene.sign_on.show(ADMIN), founded.cases.refusals.take(), directory]
    assert "the directory refused the password: uid=bob" in repr(shown)
    assert "canary" not in repr(shown).lower()
    for table in (view.operators, view.failed_logins, view.requests):
        assert table.rows
        assert not any(b"canary" in encode(one.record).lower() for one in table.values())
    monkeypatch.setattr(SecretBytes, "__repr__", lambda self: repr(self.reveal()))
    assert READER_PASSWORD in repr(shown)


async def test_a_repeated_request_gets_the_same_certificate(scene):
    scene.server.add_person("bob")
    await scene.connect()
    request = ("bob", SecretBytes(password_of("bob").encode()), make_csr(new_key()), ADDRESS)
    login = scene.directory.login
    assert await login(*request) == await login(*request)


async def test_wrong_settings_are_refused_with_the_reason_and_change_nothing(scene):
    scene.server.add_person("bob")
    await scene.connect()
    closed = f"ldaps://127.0.0.1:{free_ports(1)[0]}"
    for settings, reason in (
        ({"urls": [scene.server.url, closed]}, f"{closed}: connection refused"),
        ({"urls": [scene.server.start_tls_url.replace("ldap", "ldaps")]}, "usually has port 636"),
        ({"reader_password": "wrong"}, "refuses the reader's name or password"),
        ({"base": "example.org"}, "--base takes a distinguished name"),
        ({"base": f"ou=staff,{SUFFIX}"}, "finds nobody with uid"),
        ({"preset": "ad"}, "finds nobody with sAMAccountName"),
        ({"name_attribute": "uid)(cn"}, "one attribute"),
        ({"name_attribute": "uidd"}, "finds nobody with uidd.*--name-attribute"),
        ({"admin_group": "admins"}, "--admin-group takes a distinguished name"),
        ({"required_groups": [f"cn=staff,{GROUPS}"]}, "finds no group"),
        ({"ttl_s": 1.0}, "5 minutes to 24 hours"),
    ):
        with pytest.raises(InvalidRequest, match=reason):
            await scene.connect(**settings)
    await scene.login("bob")


async def test_only_admins_look_people_up(scene):
    with pytest.raises(PermissionDenied):
        await scene.directory.test(Principal(None, "eve", Role.AUDITOR), "bob")


async def test_the_audit_does_not_merge_the_refusals_of_different_people(scene):
    staff = scene.server.add_group("staff", scene.server.add_person("bob"))
    scene.server.add_person("carol")
    scene.server.add_person("dave")
    await scene.connect(required_groups=[staff])
    guesses = ((name, "wrong") for name in ("nobody", "no one", "bob", "bob", "carol"))
    for name, password in (*guesses, ("carol", None), ("dave", None)):
        with pytest.raises(PermissionDenied):
            await scene.login(name, password)
    entries = scene.founded.cases.refusals.take()
    assert [(one.resource, one.detail.partition(": ")[2], one.count) for one in entries] == [
        ("operator", "", 2),
        ("operator", f"uid=bob,{PEOPLE}", 2),
        ("operator", f"uid=carol,{PEOPLE}", 1),
        ("operator/carol", "", 1),
        ("operator/dave", "", 1),
    ]
