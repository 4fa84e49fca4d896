"""Tests the manager's batch imports, and its limits on comparing marks.

A mark is a keyed digest of a value, by which a repeated import recognises unchanged values.
"""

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
from strongroom.cluster.store.records.members import ProjectRecord
from strongroom.cluster.store.records.secrets import RotationSchedule
from strongroom.cluster.store.steps import Remove
from tests.unit.control.fixtures import lab, stores
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, ControlLab

__all__ = ["lab", "stores"]  # fixtures

KEY = SecretBytes(b"the operator's key")
RED = {"team": "red"}


def compute_mark(name, value):
    return checked_mark(private_mark(KEY, name, SecretBytes(value)))


def build_imports(lab):
    return Imports(lab.requests, lab.secrets)


def build_secret(name, value=b"hunter2", labels=RED, confine=()):
    marked = compute_mark(name, value)
    return NewSecret.checked(name, labels, SecretBytes(value), confine=confine, mark=marked)


async def create_secrets(lab, *secrets, by=DEPLOYER):
    return await build_imports(lab).create(lab.context(by), secrets)


async def rotate_secrets(lab, *names, by=DEPLOYER):
    versions = [NewVersion(name, SecretBytes(b"new"), compute_mark(name, b"new")) for name in names]
    return await build_imports(lab).rotate(lab.context(by), versions)


async def is_same(lab, value, by=DEPLOYER):
    result = await build_imports(lab).compare(lab.context(by), [("db", compute_mark("db", value))])
    return result.body["same"] == ["db"]


async def list_audit_entries(lab, action):
    found = await AuditQuery(lab.requests).read(AUDITOR, AuditFilter(action=action))
    return [(entry["resource"], entry["detail"]) for entry in found["entries"]]


async def test_batch_create_is_one_transaction_with_an_audit_entry_per_secret(lab):
    secrets = [
        build_secret("db"),
        build_secret("web", confine=["node.labels.zone==a"]),
        build_secret("mail"),
    ]
    context = lab.context(DEPLOYER)
    first = await build_imports(lab).create(context, secrets)
    assert [secret["name"] for secret in first.body["secrets"]] == ["db", "web", "mail"]
    assert len({secret.mod_revision for secret in lab.view.secrets.values()}) == 1
    assert (await build_imports(lab).create(context, secrets)).body == first.body
    assert sorted(await list_audit_entries(lab, "secret.create")) == [
        ("secret/db", ""),
        ("secret/mail", ""),
        ("secret/web", "confined to node.labels.zone==a"),
    ]


@pytest.mark.parametrize(
    ("others", "error"),
    [
        ([build_secret("Taken")], AlreadyExists),
        ([build_secret("web", labels={"team": "blue"})], PermissionDenied),
        ([build_secret("DB")], InvalidRequest),
        ([build_secret(f"n{number}") for number in range(32)], InvalidRequest),
        ([build_secret("web"), build_secret("mail")], QuotaReached),
    ],
)
async def test_batch_create_stores_nothing_if_one_secret_is_refused(lab, others, error):
    await lab.create_secret("taken")
    await lab.write(ProjectRecord(id="red", label="team=red", max_secrets=2, created_at=0.0))
    with pytest.raises(error):
        await create_secrets(lab, build_secret("db"), *others)
    assert [secret.record.name for secret in lab.view.secrets.values()] == ["taken"]


async def test_batch_of_secrets_is_rotated_in_a_single_transaction(lab, monkeypatch):
    """A batch that affects too many tasks for one transaction is refused instead."""
    await create_secrets(lab, build_secret("db"), build_secret("web"))
    await lab.create_service("app", "db", "web")
    await lab.join("n1")
    await lab.run_rounds(lab.duty())
    rotated = (await rotate_secrets(lab, "db", "web")).body["secrets"]
    rollouts = [lab.view.rollouts.get(secret["rollout"]) for secret in rotated]
    assert [(rollout.record.name, len(rollout.record.targets)) for rollout in rollouts] == [
        ("db", 1),
        ("web", 1),
    ]
    assert len({rollout.mod_revision for rollout in rollouts}) == 1
    assert sorted(await list_audit_entries(lab, "secret.rotate")) == [
        ("secret/db", ""),
        ("secret/web", ""),
    ]
    monkeypatch.setattr(imports, "MAX_TARGETS", 0)
    with pytest.raises(Conflict, match="each by itself"):
        await rotate_secrets(lab, "db", "web")
    assert (await rotate_secrets(lab, "db")).body["secrets"][0]["unchanged"]


