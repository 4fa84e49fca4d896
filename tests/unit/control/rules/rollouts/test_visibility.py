"""An agent's error message about a service is hidden from other teams that share its secret."""

import dataclasses

import msgspec
import pytest

from strongroom.cluster.control.operations.exposure import Exposure
from strongroom.cluster.control.operations.rollouts import RolloutStatus
from strongroom.cluster.control.rules.rollouts import visibility
from strongroom.cluster.control.rules.secrets.ownership import describe_overruling
from strongroom.cluster.features.events.operations import Events
from strongroom.cluster.manager.reporting import object_findings
from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.protocol.api.service_specs import HealthDraft, UpdateDraft
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.notices import NO_FILES
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.task_states import NoticeCode
from strongroom.cluster.store.records.deliveries import (
    RolloutKind,
    RolloutRecord,
    RolloutState,
    RolloutTarget,
)
from strongroom.cluster.store.records.members import Level
from strongroom.cluster.store.records.services import FailureAction, TaskVolume, task_id
from strongroom.cluster.store.steps import Create, Write
from tests.unit.control.lab import ADMIN, AUDITOR
from tests.unit.control.rules.owners import BLUE, RED, add_teams
from tests.unit.features.events.reading import read_events

CANARY = "reds-own"
TEXT = f"cannot render {CANARY}.conf: secret {CANARY} has no value; run `update --add {CANARY}`"
CHECK = HealthDraft(command=["/bin/check"])
CASES = {
    "files, all at once": ({}, {"error": TEXT}),
    "files, paused": ({"health": CHECK, "update": UpdateDraft(parallelism=1)}, {"error": TEXT}),
    "files, rolled back": (
        {"health": CHECK, "update": UpdateDraft(on_failure=FailureAction.ROLLBACK)},
        {"error": TEXT},
    ),
    "health": ({"health": CHECK}, {"healthy": False, "health_detail": TEXT}),
    "notice": (
        {},
        {
            "notice_codes": (NoticeCode.NOT_NOTIFIED,),
            "on_change_error": TEXT,
            "volumes": (TaskVolume(CANARY, (CANARY,), TEXT),),
        },
    ),
}


async def fail_rotation(lab, settings, report):
    """Rotate a secret of team blue that a service of team red uses, make that service fail, and
    return the rollout's id. `settings` configures the service, and `report` has the task status
    fields that describe its failure.
    """
    await add_teams(lab)
    await lab.create_secret("db", **BLUE)
    node = await lab.join("n1")
    service = await lab.create_service("trial", "db", labels=RED, **settings)
    duty = lab.duty()
    await lab.run_rounds(duty)
    await lab.report_mounted("trial", node, {"db": 1})
    response = await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"new"))
    for _ in range(4):
        await lab.run_rounds(duty)
        await lab.report_mounted("trial", node, {"db": 1 if "error" in report else 2})
        status = lab.view.task_statuses[task_id(service.record.id, node)].record
        await lab.write(msgspec.structs.replace(status, **report))
    await lab.run_rounds(duty)
    return response.body["rollout"]


def read_rollouts(lab, principal, rollout_id):
    status = RolloutStatus(lab.requests)
    progress = status.inspect(principal, rollout_id)
    status.add_wait(principal, progress)
    return str([progress, status.list(principal)])


async def read_other_reports(lab, principal):
    finders = (
        object_findings.failing_services,
        object_findings.paused_rollouts,
        object_findings.failed_rotations,
    )
    return str(
        [
            [list(find(lab.view, principal)) for find in finders],
            await Exposure(lab.requests).where(principal, "db"),
            lab.secrets.inspect(principal, "db"),
            await read_events(Events(lab.requests), None, principal),
        ]
    )


@pytest.mark.threat("T-207")
@pytest.mark.parametrize("case", CASES)
async def test_agents_error_text_is_shown_only_to_operators_who_see_the_service(lab, case):
    rollout_id = await fail_rotation(lab, *CASES[case])
    blue = lab.principal(Kind.OPERATOR, "ann", "1")
    assert CANARY not in read_rollouts(lab, blue, rollout_id) + await read_other_reports(lab, blue)
    red = dataclasses.replace(blue, grants={**blue.grants, ("team", "red"): Level.VIEW})
    for principal in (red, ADMIN, AUDITOR):
        assert TEXT in read_rollouts(lab, principal, rollout_id)
        assert CANARY in await read_other_reports(lab, principal)


