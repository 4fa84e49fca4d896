"""Logins with a name and password, against a real store and OpenLDAP."""

import asyncio
import dataclasses

import pytest

from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.features.sign_on.admission import Admission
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
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.directory import GROUPS, PEOPLE, READER_PASSWORD, SUFFIX, make_password
from tests.servers.features.sign_on.ldap.directory_cluster import ADDRESS, ADMIN, DirectoryCluster

REFUSED = "does not accept this name and password"


async def test_nested_groups_map_to_teams_even_if_ldap_server_cannot_resolve_nesting(cluster):
    server = cluster.server
    bob = server.add_person("bob")
    inner = server.add_group("frontend", bob)
    outer = server.add_group("web", inner)
    server.change(inner, "add", "member", outer)  # a cycle
    for condition in (f"(memberOf={inner})", f"(member:1.2.840.113556.1.4.1941:={bob})"):
        done = server.tool("ldapsearch", "-LLL", "-b", SUFFIX, condition)
        assert done.returncode == 0
        assert done.stdout == ""
    await cluster.connect()
    await cluster.add_team("web", "CN=Web, OU=Groups, DC=example, DC=org")
    shown = await cluster.look_up("bob")
    assert shown["entry"] == bob
    assert shown["groups"] == [inner, outer]
    assert shown["teams"] == ["web"]
    assert shown["operator"] == "bob"
    assert shown["refusal"] is None
    assert cluster.get_access(await cluster.login("bob")) == {"web"}


async def test_nested_groups_are_followed_up_to_maximum_depth(cluster):
    chain = [cluster.server.add_person("bob")]
    for level in range(memberships.MAX_DEPTH + 1):
        chain.append(cluster.server.add_group(f"level{level}", chain[-1]))
    await cluster.connect()
    assert set((await cluster.login("bob"))["groups"]) == set(chain[1:-1])


async def test_group_with_same_name_in_another_organizational_unit_grants_no_rights(cluster):
    server = cluster.server
    admins = server.add_group("admins", server.add_person("carol"))
    server.add_group("admins", server.add_person("bob"), unit=server.add_unit("clubs"))
    await cluster.connect(admin_group=admins.upper())
    await cluster.add_team("web", "admins")
    assert cluster.get_access(await cluster.login("carol")) == {"admin"}
    assert cluster.get_access(await cluster.login("bob")) == set()
    assert "match nobody in a directory: admins" in (await cluster.run_check())[0]


async def test_only_members_of_a_required_group_can_log_in(cluster):
    staff = cluster.server.add_group("staff", cluster.server.add_person("carol"))
    cluster.server.add_person("bob")
    await cluster.connect(required_groups=[staff])
    await cluster.login("carol")
    with pytest.raises(PermissionDenied, match=staff):
        await cluster.login("bob")
    assert staff in (await cluster.look_up("bob"))["refusal"]


@pytest.mark.threat("T-158")
async def test_an_empty_password_is_refused_before_any_connection(cluster):
    bob = cluster.server.add_person("bob")
    await cluster.connect()
    cluster.server.restart(settings="allow bind_anon_dn")
    assert cluster.server.tool("ldapwhoami", "-D", bob, "-w", "").returncode == 0
    cluster.server.stop()
    with pytest.raises(PermissionDenied, match=REFUSED):
        await cluster.login("bob", "")
    with pytest.raises(InvalidRequest, match="user name"):
        await cluster.login("", "")
    with pytest.raises(InvalidRequest, match="reader needs"):
        await cluster.connect(reader_password="")


@pytest.mark.threat("T-158")
@pytest.mark.control(
    "T-158", without="cluster/features/sign_on/ldap/connection.py::Connection.bind"
)
async def test_login_requires_a_name_that_matches_exactly_one_ldap_user_and_the_correct_password(
    cluster, monkeypatch
):
    server = cluster.server
    server.add_person("u1190")
    server.add_person("twin")
    server.add_person("twin", server.add_unit("other"))
    await cluster.connect()
    assert "dn: uid=u1190" in server.tool("ldapsearch", "-b", SUFFIX, "(uid=u119*)").stdout
    for name, password in (
        *((name, make_password("u1190")) for name in ("u119*", "*", "x)(uid=u1190", "u119\\30")),
        ("twin", make_password("twin")),
        ("strongroom", READER_PASSWORD),
        ("u1190", make_password("u1190").strip()),
    ):
        with pytest.raises(PermissionDenied, match=REFUSED):
            await cluster.login(name, password)
    with pytest.raises(Conflict, match="2 people"):
        await cluster.look_up("twin")
    with pytest.raises(NotFound, match="finds nobody"):
        await cluster.look_up("u119*")
    bind = Connection.bind

    async def unchecked(*arguments):
        await bind(*arguments)
        return True

    monkeypatch.setattr(Connection, "bind", unchecked)
    assert (await cluster.login("u1190", "wrong"))["name"] == "u1190"