async def test_batch_rotate_changes_nothing_if_one_secret_is_another_teams(lab):
    await create_secrets(lab, build_secret("db"))
    await lab.create_secret("web", team="blue")
    with pytest.raises(PermissionDenied):
        await rotate_secrets(lab, "db", "web")
    assert [refusal.resource for refusal in lab.refusals.take()] == ["secret/web"]
    assert await is_same(lab, b"hunter2")


async def test_batch_that_removes_the_same_record_twice_is_refused(lab):
    """The store treats removing a record twice in one transaction as an internal error. Such a
    batch must be refused as an ordinary conflict before it reaches the store.
    """
    await create_secrets(lab, build_secret("db"))
    removal = Decision([Remove(lab.view.secret_by_name("db"))], {})
    assert imports._collect_for_one_transaction([removal]) == [removal]
    with pytest.raises(Conflict):
        imports._collect_for_one_transaction([removal, removal])


async def test_hash_of_an_imported_value_is_deleted_once_the_value_is_no_longer_current(lab):
    await create_secrets(lab, build_secret("db"))
    await rotate_secrets(lab, "db")
    assert await is_same(lab, b"new") is True
    assert await is_same(lab, b"hunter2") is False
    await lab.versions.rollback(lab.context(DEPLOYER), "db", Rollback())
    assert not await is_same(lab, b"new")
    assert [version.mark for version in lab.view.secret_by_name("db").record.versions] == [
        None,
        None,
    ]


async def test_only_the_creator_of_a_secret_is_told_the_id_of_the_creating_request(lab):
    context = lab.context(DEPLOYER)
    await lab.secrets.create(context, "db", RED, SecretBytes(b"hunter2"))
    marks = [("db", compute_mark("db", b"hunter2")), ("absent", compute_mark("absent", b"x"))]
    for by, ids in ((DEPLOYER, {"db": context.request_id}), (ADMIN, {})):
        body = (await build_imports(lab).compare(lab.context(by), marks)).body
        assert body["same"] == []
        assert body["request_ids"] == ids


async def test_checking_a_guess_of_a_secret_value_is_audited_but_emits_no_event(lab):
    await create_secrets(lab, build_secret("db"), build_secret("web"))
    marks = [("db", compute_mark("db", b"guess")), ("web", compute_mark("web", b"hunter2"))]
    await build_imports(lab).compare(lab.context(DEPLOYER), marks)
    assert await list_audit_entries(lab, "secret.compare") == [
        ("secret", "same: web; different: db")
    ]
    lines = await Events(lab.requests).open(lambda: ADMIN, EventFilter.of(["secret"], [], []))
    assert [line["action"] async for line in lines if "action" in line] == ["create", "create"]


async def test_audit_log_filtered_by_secret_includes_attempts_to_guess_the_value(lab):
    await create_secrets(
        lab,
        build_secret("db"),
        build_secret("web"),
        build_secret("db-2"),
        build_secret("different"),
    )
    marks = [("db", compute_mark("db", b"guess")), ("web", compute_mark("web", b"hunter2"))]
    await build_imports(lab).compare(lab.context(DEPLOYER), marks)
    for name, count in (("db", 1), ("web", 1), ("db-2", 0), ("different", 0)):
        wanted = AuditFilter(action="secret.compare", resource=f"secret/{name}")
        found = await AuditQuery(lab.requests).read(AUDITOR, wanted)
        assert len(found["entries"]) == count, name


@pytest.mark.threat("T-175")
async def test_keyed_hashes_of_imported_values_appear_in_no_response_or_audit_entry(lab):
    shown = [
        (await create_secrets(lab, build_secret("db"))).body,
        (
            await build_imports(lab).compare(
                lab.context(DEPLOYER), [("db", compute_mark("db", b"hunter2"))]
            )
        ).body,
        lab.secrets.inspect(ADMIN, "db"),
        lab.versions.list(ADMIN, "db"),
        await AuditQuery(lab.requests).read(AUDITOR, AuditFilter()),
    ]
    record = lab.view.secret_by_name("db").record
    digest = record.primary.mark.digest
    text = msgspec.json.encode(shown).decode() + repr(record)
    assert not [
        encoded
        for encoded in (digest.hex(), b64encode(digest).decode(), repr(digest))
        if encoded in text
    ]