@pytest.mark.control("T-207", without="cluster/control/rules/rollouts/visibility.py::hide_error")
async def test_without_redaction_a_rollout_reveals_the_names_of_another_teams_objects(
    lab, monkeypatch
):
    rollout_id = await fail_rotation(lab, *CASES["files, paused"])
    blue = lab.principal(Kind.OPERATOR, "ann", "1")
    assert CANARY not in read_rollouts(lab, blue, rollout_id)
    monkeypatch.setattr(visibility, "hide_error", lambda task: task.error)
    assert CANARY in read_rollouts(lab, blue, rollout_id)


OTHER = "another team's service"
HIDDEN = f"{OTHER} on n1: its agent reports an error"
REST = "further details are shown only to admins and auditors"
OVERRULE = describe_overruling("db")


def read_reasons(lab, principal, rollout_id):
    status = RolloutStatus(lab.requests)
    listed = (found for found in status.list(principal)["rollouts"] if found["id"] == rollout_id)
    return {status.inspect(principal, rollout_id)["reason"], next(listed)["reason"]}


@pytest.mark.threat("T-207")
@pytest.mark.parametrize("words", ["left behind: ", "it cannot be rolled back: ", "pay on n1: "])
async def test_agents_error_that_resembles_a_managers_sentence_is_hidden_too(lab, words):
    settings, _ = CASES["files, paused"]
    rollout_id = await fail_rotation(lab, settings, {"error": f"no value; {words}{CANARY}"})
    blue = lab.principal(Kind.OPERATOR, "ann", "1")
    assert read_reasons(lab, blue, rollout_id) == {f"{HIDDEN}; {OVERRULE}"}


async def store_old_reason(lab, reason):
    """Store a rollout of team blue's secret as 0.9.0 did. Blue has `pay`, and red has `trial`."""
    await add_teams(lab)
    await lab.create_secret("db", **BLUE)
    node = await lab.join("n1")
    services = [await lab.create_service("trial", "db", labels=RED)]
    services.append(await lab.create_service("pay", "db", labels=BLUE))
    rollout = RolloutRecord(
        id="old",
        what=RolloutKind.ROTATE,
        name="db",
        secret_id=lab.view.secret_by_name("db").record.id,
        targets=tuple(RolloutTarget(service.record.id, node) for service in services),
        started_at=1.0,
        started_by="ann",
        finished_at=2.0,
        state=RolloutState.FAILED,
        reason=reason,
    )
    await lab.store.commit(Write((Create(rollout),)))


@pytest.mark.threat("T-207")
@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ("paused by ann",) * 2,
        ("taken back by ann; not back yet: pay on n1, and 2 more",) * 2,
        ("pay on n1: unhealthy: refused",) * 2,
        (f"trial on n1: {TEXT}; pay on n1: a", f"{HIDDEN}; pay on n1: a; {REST}"),
        (f"trial on n1: {CANARY}\nmore; and 2 more", f"{HIDDEN}; and 2 more"),
        (f"trial on n1: unhealthy: {CANARY}; {OVERRULE}", f"{OTHER} on n1: unhealthy; {OVERRULE}"),
        (
            f"trial on n1: {NO_FILES}; left behind: pay on n1, trial on n1",
            f"{OTHER} on n1: {NO_FILES}; left behind: pay on n1, {OTHER} on n1",
        ),
        (
            f"pay on n1: a; the way back failed: trial on n1: {CANARY}",
            f"pay on n1: a; the way back failed: {HIDDEN}",
        ),
        (f"trial on n1: a; it cannot be rolled back: {CANARY}", f"{HIDDEN}; {REST}"),
        (f"trial on n1: a; left behind: {CANARY}", f"{HIDDEN}; {REST}"),
        (f"trial on n1: a; paused by {CANARY}", f"{HIDDEN}; {REST}"),
        (f"removed-{CANARY} on n1: {TEXT}", REST),
        (f"a wording that no release had: {CANARY}", REST),
    ],
)
async def test_other_teams_see_only_the_recognised_parts_of_an_old_reason(lab, stored, shown):
    await store_old_reason(lab, stored)
    blue = lab.principal(Kind.OPERATOR, "ann", "1")
    assert read_reasons(lab, blue, "old") == {REST}
    await upgrade_store(lab.store, "m1", lab.clock.now_s())
    converted = lab.view.rollouts["old"]
    assert read_reasons(lab, blue, "old") == {shown}
    assert read_reasons(lab, ADMIN, "old") == {stored}
    await upgrade_store(lab.store, "m1", lab.clock.now_s())
    assert lab.view.rollouts["old"] is converted