def run_before_certifying(monkeypatch, interruption):
    certify = Admission.certify

    async def interrupted(*arguments):
        await interruption()
        return await certify(*arguments)

    monkeypatch.setattr(Admission, "certify", interrupted)


async def test_login_succeeds_if_the_periodic_check_stores_a_warning_meanwhile(
    cluster, monkeypatch
):
    cluster.server.add_person("bob")
    await cluster.connect()
    await cluster.add_team("typo", f"cn=wbe,{GROUPS}")
    run_before_certifying(monkeypatch, cluster.run_check)
    assert cluster.get_access(await cluster.login("bob")) == set()


async def test_login_fails_if_the_ldap_settings_change_meanwhile(cluster, monkeypatch):
    cluster.server.add_person("bob")
    await cluster.connect()
    run_before_certifying(monkeypatch, lambda: cluster.connect(base=PEOPLE))
    with pytest.raises(Conflict, match="replaced just now"):
        await cluster.login("bob")


async def test_renamed_ldap_user_still_logs_in_as_the_same_operator(cluster):
    server = cluster.server
    dn = server.add_person("u1")
    await cluster.connect()
    first = await cluster.login(" U1 ", make_password("u1"))
    assert first["name"] == "u1"
    assert server.tool("ldapmodrdn", "-r", dn, "uid=married").returncode == 0
    await cluster.connect(urls=[server.start_tls_url], base=PEOPLE)
    assert (await cluster.login("married", make_password("u1")))["name"] == "u1"
    assert cluster.get_access(first) == set()
    server.add_person("u1")
    assert (await cluster.login("u1"))["name"].startswith("u1-")
    server.delete(dn)
    server.add_person("u1")
    with pytest.raises(PermissionDenied, match="another person"):
        await cluster.login("u1")
    server.add_person("ada")
    with pytest.raises(PermissionDenied, match="added by an admin"):
        await cluster.login("ada")


async def test_login_fails_if_size_limit_truncates_group_search(cluster):
    server = cluster.server
    server.apply("".join(server.describe_person(f"u{number}") for number in range(510)))
    member = f"objectClass: groupOfNames\nmember: uid=u1,{PEOPLE}"
    server.apply("".join(f"dn: cn=g{n},{GROUPS}\n{member}\n\n" for n in range(501)))
    await cluster.connect()
    reading = ("-D", server.reader, "-w", READER_PASSWORD, "-E", "pr=100/noprompt", "-b", PEOPLE)
    assert server.tool("ldapsearch", *reading, "uid").returncode == 4
    assert (await cluster.login("u509"))["name"] == "u509"
    with pytest.raises(Unavailable, match="cannot be used; ask an admin"):
        await cluster.login("u1")
    with pytest.raises(Unavailable, match="result 4, size limit exceeded"):
        await cluster.look_up("u1")


@pytest.mark.threat("T-159")
@pytest.mark.control("T-159", without="cluster/features/sign_on/ldap/failures.py::check_limits")
async def test_failed_login_limit_per_user_is_shared_between_managers(cluster, monkeypatch):
    bob, parts = cluster.server.add_person("bob"), cluster.parts
    await cluster.connect()
    second = UseCases.build(
        parts.store, "test.strongroom", "m2", parts.clock, parts.entropy, admits_managers=True
    )
    managers = cluster, DirectoryCluster(dataclasses.replace(parts, cases=second), cluster.server)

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
        await cluster.login("bob")
    assert cluster.server.count_binds(bob) == 5
    assert "too many failed logins" in (await cluster.look_up("bob"))["refusal"]
    monkeypatch.setattr(failures, "check_limits", lambda *_: None)
    await asyncio.gather(guess(1), return_exceptions=True)
    assert cluster.server.count_binds(bob) == 6


