"""Which operator a person is, also after a change of the provider or of the client."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.features.sign_on import identity
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied
from strongroom.cluster.store.records.members import NOT_ADMITTED, Person
from tests.servers.features.sign_on.scene import scene

__all__ = ["scene"]
BOB = "bob-example.org"


async def name_of(scene, subject, email, **claims):
    claims = {"email_verified": True, **claims}
    return (await scene.login("x", sub=subject, email=email, **claims))["name"]


async def admit(scene, name, subject=""):
    return (await scene.sign_on.admit(scene.context(), name, subject=subject)).body


async def test_addresses_that_shorten_alike_get_their_own_operators_and_keep_them(scene):
    long = "x" * 70
    emails = ["a-b@example.org", "a+b@example.org", "a@b-example.org", "иван@example.org"]
    emails += ["пётр@example.org", f"{long}1@example.org", f"{long}2@example.org", "иван"]
    await scene.connect()
    names = [await name_of(scene, email, email) for email in emails]
    assert names[0] == "a-b-example.org"
    assert len(set(names)) == len(emails)
    assert "example.org" not in names
    assert [await name_of(scene, email, email) for email in emails] == names
    assert await scene.move() == []
    assert [await name_of(scene, f"new {one}", one) for one in emails[::-1]] == names[::-1]
    assert scene.operator(names[0]).person == Person(scene.provider.issuer, f"new {emails[0]}")
    assert len(scene.operator(names[0]).serials) == 1


@pytest.mark.threat("T-153")
@pytest.mark.control("T-153", without="cluster/features/sign_on/identity.py::_is_proven")
@pytest.mark.parametrize(
    ("before", "email", "after"),
    [
        (None, "bob@example.org", True),
        (True, "bob@example.org", None),
        (True, "Bob@example.org", True),
    ],
)
async def test_only_the_exact_verified_claim_hands_over(scene, monkeypatch, before, email, after):
    await scene.connect()
    await name_of(scene, "1", "bob@example.org", email_verified=before)
    assert bool(await scene.move()) == (before is None)
    assert await name_of(scene, "2", "bob+example@example.org") != BOB
    assert await name_of(scene, "3", "bob+example.org") != BOB
    with pytest.raises(PermissionDenied, match=f"operator admit {BOB} --subject=1"):
        await name_of(scene, "1", email, email_verified=after)
    monkeypatch.setattr(identity, "_is_proven", lambda operator, who: operator.id == who.name)
    assert await name_of(scene, "1", email, email_verified=after) == BOB


async def test_an_admin_hands_over_to_the_same_claim_or_to_a_subject(scene):
    await scene.connect()
    await scene.login("bob")
    await scene.login("carol")
    await scene.move()
    for _ in range(2):
        assert (await admit(scene, BOB))["handed_to"].endswith("as bob@example.org")
    assert scene.operator(BOB).serials == ()
    other = await name_of(scene, "other", "bob+example.org")
    assert other != BOB
    assert await name_of(scene, "1", "bob@example.org", email_verified=None) == BOB
    with pytest.raises(PermissionDenied, match="another person"):
        await name_of(scene, "2", "bob@example.org")
    with pytest.raises(Conflict, match="not removed"):
        await admit(scene, BOB)
    with pytest.raises(Conflict, match=f"is operator {other} already"):
        await admit(scene, "carol-example.org", "other")
    await admit(scene, "carol-example.org", "3")
    assert await name_of(scene, "3", "caroline@example.com") == "carol-example.org"


async def test_an_operator_of_an_earlier_release_keeps_their_name_and_needs_admission(scene):
    await scene.connect()
    for name in ("bob", "carol"):
        await scene.login(name, email_verified=True)
        await scene.rewrite(replace(scene.operator(f"{name}-example.org"), claim=None))
    assert (await scene.login("carol", email_verified=True))["name"] == "carol-example.org"
    (warning,) = await scene.move()
    assert warning.endswith(f": {BOB}")
    with pytest.raises(PermissionDenied, match="no verified claim"):
        await name_of(scene, "1", "bob@example.org")
    await admit(scene, BOB)
    assert await name_of(scene, "1", "bob@example.org") == BOB


async def test_who_was_removed_stays_out_at_a_new_provider(scene):
    await scene.connect()
    await name_of(scene, "1", "bob@example.org")
    await name_of(scene, "1", "robert@example.org")
    await scene.founded.cases.operators.remove(scene.context(), BOB)
    await scene.move()
    for is_verified in (True, None):
        with pytest.raises(PermissionDenied, match="was removed"):
            await name_of(scene, "2", "robert@example.org", email_verified=is_verified)


async def test_people_keep_their_operators_where_subjects_differ_by_client(scene):
    await scene.connect()
    await scene.login("bob", email_verified=True)
    await scene.login("carol", oid="c")
    await scene.login("dave", oid="d", email_verified=True)
    assert await scene.connect(client_id="new") == []
    assert (await scene.login("bob", aud="new", sub="1", email_verified=True))["name"] == BOB
    renamed = await scene.login("caroline", aud="new", sub="2", oid="c")
    assert renamed["name"] == "carol-example.org"
    with pytest.raises(PermissionDenied, match="operator admit"):
        await scene.login("dave", aud="new", sub="3", oid="another", email_verified=True)
    await scene.move(client_id="new")
    assert (await scene.login("mallory", aud="new", oid="c"))["name"] == "mallory-example.org"


async def test_the_advice_frees_a_person_who_got_a_second_operator(scene):
    await scene.connect()
    await scene.login("bob")
    await scene.move()
    second = await name_of(scene, "1", "robert@example.org")
    with pytest.raises(Conflict, match=f"operator rm {second}"):
        await admit(scene, BOB, "1")
    await scene.founded.cases.operators.remove(scene.context(), second)
    with pytest.raises(Conflict, match=f"first run `strongroom operator admit {second}`"):
        await admit(scene, BOB, "1")
    await admit(scene, second)
    await admit(scene, BOB, "1")
    assert await name_of(scene, "1", "robert@example.org") == BOB


async def test_who_waits_after_a_restore_is_not_told_that_they_were_removed(scene):
    await scene.connect()
    await scene.login("bob")
    await scene.rewrite(replace(scene.operator(BOB), removed_at=NOT_ADMITTED))
    with pytest.raises(PermissionDenied, match=f"suspended since a restore; .* admit {BOB}"):
        await scene.login("bob")
