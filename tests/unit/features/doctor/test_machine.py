"""Checks of a manager's machine, its directories and disk, and credentials left behind."""

import json
import os
import tempfile
from pathlib import Path

import pytest

from strongroom.cluster.features.doctor.machine import (
    LITTLE_BYTES,
    SLOW_FLUSH_S,
    TOO_LITTLE_BYTES,
    core_dump_check,
    directory_checks,
    flush_check,
    left_behind_checks,
    machine_checks,
    provider_check,
    space_check,
    swap_check,
)
from strongroom.cluster.host.checks import Strength
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki.csr import key_to_pem, new_key

LIMITS = (
    "Limit                     Soft Limit           Hard Limit           Units     \n"
    "Max data size             unlimited            unlimited            bytes     \n"
    "Max core file size        {}                    unlimited            bytes     \n"
)


def test_active_swap_is_rated_weak_and_device_is_listed() -> None:
    assert swap_check(()).strength is Strength.SECURE
    found = swap_check(("/dev/sda2",))
    assert found.strength is Strength.WEAK
    assert "/dev/sda2" in found.detail


@pytest.mark.parametrize(
    ("pattern", "limit", "strength"),
    [
        ("core", "0", Strength.SECURE),
        ("core", "unlimited", Strength.WEAK),
        # A program receives the dump regardless of the limit.
        ("|/usr/lib/systemd/systemd-coredump", "0", Strength.WEAK),
        ("|/usr/lib/systemd/systemd-coredump", "1", Strength.SECURE),
    ],
)
def test_core_dump_rating_depends_on_core_pattern_and_limit(
    pattern: str, limit: str, strength: Strength
) -> None:
    assert core_dump_check(pattern, LIMITS.format(limit)).strength is strength


def test_every_doctor_check_of_the_real_host_explains_its_rating() -> None:
    found = machine_checks()
    assert [check.name for check in found] == ["swap", "memory lock", "core dumps", "clock"]
    assert all(check.detail for check in found)


ROOT = 0


@pytest.fixture
def place(tmp_path: Path) -> Path:
    for name in ("data", "run"):
        (tmp_path / name).mkdir(mode=0o700)
    (tmp_path / "data" / "engine").mkdir(mode=0o755)
    (tmp_path / "data" / "engine" / "store.db").write_bytes(b"ciphertext")
    return tmp_path


def rate_directories(place: Path, provider: Path | None = None) -> dict[str, Strength]:
    checks = directory_checks(place / "data", place / "run", provider, ROOT, Clock())
    return {check.name: check.strength for check in checks}


@pytest.mark.needs_root
def test_private_data_and_run_directories_on_a_disk_are_rated_secure(place: Path) -> None:
    assert rate_directories(place)["data directory"] is Strength.SECURE
    assert rate_directories(place)["run directory"] is Strength.SECURE
    assert rate_directories(place)["disk flush"] in {Strength.SECURE, Strength.WEAK}


@pytest.mark.parametrize("mode", [0o755, 0o710, 0o701])
def test_data_directory_accessible_to_others_is_insecure(place: Path, mode: int) -> None:
    (place / "data").chmod(mode)
    assert rate_directories(place)["data directory"] is Strength.INSECURE


@pytest.mark.needs_root
def test_data_file_owned_by_another_user_is_insecure(place: Path) -> None:
    os.chown(place / "data" / "engine" / "store.db", 12_345, 12_345)
    assert rate_directories(place)["data directory"] is Strength.INSECURE


@pytest.mark.needs_root
def test_doctor_checks_both_the_link_and_the_target_of_a_symlinked_data_directory(place: Path):
    (place / "data").rename(place / "elsewhere")
    (place / "data").symlink_to(place / "elsewhere")
    assert rate_directories(place)["data directory"] is Strength.SECURE
    (place / "elsewhere").chmod(0o755)
    assert rate_directories(place)["data directory"] is Strength.INSECURE
    (place / "elsewhere").chmod(0o700)
    os.chown(place / "data", 12_345, 12_345, follow_symlinks=False)
    assert rate_directories(place)["data directory"] is Strength.INSECURE


def test_data_directory_on_tmpfs_is_insecure() -> None:
    here = Path("/dev/shm")
    checks = directory_checks(here, here, None, ROOT, Clock())
    assert {c.name: c.strength for c in checks}["data on disk"] is Strength.INSECURE


def test_directory_checks_leave_no_files_behind(place: Path) -> None:
    before = sorted(place.rglob("*"))
    rate_directories(place)
    assert sorted(place.rglob("*")) == before


def test_doctor_rates_a_missing_run_directory_as_weak(place: Path) -> None:
    (place / "run").rmdir()
    assert rate_directories(place)["run directory"] is Strength.WEAK


