"""Tests the manager's batch imports, and its limits on comparing values."""

import asyncio
from base64 import b64encode

import msgspec
import pytest

from strongroom.cluster.control.operations.secrets import NewSecret
from strongroom.cluster.control.requests import Decision
from strongroom.cluster.control.rules.secrets import comparisons
from strongroom.cluster.features.audit_reports.operations import AuditFilter, AuditQuery
from strongroom.cluster.features.events.operations import EventFilter, Events
from strongroom.cluster.features.imports.manager import operations as imports
from strongroom.cluster.features.imports.manager.entries import Entry
from strongroom.cluster.features.imports.manager.operations import Imports
from strongroom.cluster.protocol.api.imports import MAX_MISSES
from strongroom.cluster.protocol.api.labels import LabelChange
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

RED = {"team": "red"}


def build_imports(lab):
    return Imports(lab.requests, lab.secrets)


def build_secret(name, value=b"hunter2", labels=RED, confine=()):
    return NewSecret.checked(
        name, labels, SecretBytes(value), confine=confine, imported_from=b"env"
    )


async def create_secrets(lab, *secrets, by=DEPLOYER):
    return await build_imports(lab).create(lab.context(by), secrets)


async def rotate_secrets(lab, *names, by=DEPLOYER):
    versions = [Entry(name, SecretBytes(b"new")) for name in names]
    return await build_imports(lab).rotate(lab.context(by), versions)


async def compare(lab, by=DEPLOYER, **values):
    entries = [Entry(name, SecretBytes(value)) for name, value in values.items()]
    return (await build_imports(lab).compare(lab.context(by), entries, remember=False)).body


async def is_same(lab, value, by=DEPLOYER):
    return (await compare(lab, by, db=value))["same"] == ["db"]


async def miss(lab, times):
    for number in range(times):
        await is_same(lab, b"guess %d" % number)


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


async def test_checking_a_guess_of_a_secret_value_is_audited_but_emits_no_event(lab):
    await create_secrets(lab, build_secret("db"), build_secret("web"))
    await compare(lab, db=b"guess", web=b"hunter2")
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
    await compare(lab, db=b"guess", web=b"hunter2")
    for name, count in (("db", 1), ("web", 1), ("db-2", 0), ("different", 0)):
        wanted = AuditFilter(action="secret.compare", resource=f"secret/{name}")
        found = await AuditQuery(lab.requests).read(AUDITOR, wanted)
        assert len(found["entries"]) == count, name


@pytest.mark.threat("T-175")
async def test_keyed_hashes_of_imported_values_appear_in_no_response_or_audit_entry(lab):
    shown = [
        (await create_secrets(lab, build_secret("db"))).body,
        await compare(lab, db=b"hunter2"),
        await compare(lab, db=b"guess"),
        lab.secrets.inspect(ADMIN, "db"),
        lab.versions.list(ADMIN, "db"),
        await AuditQuery(lab.requests).read(AUDITOR, AuditFilter()),
    ]
    record = lab.view.secret_by_name("db").record
    text = msgspec.json.encode(shown).decode() + repr(record)
    assert not [
        encoded
        for digest in (record.last_import.digest, *record.primary.misses.digests)
        for encoded in (digest.hex(), b64encode(digest).decode(), repr(digest))
        if encoded in text
    ]


@pytest.mark.threat("T-175")
@pytest.mark.control("T-175", without="cluster/control/rules/secrets/comparisons.py::may_compare")
async def test_only_those_who_control_a_secret_may_check_a_guess_of_its_value(lab, monkeypatch):
    """Others get the same answer as for a secret that does not exist, and use up no guesses."""
    await create_secrets(lab, build_secret("db"))
    assert await is_same(lab, b"hunter2", by=ADMIN)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"team": "blue"}))
    results = (await compare(lab, db=b"hunter2", absent=b"x"))["secrets"]
    assert [result["verdict"] for result in results] == ["forbidden", "forbidden"]
    await miss(lab, MAX_MISSES + 1)
    assert await is_same(lab, b"hunter2", by=ADMIN)
    monkeypatch.setattr(imports, "may_compare", lambda *_: True)
    assert await is_same(lab, b"hunter2")