@pytest.mark.threat("T-159")
async def test_failed_login_limit_per_address_is_not_reset_by_success(cluster, monkeypatch):
    monkeypatch.setattr(failures, "MAX_PER_ADDRESS", 4)
    cluster.server.add_person("bob")
    await cluster.connect(max_failures=2)
    for number in range(4):
        await cluster.login("bob", address=f"2001:db8::{number}")
        with pytest.raises(PermissionDenied):
            await cluster.login("bob", "wrong", f"2001:db8::{number}")
    with pytest.raises(TooManyRequests, match="from this address"):
        await cluster.login("bob", address="2001:db8::99")
    await cluster.login("bob")
    cluster.parts.clock.advance(failures.PERIOD_S)
    await cluster.run_check()
    assert not cluster.parts.store.view.failed_logins.rows
    await cluster.login("bob", address="2001:db8::99")


@pytest.mark.threat("T-159")
async def test_failed_login_limit_does_not_reveal_which_names_exist(cluster):
    cluster.server.add_person("bob")
    await cluster.connect(max_failures=1)
    messages = {"bob": [], "nobody": []}
    for name in (*messages, *messages):
        with pytest.raises((PermissionDenied, TooManyRequests)) as refused:
            await cluster.login(name, "wrong")
        messages[name].append(refused.value.message)
    assert messages["bob"] == messages["nobody"]


@pytest.mark.threat("T-160")
@pytest.mark.control("T-160", without="cluster/protocol/secret_bytes.py::SecretBytes")
async def test_passwords_appear_in_no_response_audit_entry_or_login_record(cluster, monkeypatch):
    cluster.server.add_person("bob")
    parts, password = cluster.parts, make_password("bob")
    shown = [await cluster.connect(), await cluster.login("bob"), await cluster.look_up("bob")]
    for name, typed, address in (("bob", password + "x", ADDRESS), (password, "bob", "192.0.2.8")):
        with pytest.raises(PermissionDenied) as refused:
            await cluster.login(name, typed, address)
        shown.append(refused.value)
    view = parts.store.view
    directory = view.sign_on.values()[0].record.directory
    shown += [cluster.sign_on.show(ADMIN), parts.cases.refusals.take(), directory]
    assert "the directory refused the password: uid=bob" in repr(shown)
    assert "canary" not in repr(shown).lower()
    for table in (view.operators, view.failed_logins, view.requests):
        assert table.rows
        assert not any(b"canary" in encode(stored.record).lower() for stored in table.values())
    monkeypatch.setattr(SecretBytes, "__repr__", lambda self: repr(self.reveal()))
    assert READER_PASSWORD in repr(shown)


async def test_repeated_login_request_gets_the_same_certificate(cluster):
    cluster.server.add_person("bob")
    await cluster.connect()
    request = ("bob", SecretBytes(make_password("bob").encode()), make_csr(new_key()), ADDRESS)
    login = cluster.directory.login
    assert await login(*request) == await login(*request)


async def test_invalid_ldap_settings_are_refused_with_an_explanation_and_not_saved(cluster):
    cluster.server.add_person("bob")
    await cluster.connect()
    closed = f"ldaps://127.0.0.1:{find_free_ports(1)[0]}"
    for settings, reason in (
        ({"urls": [cluster.server.url, closed]}, f"{closed}: connection refused"),
        ({"urls": [cluster.server.start_tls_url.replace("ldap", "ldaps")]}, "usually has port 636"),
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
            await cluster.connect(**settings)
    await cluster.login("bob")


async def test_only_admins_may_look_up_ldap_users(cluster):
    with pytest.raises(PermissionDenied):
        await cluster.directory.test(Principal(None, "eve", Role.AUDITOR), "bob")


async def test_audit_log_keeps_separate_entries_for_refused_logins_of_different_users(cluster):
    staff = cluster.server.add_group("staff", cluster.server.add_person("bob"))
    cluster.server.add_person("carol")
    cluster.server.add_person("dave")
    await cluster.connect(required_groups=[staff])
    guesses = ((name, "wrong") for name in ("nobody", "no one", "bob", "bob", "carol"))
    for name, password in (*guesses, ("carol", None), ("dave", None)):
        with pytest.raises(PermissionDenied):
            await cluster.login(name, password)
    entries = cluster.parts.cases.refusals.take()
    assert [
        (entry.resource, entry.detail.partition(": ")[2], entry.count) for entry in entries
    ] == [
        ("operator", "", 2),
        ("operator", f"uid=bob,{PEOPLE}", 2),
        ("operator", f"uid=carol,{PEOPLE}", 1),
        ("operator/carol", "", 1),
        ("operator/dave", "", 1),
    ]