@pytest.mark.needs_root
def test_unlock_key_file_is_never_rated_secure(place: Path) -> None:
    beside, shared = place / "key", Path("/dev/shm") / f"strongroom-test-{os.getpid()}"
    beside.touch(mode=0o400)
    assert provider_check(beside, place / "data", ROOT).strength is Strength.INSECURE
    shared.touch(mode=0o400)
    try:
        assert provider_check(shared, place / "data", ROOT).strength is Strength.WEAK
        shared.chmod(0o440)
        assert provider_check(shared, place / "data", ROOT).strength is Strength.INSECURE
    finally:
        shared.unlink()
    assert rate_directories(place, beside)["unlock key file"] is Strength.INSECURE


@pytest.mark.parametrize(
    ("free_bytes", "free_files", "strength"),
    [
        (LITTLE_BYTES, 1_000, Strength.SECURE),
        (LITTLE_BYTES, -1, Strength.SECURE),
        (LITTLE_BYTES - 1, 1_000, Strength.WEAK),
        (TOO_LITTLE_BYTES - 1, 1_000, Strength.INSECURE),
        (LITTLE_BYTES, 0, Strength.INSECURE),
    ],
)
def test_disk_space_rating_considers_free_bytes_and_inodes(
    free_bytes: int, free_files: int, strength: Strength
) -> None:
    assert space_check(free_bytes, free_files).strength is strength


def test_disk_is_rated_weak_if_median_flush_is_slow() -> None:
    assert flush_check([SLOW_FLUSH_S / 2] * 3 + [1.0]).strength is Strength.SECURE
    assert flush_check([SLOW_FLUSH_S * 2] * 3).strength is Strength.WEAK


NOW_S = 1_000.0


def find_leftover_credentials(
    home: Path, data_dir: Path | None = None
) -> list[tuple[Strength, str]]:
    checks = left_behind_checks([home], home / "none", data_dir or home, NOW_S)
    assert "canary" not in repr(checks)
    return [(check.strength, check.detail.partition(" ")[0]) for check in checks]


def write_context(home: Path, name: str, role: str, not_after: object = NOW_S + 1) -> Path:
    path = home / ".config/strongroom/contexts" / f"{name}.json"
    path.parent.mkdir(parents=True, exist_ok=True)
    fields = {"role": role, "operator": "ada", "not_after": not_after, "key": "canary"}
    path.write_text(json.dumps(fields))
    return path


def test_leftover_unlock_keys_tokens_and_admin_contexts_are_reported(tmp_path: Path) -> None:
    (tmp_path / "unlock.key").write_text("SRUNLK-1-canary")
    (tmp_path / "m2.token").write_text("SRTKN-1-canary")
    admin = write_context(tmp_path, "default", "admin")
    assert find_leftover_credentials(tmp_path) == [
        (Strength.WEAK, str(tmp_path / "m2.token")),
        (Strength.INSECURE, str(tmp_path / "unlock.key")),
        (Strength.WEAK, str(admin)),
    ]
    assert find_leftover_credentials(tmp_path, Path("/proc"))[1][0] is Strength.WEAK, (
        "on another disk"
    )


def test_admin_context_is_not_reported_while_the_manager_listens_on_loopback(tmp_path: Path):
    write_context(tmp_path, "default", "admin")
    (check,) = left_behind_checks([tmp_path], tmp_path, tmp_path, NOW_S, has_open_ports=False)
    assert check.strength is Strength.SECURE


@pytest.mark.needs_root
def test_search_for_leftover_credentials_continues_past_an_unreadable_home_directory() -> None:
    with tempfile.TemporaryDirectory() as name:
        top = Path(name)
        closed, own = top / "closed", top / "own"
        write_context(closed, "default", "admin")
        admin = write_context(own, "default", "admin")
        for path in (top, *top.rglob("*")):
            path.chmod(0o700 if path == closed else 0o755)
        os.seteuid(12_345)
        try:
            checks = left_behind_checks([closed, own, top / "none"], own / "none", own, NOW_S)
        finally:
            os.seteuid(ROOT)
    assert [check.strength for check in checks] == [Strength.WEAK, Strength.WEAK]
    assert checks[0].detail.startswith(f"{admin} has the key")
    assert checks[1].detail == f"no permission to search {closed}; run as root"


def test_harmless_files_are_not_reported_as_leftover_credentials(tmp_path: Path) -> None:
    write_context(tmp_path, "reader", "auditor")
    write_context(tmp_path, "old", "admin", NOW_S - 1)
    (tmp_path / "tls.key").write_bytes(key_to_pem(new_key()))
    (tmp_path / "away.token").symlink_to("/no/such")
    (tmp_path / "dir.token").mkdir()
    assert find_leftover_credentials(tmp_path) == [(Strength.SECURE, "no")]


@pytest.mark.parametrize("content", ["", "[]", "{}", '{"role": "admin"}', "[" * 100_000, "\x00"])
def test_search_for_leftover_credentials_ignores_invalid_context_files(
    tmp_path: Path, content: str
):
    write_context(tmp_path, "broken", "admin").write_text(content)
    assert find_leftover_credentials(tmp_path) == [(Strength.SECURE, "no")]