@pytest.mark.threat("T-176")
@pytest.mark.control("T-176", without="cluster/control/rules/secrets/comparisons.py::is_exhausted")
async def test_limit_on_wrong_guesses_of_a_secret_value_is_shared_by_all_managers(
    lab, stores, monkeypatch
):
    await create_secrets(lab, build_secret("db"))
    second = ControlLab(stores, await stores.open("m2", "b2"))
    wrong = [b"guess %d" % number for number in range(2 * MAX_MISSES)]
    await asyncio.gather(*(is_same((lab, second)[n % 2], guess) for n, guess in enumerate(wrong)))
    details = [detail for _, detail in await list_audit_entries(lab, "secret.compare")]
    assert details.count("different: db") == MAX_MISSES
    restarted = ControlLab(stores, await stores.open("m1", "b3"))
    assert not await is_same(restarted, b"hunter2")
    monkeypatch.setattr(comparisons, "is_exhausted", lambda _secret: False)
    assert await is_same(restarted, b"hunter2")


@pytest.mark.threat("T-176")
async def test_each_correct_guess_of_a_secret_value_is_committed_in_its_own_transaction(lab):
    """If a correct guess could share a transaction with others, it could overtake queued wrong
    guesses, and be confirmed before they reach the limit.
    """
    await create_secrets(lab, build_secret("db"))
    results = await asyncio.gather(*(compare(lab, db=b"hunter2") for _ in range(MAX_MISSES + 1)))
    assert all(result["same"] == ["db"] for result in results)
    assert len({result["revision"] for result in results}) == len(results)


async def test_same_wrong_value_counts_once(lab):
    await create_secrets(lab, build_secret("db"))
    for _ in range(3):
        await miss(lab, MAX_MISSES - 1)
    assert await is_same(lab, b"hunter2")


async def test_last_miss_that_is_allowed_can_be_stored(lab):
    await create_secrets(lab, build_secret("db"))
    await miss(lab, MAX_MISSES - 1)
    for _run in ("dry", "real"):
        assert (await compare(lab, db=b"new"))["secrets"][0]["verdict"] == "changed"
    assert (await rotate_secrets(lab, "db")).body["secrets"][0]["version"] == 2
    assert await is_same(lab, b"new")


@pytest.mark.threat("T-176")
async def test_after_the_limit_neither_the_value_nor_an_earlier_miss_is_recognised(lab):
    await create_secrets(lab, build_secret("db"))
    await miss(lab, MAX_MISSES)
    for value in (b"hunter2", b"guess 0", b"other"):
        assert (await compare(lab, db=value))["secrets"] == [{"name": "db", "verdict": "exhausted"}]


@pytest.mark.parametrize("way_on", ["rotate", "named import"])
async def test_entering_the_current_value_lifts_the_limit_without_a_new_version(lab, way_on):
    await create_secrets(lab, build_secret("db", b"new"))
    await miss(lab, MAX_MISSES + 1)
    with pytest.raises(Conflict, match="strongroom secret rotate db"):
        await rotate_secrets(lab, "db")
    value = SecretBytes(b"new")
    if way_on == "rotate":
        await lab.secrets.rotate(lab.context(DEPLOYER), "db", value)
    else:
        await build_imports(lab).rotate(lab.context(DEPLOYER), [Entry("db", value, is_named=True)])
    assert await is_same(lab, b"new")
    assert lab.view.secret_by_name("db").record.primary.number == 1


@pytest.mark.threat("T-176")
async def test_refused_rotations_count_as_guesses(lab):
    """An entry that may be stale is refused unless it is the current value, which is an answer."""
    await lab.secrets.create(lab.context(DEPLOYER), "db", RED, SecretBytes(b"first"))
    await lab.secrets.rotate(lab.context(DEPLOYER), "db", SecretBytes(b"new"))
    for number in range(MAX_MISSES):
        guess = Entry("db", SecretBytes(b"guess %d" % number))
        with pytest.raises(Conflict):
            await build_imports(lab).rotate(lab.context(DEPLOYER), [guess])
    with pytest.raises(Conflict):
        await rotate_secrets(lab, "db")


async def test_retry_of_a_rotation_gets_the_first_response(lab):
    await create_secrets(lab, build_secret("db"))
    context, entries = lab.context(DEPLOYER), [Entry("db", SecretBytes(b"new"))]
    first, second = [await build_imports(lab).rotate(context, entries) for _ in range(2)]
    assert first.body == second.body
    assert len(await list_audit_entries(lab, "secret.compare")) == 1


async def test_import_of_the_current_value_adds_no_version(lab):
    await lab.secrets.create(lab.context(DEPLOYER), "db", RED, SecretBytes(b"new"))
    (row,) = (await rotate_secrets(lab, "db")).body["secrets"]
    assert (row["version"], row["unchanged"]) == (1, True)
    assert lab.secrets.inspect(ADMIN, "db")["versions"][0]["imported"]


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
