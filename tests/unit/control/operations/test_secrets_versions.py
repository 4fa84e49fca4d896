"""Tests a secret's versions: rollback, pruning, overlap, expiry and listing."""

from typing import Any

import pytest
from structlog.testing import capture_logs

from strongroom.cluster.protocol.api.secrets import Prune, Rollback, VersionTerms
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidReference,
    InvalidRequest,
    PermissionDenied,
    SecretInUse,
    SecretNotFound,
    VersionNotFound,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import AUDITOR, DEPLOYER, ControlLab, build_service_draft
from tests.unit.control.operations.rotating import (
    OVERLAP,
    get_version_states,
    read_value,
    rotate,
    run_placement,
)

DAY_S = 86_400.0


@pytest.mark.parametrize(
    ("terms", "why"),
    [
        (VersionTerms(overlap_s=901), "version 1 lasts"),
        (VersionTerms(overlap_s=60, expires_in_s=59), "the new version lasts"),
        (VersionTerms(overlap_s=-1), "overlap lasts"),
        (VersionTerms(overlap_s=float("nan")), "overlap lasts"),
        (VersionTerms(expires_in_s=0), "passed already"),
        (VersionTerms(expires_in_s=float("inf")), "century"),
        (VersionTerms(expires_at="2025-12-31"), "passed already"),
        (VersionTerms(expires_at="soon"), "as 2027-01-31"),
        (VersionTerms(expires_in_s=1, expires_at="2027-01-01"), "one expiry"),
    ],
)
async def test_rotation_with_invalid_overlap_period_or_expiry_is_refused(
    lab: ControlLab, terms: VersionTerms, why: str
) -> None:
    await lab.secrets.create(
        lab.context(), "db", {}, SecretBytes(b"1"), VersionTerms(expires_in_s=900)
    )
    with pytest.raises(InvalidRequest, match=why):
        await rotate(lab, b"2", terms)
    assert get_version_states(lab) == {1: "primary"}


async def test_rollback_restores_the_previous_version_with_its_old_number(lab: ControlLab) -> None:
    await lab.create_secret("db", b"1")
    await rotate(lab, b"2")
    await run_placement(lab)
    response = await lab.versions.rollback(lab.context(), "db", Rollback())
    assert response.body["version"] == 1
    assert response.body["from_version"] == 2
    await run_placement(lab)
    assert get_version_states(lab) == {1: "primary", 2: "retired"}
    assert read_value(lab, 2) == b"2"
    await rotate(lab, b"3")
    assert get_version_states(lab)[3] == "primary", "numbers go on"


async def test_secret_rollback_starts_a_rollout(lab: ControlLab) -> None:
    node_id = await lab.join("n1")
    await lab.create_secret("db", b"1")
    await lab.create_service("web", "db")
    await run_placement(lab)
    await rotate(lab, b"2")
    await lab.report_mounted("web", node_id, {"db": 2})
    await run_placement(lab)
    response = await lab.versions.rollback(lab.context(), "db", Rollback())
    rollout = lab.view.rollouts.get(str(response.body["rollout"]))
    assert rollout is not None
    assert rollout.record.version == 1
    assert len(rollout.record.targets) == 1
    await run_placement(lab)
    assert get_version_states(lab) == {1: "primary", 2: "retired"}, "nobody may have it any more"


async def test_second_rollback_undoes_the_first(lab: ControlLab) -> None:
    await lab.create_secret("db", b"1")
    for number in (b"2", b"3"):
        await rotate(lab, number)
    await run_placement(lab)
    for expected in (2, 3, 2):
        response = await lab.versions.rollback(lab.context(), "db", Rollback())
        assert response.body["version"] == expected
        await run_placement(lab)


async def test_secret_keeps_ten_earlier_values_by_default(lab: ControlLab) -> None:
    await lab.create_secret("db", b"1")
    for number in range(2, 13):
        await rotate(lab, b"%d" % number)
        await run_placement(lab)
    assert get_version_states(lab)[1] == "destroyed"
    assert read_value(lab, 2) == b"2"


