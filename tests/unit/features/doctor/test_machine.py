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


def test_swap_is_weak_and_named() -> None:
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
def test_dumps_of_other_programs(pattern: str, limit: str, strength: Strength) -> None:
    assert core_dump_check(pattern, LIMITS.format(limit)).strength is strength


def test_every_check_answers_here() -> None:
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


def found(place: Path, provider: Path | None = None) -> dict[str, Strength]:
    checks = directory_checks(place / "data", place / "run", provider, ROOT, Clock())
    return {check.name: check.strength for check in checks}


@pytest.mark.needs_root
def test_private_directories_on_a_disk_are_secure(place: Path) -> None:
    assert found(place)["data directory"] is Strength.SECURE
    assert found(place)["run directory"] is Strength.SECURE
    assert found(place)["disk flush"] in {Strength.SECURE, Strength.WEAK}


@pytest.mark.parametrize("mode", [0o755, 0o710, 0o701])
def test_a_directory_that_others_enter_is_insecure(place: Path, mode: int) -> None:
    (place / "data").chmod(mode)
    assert found(place)["data directory"] is Strength.INSECURE


@pytest.mark.needs_root
def test_a_file_of_somebody_else_is_insecure(place: Path) -> None:
    os.chown(place / "data" / "engine" / "store.db", 12_345, 12_345)
    assert found(place)["data directory"] is Strength.INSECURE


@pytest.mark.needs_root
def test_a_link_is_as_secure_as_its_owner_and_the_directory_behind_it(place: Path) -> None:
    (place / "data").rename(place / "elsewhere")
    (place / "data").symlink_to(place / "elsewhere")
    assert found(place)["data directory"] is Strength.SECURE
    (place / "elsewhere").chmod(0o755)
    assert found(place)["data directory"] is Strength.INSECURE
    (place / "elsewhere").chmod(0o700)
    os.chown(place / "data", 12_345, 12_345, follow_symlinks=False)
    assert found(place)["data directory"] is Strength.INSECURE


def test_data_in_memory_are_insecure() -> None:
    here = Path("/dev/shm")
    checks = directory_checks(here, here, None, ROOT, Clock())
    assert {c.name: c.strength for c in checks}["data on disk"] is Strength.INSECURE


def test_checks_leave_no_files(place: Path) -> None:
    before = sorted(place.rglob("*"))
    found(place)
    assert sorted(place.rglob("*")) == before


def test_missing_directories_are_reported(place: Path) -> None:
    (place / "run").rmdir()
    assert found(place)["run directory"] is Strength.WEAK


@pytest.mark.needs_root
def test_a_provider_file_is_weak_at_best(place: Path) -> None:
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
    assert found(place, beside)["unlock key file"] is Strength.INSECURE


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
def test_space_is_judged_in_bytes_and_files(
    free_bytes: int, free_files: int, strength: Strength
) -> None:
    assert space_check(free_bytes, free_files).strength is strength


def test_a_slow_disk_is_weak_by_its_median() -> None:
    assert flush_check([SLOW_FLUSH_S / 2] * 3 + [1.0]).strength is Strength.SECURE
    assert flush_check([SLOW_FLUSH_S * 2] * 3).strength is Strength.WEAK


NOW_S = 1_000.0


def left_behind(home: Path, data_dir: Path | None = None) -> list[tuple[Strength, str]]:
    checks = left_behind_checks([home], home / "none", data_dir or home, NOW_S)
    assert "canary" not in repr(checks)
    return [(check.strength, check.detail.partition(" ")[0]) for check in checks]


def context(home: Path, name: str, role: str, not_after: object = NOW_S + 1) -> Path:
    path = home / ".config/strongroom/contexts" / f"{name}.json"
    path.parent.mkdir(parents=True, exist_ok=True)
    fields = {"role": role, "operator": "ada", "not_after": not_after, "key": "canary"}
    path.write_text(json.dumps(fields))
    return path


def test_keys_tokens_and_admins_are_found(tmp_path: Path) -> None:
    (tmp_path / "unlock.key").write_text("SRUNLK-1-canary")
    (tmp_path / "m2.token").write_text("SRTKN-1-canary")
    admin = context(tmp_path, "default", "admin")
    assert left_behind(tmp_path) == [
        (Strength.WEAK, str(tmp_path / "m2.token")),
        (Strength.INSECURE, str(tmp_path / "unlock.key")),
        (Strength.WEAK, str(admin)),
    ]
    assert left_behind(tmp_path, Path("/proc"))[1][0] is Strength.WEAK, "on another disk"


@pytest.mark.needs_root
def test_homes_of_other_users_are_named_and_the_rest_is_searched() -> None:
    with tempfile.TemporaryDirectory() as name:
        top = Path(name)
        closed, own = top / "closed", top / "own"
        context(closed, "default", "admin")
        admin = context(own, "default", "admin")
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


def test_harmless_files_are_not_reported(tmp_path: Path) -> None:
    context(tmp_path, "reader", "auditor")
    context(tmp_path, "old", "admin", NOW_S - 1)
    (tmp_path / "tls.key").write_bytes(key_to_pem(new_key()))
    (tmp_path / "away.token").symlink_to("/no/such")
    (tmp_path / "dir.token").mkdir()
    assert left_behind(tmp_path) == [(Strength.SECURE, "no")]


@pytest.mark.parametrize("content", ["", "[]", "{}", '{"role": "admin"}', "[" * 100_000, "\x00"])
def test_invalid_contexts_are_ignored(tmp_path: Path, content: str) -> None:
    context(tmp_path, "broken", "admin").write_text(content)
    assert left_behind(tmp_path) == [(Strength.SECURE, "no")]
