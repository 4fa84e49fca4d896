"""Tests the scheduling of health checks and their reports, without a real clock or process."""

import msgspec
import pytest

from strongroom.agent.programs.monitoring.health import Basis, Finding, HealthWatch, basis_of
from strongroom.cluster.protocol.wire import (
    HealthCheck,
    HealthReport,
    ServiceAssignment,
    VersionKey,
)
from tests.harness.fakes.scripted_peer import build_service_assignment

GOOD, BAD = Finding(healthy=True), Finding(healthy=False, detail="exit status 3")
CHECK = HealthCheck("exec", ("/bin/check",), interval_s=2.0, retries=3)


def build_service(
    name: str = "red", version: int = 1, check: HealthCheck | None = CHECK
) -> ServiceAssignment:
    return msgspec.structs.replace(build_service_assignment(name, ("a", version)), health=check)


def watch_services(*services: ServiceAssignment) -> HealthWatch:
    watch = HealthWatch()
    assert watch.follow(services, 0.0) == ()
    return watch


def run_check(watch: HealthWatch, now_s: float, finding: Finding | None) -> Basis:
    (basis,) = watch.start_due(now_s)
    watch.finish(basis, finding, now_s)
    return basis


def build_reports(healthy: bool, detail: str = "", version: int = 1) -> tuple[HealthReport, ...]:
    return (HealthReport("id-red", 1, (VersionKey("a", version),), healthy, detail),)


def test_service_without_health_check_is_never_checked() -> None:
    watch = watch_services(build_service(check=None))
    assert watch.start_due(1e9) == ()


def test_health_check_is_due_one_interval_after_service_is_added_or_last_check_ends() -> None:
    watch = watch_services(build_service())
    assert watch.start_due(1.9) == ()
    (basis,) = watch.start_due(2.0)
    assert watch.start_due(60.0) == (), "one of a service in flight at most"
    watch.finish(basis, GOOD, 60.0)
    assert watch.start_due(61.9) == ()
    assert watch.start_due(62.0) == (basis,)


def test_healthy_service_is_reported_only_after_its_first_successful_check() -> None:
    watch = watch_services(build_service())
    assert watch.reports(1) == ()
    run_check(watch, 2.0, GOOD)
    assert watch.reports(1) == build_reports(healthy=True)
    run_check(watch, 4.0, GOOD)
    assert watch.reports(1) == ()


def test_service_is_unhealthy_after_configured_number_of_consecutive_failures() -> None:
    watch = watch_services(build_service())
    for now_s, finding in ((2.0, BAD), (4.0, BAD), (6.0, GOOD), (8.0, BAD), (10.0, BAD)):
        run_check(watch, now_s, finding)
    assert watch.reports(1) == build_reports(healthy=True)
    run_check(watch, 12.0, BAD)
    assert watch.reports(1) == build_reports(healthy=False, detail="exit status 3")
    run_check(watch, 14.0, GOOD)
    assert watch.reports(1) == build_reports(healthy=True)


def test_failing_health_check_is_not_reported_until_its_retries_are_used_up() -> None:
    watch = watch_services(build_service())
    run_check(watch, 2.0, BAD)
    run_check(watch, 4.0, BAD)
    assert watch.reports(1) == ()


def test_service_health_is_reported_again_after_reconnecting_to_a_manager() -> None:
    watch = watch_services(build_service())
    run_check(watch, 2.0, GOOD)
    assert watch.reports(1) == build_reports(healthy=True)
    assert watch.reports(2) == build_reports(healthy=True)
    assert watch.reports(2) == ()


def test_secret_rotation_discards_results_of_earlier_and_running_health_checks() -> None:
    watch = watch_services(build_service())
    run_check(watch, 2.0, BAD)
    run_check(watch, 4.0, BAD)
    (old,) = watch.start_due(6.0)
    assert watch.follow([build_service(version=2)], 6.5) == ("id-red",)
    assert watch.start_due(60.0) == (), "the old check has not ended yet"
    watch.finish(old, BAD, 60.0)
    assert watch.reports(1) == ()
    new = run_check(watch, 60.0, BAD)
    assert new.mounted == (VersionKey("a", 2),)
    assert watch.reports(1) == (), "failures of the old version are not the new one's"
    run_check(watch, 62.0, GOOD)
    assert watch.reports(1) == build_reports(healthy=True, version=2)


