"""Tests the validation and serialisation of health checks and update policies."""

import math

import msgspec
import pytest

from strongroom.cluster.api.bodies import convert_body
from strongroom.cluster.control.rules.services.specs import checked_health, checked_update
from strongroom.cluster.protocol.api.service_specs import HealthDraft, UpdateDraft
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.store.records.services import FailureAction, Health, UpdatePolicy

COMMAND = ("/bin/check", "--deep")


def test_default_is_no_health_check_and_the_default_update_policy() -> None:
    assert checked_health(None) is None
    assert checked_update(UpdateDraft()) == UpdatePolicy()


@pytest.mark.parametrize(
    ("draft", "health"),
    [
        (HealthDraft(command=COMMAND, retries=1), Health(command=COMMAND, retries=1)),
        (
            HealthDraft(url="http://localhost:8080/", interval_s=30.0),
            Health(url="http://localhost:8080/", interval_s=30.0),
        ),
        (HealthDraft(process=True, timeout_s=0.5), Health(process=True, timeout_s=0.5)),
    ],
)
def test_health_check_round_trips_through_its_api_representation(
    draft: HealthDraft, health: Health
):
    made = checked_health(draft)
    assert made == health
    assert checked_health(convert_body(msgspec.to_builtins(made), HealthDraft)) == health


def test_update_policy_round_trips_through_its_api_representation() -> None:
    draft = UpdateDraft(
        parallelism=2,
        delay_s=10.0,
        canary=1,
        monitor_s=30.0,
        patience_s=90.0,
        on_failure=FailureAction.ROLLBACK,
    )
    policy = checked_update(draft)
    assert policy == UpdatePolicy(2, 10.0, 1, 30.0, 90.0, FailureAction.ROLLBACK)
    assert convert_body(msgspec.to_builtins(policy), UpdateDraft) == draft


@pytest.mark.parametrize(
    ("draft", "why"),
    [
        (HealthDraft(), "one of command, url and process"),
        (HealthDraft(command=COMMAND, process=True), "one of command, url and process"),
        (HealthDraft(command=COMMAND, url="http://[::1]/"), "one of command, url and process"),
        (HealthDraft(command=("check",)), "absolute path"),
        (HealthDraft(command=("/bin/check", "a\0b")), "absolute path"),
        (HealthDraft(command=("/bin/check",) * 33), "at most 32 parts"),
        (HealthDraft(command=("/" + "x" * 4096,)), "4096 bytes"),
        (HealthDraft(url="https://127.0.0.1/"), "127.0.0.1"),
        (HealthDraft(url="http://10.0.0.1/"), "127.0.0.1"),
        (HealthDraft(process=True, interval_s=0.4), "interval .* from 0.5"),
        (HealthDraft(process=True, interval_s=3601), "interval .* to 3600"),
        (HealthDraft(process=True, interval_s=math.nan), "interval"),
        (HealthDraft(process=True, timeout_s=0), "timeout .* from 0.1"),
        (HealthDraft(process=True, timeout_s=301), "timeout .* to 300"),
        (HealthDraft(process=True, timeout_s=math.inf), "timeout"),
        (HealthDraft(process=True, retries=0), "retries .* from 1"),
        (HealthDraft(process=True, retries=101), "retries .* to 100"),
    ],
)
def test_invalid_health_checks_are_refused(draft: HealthDraft, why: str) -> None:
    with pytest.raises(InvalidRequest, match=why):
        checked_health(draft)


@pytest.mark.parametrize(
    ("draft", "why"),
    [
        (UpdateDraft(parallelism=-1), "parallelism"),
        (UpdateDraft(parallelism=10_001), "parallelism"),
        (UpdateDraft(canary=-1), "canary"),
        (UpdateDraft(canary=10_001), "canary"),
        (UpdateDraft(delay_s=-1), "delay"),
        (UpdateDraft(delay_s=86_401), "delay"),
        (UpdateDraft(monitor_s=-0.1), "monitor"),
        (UpdateDraft(monitor_s=math.nan), "monitor"),
        (UpdateDraft(patience_s=0.5), "patience"),
        (UpdateDraft(patience_s=math.inf), "patience"),
    ],
)
def test_invalid_update_policies_are_refused(draft: UpdateDraft, why: str) -> None:
    with pytest.raises(InvalidRequest, match=why):
        checked_update(draft)