async def test_impossible_rollbacks_are_refused_with_the_reason(lab: ControlLab) -> None:
    await lab.create_secret("db", b"1", keep=1)
    with pytest.raises(Conflict, match="no version before"):
        await lab.versions.rollback(lab.context(), "db", Rollback())
    for number in (b"2", b"3"):
        await rotate(lab, number)
        await run_placement(lab)
    for wrong, error, why in (
        (1, Conflict, "destroyed"),
        (3, Conflict, "already primary"),
        (4, VersionNotFound, "no version 4"),
        (0, VersionNotFound, "no version 0"),
    ):
        with pytest.raises(error, match=why):
            await lab.versions.rollback(lab.context(), "db", Rollback(version=wrong))
    with pytest.raises(SecretNotFound):
        await lab.versions.rollback(lab.context(), "other", Rollback())
    assert get_version_states(lab)[3] == "primary"


async def test_secret_version_is_kept_while_a_current_or_previous_service_spec_pins_it(
    lab: ControlLab,
):
    await lab.create_secret("db", b"1")
    pinned = ReferenceDraft(source="db", version=1)
    await lab.services.create(lab.context(), build_service_draft("web", references=(pinned,)))
    await lab.versions.update(lab.context(), "db", VersionTerms(keep=0))
    await rotate(lab, b"2")
    await run_placement(lab)
    await lab.versions.prune(lab.context(), "db", Prune(keep=0))
    assert get_version_states(lab) == {1: "active", 2: "primary"}
    await lab.services.update(lab.context(), "web", build_service_draft("web", "db"))
    await run_placement(lab)
    assert get_version_states(lab)[1] == "active", "the previous spec pins it"
    await lab.services.update(lab.context(), "web", build_service_draft("web", "db", gid=20_001))
    await run_placement(lab)
    assert get_version_states(lab) == {1: "destroyed", 2: "primary"}


@pytest.mark.parametrize(
    ("references", "why"),
    [
        (
            (
                ReferenceDraft(source="db", previous=True),
                ReferenceDraft(source="db", target="db.previous"),
            ),
            "share",
        ),
        ((ReferenceDraft(source="db", previous=True, version=1),), "pins a version"),
        ((ReferenceDraft(source="db", target="x" * 120, previous=True),), "128"),
    ],
)
async def test_invalid_references_to_the_previous_version_are_refused(
    lab: ControlLab, references: tuple[ReferenceDraft, ...], why: str
) -> None:
    await lab.create_secret("db")
    with pytest.raises(InvalidReference, match=why):
        await lab.services.create(lab.context(), build_service_draft("web", references=references))


async def test_prune_destroys_and_reports_versions_beyond_the_retention_count(lab: ControlLab):
    await lab.secrets.create(lab.context(), "db", {}, SecretBytes(b"1"), VersionTerms(keep=3))
    for number in (b"2", b"3", b"4"):
        await rotate(lab, number)
    await run_placement(lab)
    assert get_version_states(lab) == {1: "retired", 2: "retired", 3: "retired", 4: "primary"}
    response = await lab.versions.prune(lab.context(), "db", Prune(keep=1))
    assert list(response.body["destroyed"]) == [1, 2]
    assert response.body["kept"] == [3]
    assert len(lab.view.secret_values) == 2
    again = await lab.versions.prune(lab.context(), "db", Prune())
    assert list(again.body["destroyed"]) == []  # type: ignore[arg-type]  # JSON
    assert (await lab.versions.rollback(lab.context(), "db", Rollback())).body["version"] == 3


async def test_prune_keeps_the_old_version_during_a_rollout(lab: ControlLab) -> None:
    await lab.join("n1")
    await lab.create_secret("db", b"1")
    await lab.create_service("web", "db")
    await run_placement(lab)
    await rotate(lab, b"2")
    await lab.versions.prune(lab.context(), "db", Prune(keep=0))
    assert get_version_states(lab) == {1: "active", 2: "primary"}
    assert read_value(lab, 1) == b"1"


async def test_lowering_the_retention_count_destroys_the_oldest_version(lab: ControlLab) -> None:
    await lab.secrets.create(lab.context(), "db", {}, SecretBytes(b"1"), VersionTerms(keep=2))
    for number in (b"2", b"3"):
        await rotate(lab, number)
    await run_placement(lab)
    await lab.versions.update(lab.context(), "db", VersionTerms(keep=1))
    await run_placement(lab)
    assert get_version_states(lab) == {1: "destroyed", 2: "retired", 3: "primary"}