def test_service_health_must_be_checked_again_after_a_secret_is_rolled_back() -> None:
    watch = watch_services(build_service())
    run_check(watch, 2.0, GOOD)
    assert watch.reports(1) == build_reports(healthy=True)
    watch.follow([build_service(version=2)], 3.0)
    watch.follow([build_service()], 4.0)
    assert watch.reports(1) == ()
    run_check(watch, 6.0, GOOD)
    assert watch.reports(1) == build_reports(healthy=True), "the manager forgot it with the change"


def test_result_of_health_check_is_ignored_if_secret_was_rotated_and_rolled_back_meanwhile():
    watch = watch_services(build_service())
    (old,) = watch.start_due(2.0)
    watch.follow([build_service(version=2)], 3.0)
    watch.follow([build_service()], 4.0)
    watch.finish(old, GOOD, 5.0)
    assert watch.reports(1) == ()


def test_service_spec_change_resets_health() -> None:
    watch = watch_services(build_service())
    run_check(watch, 2.0, GOOD)
    watch.reports(1)
    watch.follow([msgspec.structs.replace(build_service(), spec_number=2)], 3.0)
    assert watch.reports(1) == ()
    run_check(watch, 5.0, GOOD)
    assert [report.spec_number for report in watch.reports(1)] == [2]


def test_adding_a_service_keeps_health_status_and_check_schedule_of_other_services() -> None:
    watch = watch_services(build_service())
    run_check(watch, 2.0, GOOD)
    assert watch.follow([build_service(), build_service("blue")], 3.0) == ()
    assert watch.reports(1) == build_reports(healthy=True)
    assert [basis.name for basis in watch.start_due(4.0)] == ["red"]


def test_removed_service_is_checked_no_more() -> None:
    watch = watch_services(build_service())
    (basis,) = watch.start_due(2.0)
    assert watch.follow([], 3.0) == ("id-red",)
    watch.finish(basis, None, 3.0)
    assert watch.start_due(60.0) == ()
    assert watch.reports(1) == ()


def test_cancelled_health_check_reports_nothing_and_is_repeated() -> None:
    watch = watch_services(build_service(check=msgspec.structs.replace(CHECK, retries=1)))
    basis = run_check(watch, 2.0, None)
    assert watch.reports(1) == ()
    assert watch.start_due(4.0) == (basis,)


@pytest.mark.threat("T-59")
def test_running_health_checks_do_not_delay_check_of_other_service() -> None:
    names = [f"s{number}" for number in range(100)]
    watch = watch_services(*(build_service(name) for name in names))
    assert len(watch.start_due(2.0)) == len(names)
    watch.follow([build_service(name) for name in (*names, "late")], 3.0)
    assert [basis.name for basis in watch.start_due(5.0)] == ["late"], "all others are in flight"


def test_out_of_range_check_interval_and_retries_are_clamped() -> None:
    hasty = msgspec.structs.replace(CHECK, interval_s=0.0, retries=0)
    watch = watch_services(build_service(check=hasty))
    assert watch.start_due(0.4) == ()
    run_check(watch, 0.5, BAD)
    assert watch.reports(1) == build_reports(healthy=False, detail="exit status 3")
    lazy = msgspec.structs.replace(CHECK, interval_s=float("inf"))
    assert len(watch_services(build_service(check=lazy)).start_due(3600.0)) == 1


def test_secret_version_used_by_two_files_is_recorded_once_for_the_health_report() -> None:
    twice = msgspec.structs.replace(
        build_service(), files=(*build_service().files, *build_service().files)
    )
    basis = basis_of(twice)
    assert basis is not None
    assert basis.mounted == (VersionKey("a", 1),)
