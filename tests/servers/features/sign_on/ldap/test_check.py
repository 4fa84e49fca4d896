"""The periodic check ends the access of leavers, and of nobody else."""

import asyncio
import shutil

import pytest

from strongroom.cluster.features.sign_on.ldap import check
from strongroom.cluster.features.sign_on.ldap.reader import Reader
from strongroom.cluster.manager.duties import Duties
from strongroom.cluster.manager.features import FEATURES
from strongroom.cluster.protocol.errors import PermissionDenied
from tests.harness.servers.directory import GROUPS, PEOPLE, SUFFIX, Slapd

LOCK = "pwdAccountLockedTime"


@pytest.fixture
async def office(scene):
    """bob and carol are in team web through a nested group, and dan is an admin."""
    server = scene.server
    bob, carol, dan = map(server.add_person, ("bob", "carol", "dan"))
    web = server.add_group("web", server.add_group("frontend", bob, carol))
    await scene.connect(admin_group=server.add_group("admins", dan), required_groups=[web])
    await scene.add_team("web", web)
    logins = {name: await scene.login(name) for name in ("bob", "carol", "dan")}
    return lambda: {name: scene.access(login) for name, login in logins.items()}


UNCHANGED = {"bob": {"web"}, "carol": {"web"}, "dan": {"admin"}}
BOB = f"uid=bob,{PEOPLE}"
LEAVING = {
    "deleted": lambda server: server.delete(BOB),
    "disabled": lambda server: server.change(BOB, "add", LOCK, "000001010000Z"),
    "not-required": lambda server: server.change(f"cn=frontend,{GROUPS}", "delete", "member", BOB),
}


@pytest.mark.parametrize(
    ("feature_duties", "expected"),
    [(FEATURES.duties, UNCHANGED | {"bob": None}), ({}, dict.fromkeys(UNCHANGED))],
    ids=["with the feature", "without it"],
)
async def test_the_holder_of_the_duties_leaves_no_leaver_access(
    scene, office, feature_duties, expected
):
    scene.server.delete(BOB)
    store, cases = scene.founded.store, scene.founded.cases
    others = [stored for stored in store.view.operators.values() if not stored.record.person]
    duties = Duties(
        store.engine,
        store,
        cases.own,
        scene.founded.clock,
        cases.manager_id,
        feature_duties=feature_duties,
    )
    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        running = group.create_task(duties.run())
        while office() != expected:  # noqa: ASYNC110  # the duty has no event
            await asyncio.sleep(0.02)
        running.cancel()
    assert others
    assert all(store.view.operators[stored.record.id] == stored for stored in others)


@pytest.mark.threat("T-161")
@pytest.mark.control("T-161", without="cluster/features/sign_on/ldap/check.py::apply_verdict")
@pytest.mark.parametrize("how", LEAVING)
async def test_a_leaver_loses_access_at_the_next_check(scene, office, how, monkeypatch):
    LEAVING[how](scene.server)
    with monkeypatch.context() as patch:
        patch.setattr(check, "apply_verdict", lambda _sign_on, operator, *_: operator)
        await scene.check()
        assert office() == UNCHANGED
    (finding,) = await scene.check()
    assert "ended the access of bob;" in finding
    assert office() == UNCHANGED | {"bob": None}
    with pytest.raises(PermissionDenied):
        await scene.login("bob")


async def test_who_is_enabled_again_signs_on_again_but_old_certificates_stay_refused(scene, office):
    LEAVING["disabled"](scene.server)
    await scene.check()
    assert (await scene.test("bob"))["refusal"] == "the account is disabled"
    scene.server.change(BOB, "delete", LOCK)
    assert scene.access(await scene.login("bob")) == {"web"}
    assert await scene.check() == []
    assert office()["bob"] is None


async def test_a_lockout_by_wrong_passwords_and_a_move_end_nothing(scene, office):
    scene.server.change(f"uid=carol,{PEOPLE}", "add", LOCK, "20260101000000Z")
    unit = scene.server.add_unit("berlin")
    assert scene.server.tool("ldapmodrdn", "-s", unit, f"uid=dan,{PEOPLE}", "uid=d").returncode == 0
    scene.server.change(f"cn=admins,{GROUPS}", "add", "member", f"uid=d,{unit}")
    assert await scene.check() == []
    assert office() == UNCHANGED
    revision = scene.founded.store.view.revision
    await scene.check()
    assert scene.founded.store.view.revision == revision
    scene.server.delete(f"uid=d,{unit}")  # the last person of that unit
    await scene.check()
    assert office() == UNCHANGED | {"dan": None}


