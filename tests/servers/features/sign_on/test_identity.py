"""Mapping a provider's users to operators, also after the issuer or the client id changes."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.features.sign_on import identity
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied
from strongroom.cluster.store.records.members import NOT_ADMITTED, Person
from tests.servers.features.sign_on.provider_cluster import cluster

__all__ = ["cluster"]
BOB = "bob-example.org"


async def log_in_as(cluster, subject, email, **claims):
    claims = {"email_verified": True, **claims}
    return (await cluster.login("x", sub=subject, email=email, **claims))["name"]


async def admit(cluster, name, subject=""):
    return (await cluster.sign_on.admit(cluster.context(), name, subject=subject)).body


async def test_emails_that_map_to_the_same_name_get_separate_operator_accounts(cluster):
    long = "x" * 70
    emails = ["a-b@example.org", "a+b@example.org", "a@b-example.org", "иван@example.org"]
    emails += ["пётр@example.org", f"{long}1@example.org", f"{long}2@example.org", "иван"]
    await cluster.connect()
    names = [await log_in_as(cluster, email, email) for email in emails]
    assert names[0] == "a-b-example.org"
    assert len(set(names)) == len(emails)
    assert "example.org" not in names
    assert [await log_in_as(cluster, email, email) for email in emails] == names
    assert await cluster.change_issuer() == []
    # In reverse, so that the order of the logins cannot decide the names.
    for email, name in zip(reversed(emails), reversed(names), strict=True):
        assert await log_in_as(cluster, f"new {email}", email) == name
    assert cluster.get_operator(names[0]).person == Person(
        cluster.provider.issuer, f"new {emails[0]}"
    )
    assert len(cluster.get_operator(names[0]).serials) == 1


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
async def test_user_keeps_account_after_oidc_issuer_change_only_if_verified_email_is_the_same(
    cluster, monkeypatch, before, email, after
):
    await cluster.connect()
    await log_in_as(cluster, "1", "bob@example.org", email_verified=before)
    assert bool(await cluster.change_issuer()) == (before is None)
    assert await log_in_as(cluster, "2", "bob+example@example.org") != BOB
    assert await log_in_as(cluster, "3", "bob+example.org") != BOB
    with pytest.raises(PermissionDenied, match=f"operator admit {BOB} --subject=1"):
        await log_in_as(cluster, "1", email, email_verified=after)
    monkeypatch.setattr(identity, "_is_proven", lambda operator, who: operator.id == who.name)
    assert await log_in_as(cluster, "1", email, email_verified=after) == BOB


async def test_admin_can_relink_an_account_to_its_user_after_the_oidc_issuer_changes(cluster):
    await cluster.connect()
    await cluster.login("bob")
    await cluster.login("carol")
    await cluster.change_issuer()
    for _ in range(2):
        assert (await admit(cluster, BOB))["handed_to"].endswith("as bob@example.org")
    assert cluster.get_operator(BOB).serials == ()
    other = await log_in_as(cluster, "other", "bob+example.org")
    assert other != BOB
    assert await log_in_as(cluster, "1", "bob@example.org", email_verified=None) == BOB
    with pytest.raises(PermissionDenied, match="another person"):
        await log_in_as(cluster, "2", "bob@example.org")
    with pytest.raises(Conflict, match="not removed"):
        await admit(cluster, BOB)
    with pytest.raises(Conflict, match=f"is operator {other} already"):
        await admit(cluster, "carol-example.org", "other")
    await admit(cluster, "carol-example.org", "3")
    assert await log_in_as(cluster, "3", "caroline@example.com") == "carol-example.org"


async def test_account_with_no_verified_email_on_record_needs_approval_after_an_issuer_change(
    cluster,
):
    await cluster.connect()
    for name in ("bob", "carol"):
        await cluster.login(name, email_verified=True)
        await cluster.replace_operator(
            replace(cluster.get_operator(f"{name}-example.org"), claim=None)
        )
    assert (await cluster.login("carol", email_verified=True))["name"] == "carol-example.org"
    (warning,) = await cluster.change_issuer()
    assert warning.endswith(f": {BOB}")
    with pytest.raises(PermissionDenied, match="no verified claim"):
        await log_in_as(cluster, "1", "bob@example.org")
    await admit(cluster, BOB)
    assert await log_in_as(cluster, "1", "bob@example.org") == BOB


async def test_removed_operator_cannot_log_in_at_new_issuer(cluster):
    await cluster.connect()
    await log_in_as(cluster, "1", "bob@example.org")
    await log_in_as(cluster, "1", "robert@example.org")
    await cluster.parts.cases.operators.remove(cluster.context(), BOB)
    await cluster.change_issuer()
    for is_verified in (True, None):
        with pytest.raises(PermissionDenied, match="was removed"):
            await log_in_as(cluster, "2", "robert@example.org", email_verified=is_verified)


async def test_users_keep_their_accounts_when_a_new_client_id_changes_their_oidc_subjects(cluster):
    await cluster.connect()
    await cluster.login("bob", email_verified=True)
    await cluster.login("carol", oid="c")
    await cluster.login("dave", oid="d", email_verified=True)
    assert await cluster.connect(client_id="new") == []
    assert (await cluster.login("bob", aud="new", sub="1", email_verified=True))["name"] == BOB
    renamed = await cluster.login("caroline", aud="new", sub="2", oid="c")
    assert renamed["name"] == "carol-example.org"
    with pytest.raises(PermissionDenied, match="operator admit"):
        await cluster.login("dave", aud="new", sub="3", oid="another", email_verified=True)
    await cluster.change_issuer(client_id="new")
    assert (await cluster.login("mallory", aud="new", oid="c"))["name"] == "mallory-example.org"


async def test_error_messages_guide_an_admin_through_fixing_a_duplicate_account(
    cluster,
):
    await cluster.connect()
    await cluster.login("bob")
    await cluster.change_issuer()
    second = await log_in_as(cluster, "1", "robert@example.org")
    with pytest.raises(Conflict, match=f"operator rm {second}"):
        await admit(cluster, BOB, "1")
    await cluster.parts.cases.operators.remove(cluster.context(), second)
    with pytest.raises(Conflict, match=f"first run `strongroom operator admit {second}`"):
        await admit(cluster, BOB, "1")
    await admit(cluster, second)
    await admit(cluster, BOB, "1")
    assert await log_in_as(cluster, "1", "robert@example.org") == BOB


async def test_login_refused_after_a_backup_restore_says_how_to_reactivate_the_account(cluster):
    await cluster.connect()
    await cluster.login("bob")
    await cluster.replace_operator(replace(cluster.get_operator(BOB), removed_at=NOT_ADMITTED))
    with pytest.raises(PermissionDenied, match=f"suspended since a restore; .* admit {BOB}"):
        await cluster.login("bob")