@pytest.mark.parametrize("keep", [-1, 51])
async def test_number_of_versions_to_keep_must_be_between_0_and_50(lab: ControlLab, keep: int):
    await lab.create_secret("db")
    with pytest.raises(InvalidRequest, match="0 to 50"):
        await lab.versions.update(lab.context(), "db", VersionTerms(keep=keep))
    with pytest.raises(InvalidRequest, match="0 to 50"):
        await lab.versions.prune(lab.context(), "db", Prune(keep=keep))


async def test_an_update_that_changes_nothing_is_refused(lab: ControlLab) -> None:
    await lab.create_secret("db")
    with pytest.raises(InvalidRequest, match="at least one change"):
        await lab.versions.update(lab.context(), "db", VersionTerms())


async def test_expiry_date_of_a_secret_can_be_set_and_cleared(lab: ControlLab) -> None:
    await lab.create_secret("db")
    update = lab.versions.update
    await update(lab.context(), "db", VersionTerms(expires_at="2026-02-01", overlap_s=60))
    assert lab.secrets.inspect(AUDITOR, "db")["expires_at"] == "2026-02-01T00:00:00.000Z"
    with pytest.raises(InvalidRequest, match="longer than version 1 lasts"):
        await update(lab.context(), "db", VersionTerms(expires_in_s=59))
    await update(lab.context(), "db", VersionTerms(never_expires=True))
    assert lab.secrets.inspect(AUDITOR, "db")["expires_at"] is None


async def test_expiry_of_the_current_secret_version_is_only_logged(
    lab: ControlLab,
):
    await lab.secrets.create(
        lab.context(), "db", {}, SecretBytes(b"1"), VersionTerms(expires_in_s=8 * DAY_S)
    )
    duty = lab.duty()
    events = []
    for advance_s in (0.0, DAY_S, 0.0, 7 * DAY_S, 0.0):
        lab.clock.advance(advance_s)
        with capture_logs() as logs:
            await lab.run_rounds(duty)
        events += [entry["event"] for entry in logs if str(entry["event"]).startswith("secret.")]
    assert events == ["secret.expiring", "secret.expired"]
    assert get_version_states(lab) == {1: "primary"}


async def test_version_list_shows_which_services_pin_a_version_and_when_it_retires(lab: ControlLab):
    await lab.create_secret("db", b"1")
    pinned = ReferenceDraft(source="db", version=1)
    await lab.services.create(lab.context(), build_service_draft("web", references=(pinned,)))
    await rotate(lab, b"2", OVERLAP)
    shown: Any = lab.versions.list(AUDITOR, "db")
    first, second = shown["versions"]
    assert first["pinned_by"] == ["web"]
    assert second["pinned_by"] == []
    assert first["retire_at"] == "2026-01-01T00:10:00.000Z"
    assert first["nodes"] == []
    assert second["nodes"] == []


async def test_deployer_accesses_versions_of_their_own_secrets_only(lab: ControlLab) -> None:
    await lab.create_secret("mine", b"1", team="red")
    await lab.create_secret("db", b"1", team="blue")
    await lab.versions.prune(lab.context(DEPLOYER), "mine", Prune(keep=0))
    for use in (
        lab.versions.prune(lab.context(DEPLOYER), "db", Prune(keep=0)),
        lab.versions.rollback(lab.context(DEPLOYER), "db", Rollback()),
        lab.versions.update(lab.context(DEPLOYER), "db", VersionTerms(keep=0)),
    ):
        with pytest.raises(PermissionDenied):
            await use
    with pytest.raises(PermissionDenied):
        lab.versions.list(DEPLOYER, "db")


async def test_secret_cannot_be_removed_while_attached_to_a_service_with_the_previous_option(
    lab: ControlLab,
):
    await lab.create_secret("db", b"1")
    both = ReferenceDraft(source="db", previous=True)
    await lab.services.create(lab.context(), build_service_draft("web", references=(both,)))
    with pytest.raises(SecretInUse, match="web"):
        await lab.secrets.remove(lab.context(), "db")


async def test_a_removed_secret_leaves_no_value(lab: ControlLab) -> None:
    await lab.secrets.create(lab.context(), "db", {}, SecretBytes(b"1"), VersionTerms(keep=5))
    for number in (b"2", b"3"):
        await rotate(lab, number)
    await run_placement(lab)
    await lab.secrets.remove(lab.context(), "db")
    assert len(lab.view.secret_values) == 0