@pytest.mark.threat("T-175")
@pytest.mark.control("T-175", without="cluster/control/rules/secrets/value_marks.py::may_compare")
async def test_only_the_operator_who_imported_a_secret_may_check_a_guess_of_its_value(
    lab, monkeypatch
):
    """An operator who imported a secret may ask whether it still has a given value, by sending a
    keyed hash. Other operators, and an importer who has lost access, must get no confirmation even
    if they know the hash key. Otherwise they could test guesses.
    """
    await create_secrets(lab, build_secret("db"))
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
async def test_limit_on_wrong_guesses_of_a_secret_value_is_shared_by_all_managers(
    lab, stores, monkeypatch
):
    await create_secrets(lab, build_secret("db"))
    second = ControlLab(stores, await stores.open("m2", "b2"))
    wrong = [b"guess %d" % number for number in range(2 * MAX_MISMATCHES)]
    await asyncio.gather(*(is_same((lab, second)[n % 2], guess) for n, guess in enumerate(wrong)))
    details = [detail for _, detail in await list_audit_entries(lab, "secret.compare")]
    assert details.count("different: db") == MAX_MISMATCHES
    restarted = ControlLab(stores, await stores.open("m1", "b3"))
    assert not await is_same(restarted, b"hunter2")
    monkeypatch.setattr(value_marks, "MAX_MISMATCHES", 1_000)
    assert await is_same(restarted, b"hunter2")


@pytest.mark.threat("T-176")
async def test_each_correct_guess_of_a_secret_value_is_committed_in_its_own_transaction(lab):
    """An importer may ask whether a secret has a given value, but may be wrong only a few times. If
    a correct guess could share a transaction with others, it could overtake queued wrong guesses
    and be confirmed before they reach that limit.
    """
    await create_secrets(lab, build_secret("db"))
    marks = [("db", compute_mark("db", b"hunter2"))]
    results = await asyncio.gather(
        *(
            build_imports(lab).compare(lab.context(DEPLOYER), marks)
            for _ in range(MAX_MISMATCHES + 1)
        )
    )
    assert all(result.body["same"] == ["db"] for result in results)
    assert len({result.body["revision"] for result in results}) == len(results)


async def test_import_of_the_current_value_adds_no_version_and_renews_the_mark(lab):
    await lab.secrets.create(lab.context(DEPLOYER), "db", RED, SecretBytes(b"new"))
    (row,) = (await rotate_secrets(lab, "db")).body["secrets"]
    assert (row["version"], row["unchanged"]) == (1, True)
    assert await is_same(lab, b"new")


async def test_import_of_the_current_value_leaves_the_mark_of_another_operator(lab):
    await create_secrets(lab, build_secret("db", b"new"))
    version = NewVersion("db", SecretBytes(b"new"), checked_mark(bytes(32)))
    await build_imports(lab).rotate(lab.context(ADMIN), [version])
    assert await is_same(lab, b"new")


@pytest.mark.threat("T-176")
@pytest.mark.parametrize("value", [b"new", b"old"], ids=["right", "wrong"])
async def test_batch_that_fits_the_quota_only_with_a_right_guess_is_refused(lab, value):
    await create_secrets(lab, build_secret("db", value), build_secret("own", b"old"))
    await lab.write(ProjectRecord(id="reds", label="team=red", max_bytes=9, created_at=0.0))
    with pytest.raises(QuotaReached):
        await rotate_secrets(lab, "db", "own")


async def test_import_gives_no_value_to_a_secret_with_a_hook(lab):
    await create_secrets(lab, build_secret("db"))
    schedule = RotationSchedule(0.0, "hex", hook="party")
    secret = lab.view.secret_by_name("db").record
    await lab.write(msgspec.structs.replace(secret, schedule=schedule))
    with pytest.raises(Conflict):
        await rotate_secrets(lab, "db", by=ADMIN)