async def test_roles_and_teams_follow_the_groups_without_a_login(scene, office):
    server, dan = scene.server, f"uid=dan,{PEOPLE}"
    server.change(f"cn=admins,{GROUPS}", "replace", "member", f"uid=carol,{PEOPLE}")
    server.change(f"cn=web,{GROUPS}", "add", "member", dan)
    ops = server.add_group("ops", BOB)
    await scene.add_team("ops", ops.upper())
    assert await scene.check() == []
    assert office() == {"bob": {"web", "ops"}, "carol": {"admin"}, "dan": {"web"}}
    server.delete(ops)
    (finding,) = await scene.check()
    assert f"finds no group {ops}" in finding
    assert office()["bob"] == {"web"}


BLIND = {
    "everything": "access to * by * none",
    "people": f'access to dn.children="{PEOPLE}" by * none',
    "unit": f'access to dn.subtree="{PEOPLE}" by * none',
    "uuid": "access to attrs=entryUUID by * none",
    "groups": f'access to dn.subtree="{GROUPS}" by * none',
    "members": "access to attrs=member by * none",
}


@pytest.mark.threat("T-162")
@pytest.mark.parametrize("hidden", BLIND)
async def test_a_reader_without_rights_removes_nobody(scene, office, hidden):
    scene.server.add_person("visible", scene.server.add_unit("other"))
    may_bind = "access to attrs=userPassword by anonymous auth"
    scene.server.restart(access=f"{may_bind}\n{BLIND[hidden]}")
    findings = await scene.check()
    assert "bob, carol" in findings[0]
    assert office() == UNCHANGED
    scene.server.restart()
    assert await scene.check() == []
    assert office() == UNCHANGED


@pytest.mark.threat("T-162")
@pytest.mark.control(
    "T-162", without="cluster/features/sign_on/ldap/reader.py::Reader.proves_person_gone"
)
async def test_absence_alone_would_remove_everybody(scene, office, monkeypatch):
    scene.server.restart(access=BLIND["people"])
    reading = ("-D", scene.server.reader, "-w", scene.server.draft().reader_password)
    done = scene.server.tool("ldapsearch", *reading, "-LLL", "-b", SUFFIX, "(uid=bob)")
    assert done.returncode == 0
    assert done.stdout == ""
    await scene.check()
    assert office() == UNCHANGED

    async def always(*_):
        return True

    monkeypatch.setattr(Reader, "proves_person_gone", always)
    await scene.check()
    assert office() == dict.fromkeys(UNCHANGED)


@pytest.mark.threat("T-162")
async def test_a_directory_that_fails_removes_nobody_until_it_is_back(scene, office):
    server = scene.server
    LEAVING["deleted"](server)
    server.change(server.reader, "replace", "userPassword", "changed")
    assert "refuses the reader's name or password" in (await scene.check())[0]
    server.stop()
    assert f"{server.url}: connection refused" in (await scene.check())[0]
    assert office() == UNCHANGED
    server.start()
    server.change(server.reader, "replace", "userPassword", server.draft().reader_password)
    assert "cannot be used" not in " ".join(await scene.check())
    assert office() == UNCHANGED | {"bob": None}


async def test_a_search_that_fails_for_one_person_holds_up_no_other(scene, office, monkeypatch):
    monkeypatch.setattr(check, "PEOPLE_PER_CONNECTION", 2)
    for number in range(3):
        scene.server.add_group(f"club{number}", f"uid=dan,{PEOPLE}")
    scene.server.restart(settings="sizelimit 3")
    LEAVING["deleted"](scene.server)
    assert "dan: a search ended with result 4" in (await scene.check())[0]
    assert office() == UNCHANGED | {"bob": None}


async def test_a_second_server_serves_logins_and_checks(scene, tmp_path):
    first, second = scene.server, Slapd(tmp_path / "second")
    _, carol = map(first.add_person, ("bob", "carol"))
    shutil.copy(first.directory / "data/data.mdb", second.directory / "data")
    try:
        second.restart()
        authorities = first.ca_file.read_text() + second.ca_file.read_text()
        await scene.connect(urls=[first.url, second.start_tls_url], authorities=authorities)
        login = await scene.login("carol")
        first.stop()
        assert scene.access(await scene.login("bob")) == set()
        second.delete(carol)
        await scene.check()
        assert scene.access(login) is None
    finally:
        second.stop()
