"""Values with marks: many secrets in one transaction, and who may compare a mark how often."""

import asyncio
from base64 import b64encode

import msgspec
import pytest

from strongroom.cluster.control.operations.secrets import NewSecret
from strongroom.cluster.control.requests import Decision
from strongroom.cluster.control.rules.secrets import value_marks
from strongroom.cluster.control.rules.secrets.value_marks import MAX_MISMATCHES, checked_mark
from strongroom.cluster.features.audit_reports.operations import AuditFilter, AuditQuery
from strongroom.cluster.features.events.operations import EventFilter, Events
from strongroom.cluster.features.imports.manager import operations as imports
from strongroom.cluster.features.imports.manager.operations import Imports, NewVersion
from strongroom.cluster.pki.value_mark import private_mark
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    Conflict,
    InvalidRequest,
    PermissionDenied,
    QuotaReached,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import FORMAT_2
from strongroom.cluster.store.records.members import ProjectRecord
from strongroom.cluster.store.steps import Remove
from tests.harness.components.stores import sqlite_lab
from tests.unit.control.fixtures import lab, stores
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, ControlLab

__all__ = ["lab", "stores"]  # fixtures

KEY = SecretBytes(b"the operator's key")
RED = {"team": "red"}


def mark(name, value):
    return checked_mark(private_mark(KEY, name, SecretBytes(value)))


def of(lab):
    return Imports(lab.requests, lab.secrets)


def new(name, value=b"hunter2", labels=RED, confine=()):
    marked = mark(name, value)
    return NewSecret.checked(name, labels, SecretBytes(value), confine=confine, mark=marked)


async def create(lab, *secrets, by=DEPLOYER):
    return await of(lab).create(lab.context(by), secrets)


async def rotate(lab, *names, by=DEPLOYER):
    versions = [NewVersion(name, SecretBytes(b"new"), mark(name, b"new")) for name in names]
    return await of(lab).rotate(lab.context(by), versions)


async def is_same(lab, value, by=DEPLOYER):
    result = await of(lab).compare(lab.context(by), [("db", mark("db", value))])
    return result.body["same"] == ["db"]


async def audited(lab, action):
    found = await AuditQuery(lab.requests).read(AUDITOR, AuditFilter(action=action))
    return [(one["resource"], one["detail"]) for one in found["entries"]]


async def test_secrets_share_a_transaction_and_each_has_its_audit_entry(lab):
    secrets = [new("db"), new("web", confine=["node.labels.zone==a"]), new("mail")]
    context = lab.context(DEPLOYER)
    first = await of(lab).create(context, secrets)
    assert [one["name"] for one in first.body["secrets"]] == ["db", "web", "mail"]
    assert len({one.mod_revision for one in lab.view.secrets.values()}) == 1
    assert (await of(lab).create(context, secrets)).body == first.body
    assert sorted(await audited(lab, "secret.create")) == [
        ("secret/db", ""),
        ("secret/mail", ""),
        ("secret/web", "confined to node.labels.zone==a"),
    ]


@pytest.mark.parametrize(
    ("others", "error"),
    [
        ([new("Taken")], AlreadyExists),
        ([new("web", labels={"team": "blue"})], PermissionDenied),
        ([new("DB")], InvalidRequest),
        ([new(f"n{number}") for number in range(32)], InvalidRequest),
        ([new("web"), new("mail")], QuotaReached),
    ],
)
async def test_one_refused_secret_keeps_all_of_its_request_out(lab, others, error):
    await lab.secret("taken")
    await lab.write(ProjectRecord(id="red", label="team=red", max_secrets=2, created_at=0.0))
    with pytest.raises(error):
        await create(lab, new("db"), *others)
    assert [one.record.name for one in lab.view.secrets.values()] == ["taken"]


async def test_rotations_share_a_transaction_unless_their_rollouts_are_large(lab, monkeypatch):
    await create(lab, new("db"), new("web"))
    await lab.service("app", "db", "web")
    await lab.join("n1")
    await lab.settle(lab.duty())
    rotated = (await rotate(lab, "db", "web")).body["secrets"]
    rollouts = [lab.view.rollouts.get(one["rollout"]) for one in rotated]
    assert [(one.record.name, len(one.record.targets)) for one in rollouts] == [
        ("db", 1),
        ("web", 1),
    ]
    assert len({one.mod_revision for one in rollouts}) == 1
    assert sorted(await audited(lab, "secret.rotate")) == [("secret/db", ""), ("secret/web", "")]
    monkeypatch.setattr(imports, "MAX_TARGETS", 0)
    with pytest.raises(Conflict, match="each by itself"):
        await rotate(lab, "db", "web")
    assert (await rotate(lab, "db")).body["secrets"][0]["version"] == 3


async def test_a_secret_of_another_team_keeps_all_rotations_out(lab):
    await create(lab, new("db"))
    await lab.secret("web", team="blue")
    with pytest.raises(PermissionDenied):
        await rotate(lab, "db", "web")
    assert [one.resource for one in lab.refusals.take()] == ["secret/web"]
    assert await is_same(lab, b"hunter2")


async def test_two_decisions_that_remove_one_record_are_refused(lab):
    """The store would take them for a broken invariant."""
    await create(lab, new("db"))
    removal = Decision([Remove(lab.view.secret_by_name("db"))], {})
    assert imports._collect_for_one_transaction([removal]) == [removal]
    with pytest.raises(Conflict):
        imports._collect_for_one_transaction([removal, removal])


async def test_a_mark_ends_when_its_version_is_no_longer_primary(lab):
    await create(lab, new("db"))
    await rotate(lab, "db")
    assert await is_same(lab, b"new") is True
    assert await is_same(lab, b"hunter2") is False
    await lab.versions.rollback(lab.context(DEPLOYER), "db", Rollback())
    assert not await is_same(lab, b"new")
    assert [one.mark for one in lab.view.secret_by_name("db").record.versions] == [None, None]


async def test_a_version_without_a_mark_gives_its_request_id_to_its_author(lab):
    context = lab.context(DEPLOYER)
    await lab.secrets.create(context, "db", RED, SecretBytes(b"hunter2"))
    marks = [("db", mark("db", b"hunter2")), ("absent", mark("absent", b"x"))]
    for by, ids in ((DEPLOYER, {"db": context.request_id}), (ADMIN, {})):
        body = (await of(lab).compare(lab.context(by), marks)).body
        assert body["same"] == []
        assert body["request_ids"] == ids


async def test_a_comparison_is_in_the_audit_and_is_no_event(lab):
    await create(lab, new("db"), new("web"))
    marks = [("db", mark("db", b"guess")), ("web", mark("web", b"hunter2"))]
    await of(lab).compare(lab.context(DEPLOYER), marks)
    assert await audited(lab, "secret.compare") == [("secret", "same: web; different: db")]
    lines = await Events(lab.requests).open(lambda: ADMIN, EventFilter.of(["secret"], [], []))
    assert [line["action"] async for line in lines if "action" in line] == ["create", "create"]


async def test_the_audit_of_a_secret_has_its_comparisons(lab):
    await create(lab, new("db"), new("web"), new("db-2"), new("different"))
    marks = [("db", mark("db", b"guess")), ("web", mark("web", b"hunter2"))]
    await of(lab).compare(lab.context(DEPLOYER), marks)
    for name, count in (("db", 1), ("web", 1), ("db-2", 0), ("different", 0)):
        wanted = AuditFilter(action="secret.compare", resource=f"secret/{name}")
        found = await AuditQuery(lab.requests).read(AUDITOR, wanted)
        assert len(found["entries"]) == count, name


async def test_a_store_of_format_2_takes_no_mark(tmp_path, seed):
    async with sqlite_lab(tmp_path, seed, FORMAT_2) as stores:
        lab = ControlLab(stores, await stores.open("m1"))
        await lab.initialise()
        await lab.secret("db")
        for refused in (
            create(lab, new("web")),
            rotate(lab, "db", by=ADMIN),
            of(lab).compare(lab.context(), []),
        ):
            with pytest.raises(Conflict, match="upgrade finish"):
                await refused


@pytest.mark.threat("T-175")
async def test_no_response_and_no_audit_entry_has_a_mark(lab):
    shown = [
        (await create(lab, new("db"))).body,
        (await of(lab).compare(lab.context(DEPLOYER), [("db", mark("db", b"hunter2"))])).body,
        lab.secrets.inspect(ADMIN, "db"),
        lab.versions.list(ADMIN, "db"),
        await AuditQuery(lab.requests).read(AUDITOR, AuditFilter()),
    ]
    record = lab.view.secret_by_name("db").record
    digest = record.primary.mark.digest
    text = msgspec.json.encode(shown).decode() + repr(record)
    assert not [
        one for one in (digest.hex(), b64encode(digest).decode(), repr(digest)) if one in text
    ]


@pytest.mark.threat("T-175")
@pytest.mark.control("T-175", without="cluster/control/rules/secrets/value_marks.py::may_compare")
async def test_a_stolen_key_tests_no_guess_without_its_operators_rights(lab, monkeypatch):
    """The thief is another operator; or is the importer, who has lost the secret since."""
    await create(lab, new("db"))
    assert await is_same(lab, b"hunter2")
    assert not await is_same(lab, b"hunter2", by=ADMIN)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"team": "blue"}))
    assert not await is_same(lab, b"hunter2")
    monkeypatch.setattr(imports, "may_compare", lambda *_: True)
    assert await is_same(lab, b"hunter2")
    assert await is_same(lab, b"hunter2", by=ADMIN)


@pytest.mark.threat("T-176")
@pytest.mark.control(
    "T-176", without="cluster/control/rules/secrets/value_marks.py::MAX_MISMATCHES"
)
async def test_parallel_guesses_at_two_managers_share_one_limit(lab, stores, monkeypatch):
    await create(lab, new("db"))
    second = ControlLab(stores, await stores.open("m2", "b2"))
    wrong = [b"guess %d" % number for number in range(2 * MAX_MISMATCHES)]
    await asyncio.gather(*(is_same((lab, second)[n % 2], one) for n, one in enumerate(wrong)))
    details = [detail for _, detail in await audited(lab, "secret.compare")]
    assert details.count("different: db") == MAX_MISMATCHES
    restarted = ControlLab(stores, await stores.open("m1", "b3"))
    assert not await is_same(restarted, b"hunter2")
    monkeypatch.setattr(value_marks, "MAX_MISMATCHES", 1_000)
    assert await is_same(restarted, b"hunter2")


@pytest.mark.threat("T-176")
async def test_a_right_guess_takes_its_turn_like_a_wrong_one(lab):
    """If matches could share a transaction, a right guess would pass those that wait."""
    await create(lab, new("db"))
    marks = [("db", mark("db", b"hunter2"))]
    results = await asyncio.gather(
        *(of(lab).compare(lab.context(DEPLOYER), marks) for _ in range(MAX_MISMATCHES + 1))
    )
    assert all(one.body["same"] == ["db"] for one in results)
    assert len({one.body["revision"] for one in results}) == len(results)
