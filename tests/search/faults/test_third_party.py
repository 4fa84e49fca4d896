"""The fake rotation hook is idempotent, and `check_credentials` detects invalid credentials."""

import base64
import hashlib
import json
import subprocess
from pathlib import Path

from tests.search.faults.third_party import (
    HOOK,
    REFUSED,
    Call,
    Issued,
    check_credentials,
    hash_credential,
    load_hook_calls,
    set_up,
)

OLD, NEW = hash_credential(b"old"), hash_credential(b"new")


def call_hook(base: Path, operation: str, action: str) -> bool:
    """Call the hook, retrying after failures as a manager would; return whether it succeeded."""
    call = {
        "operation": operation,
        "action": action,
        "secret": "h0",
        "version": 2,
        "value": base64.b64encode(b"new").decode(),
        "previous": {"version": 1, "value": base64.b64encode(b"old").decode()},
    }
    program = base / "hooks" / HOOK
    for _ in range(5):
        done = subprocess.run([program], input=json.dumps(call).encode(), check=False)
        if done.returncode == 0:
            return True
    return False


def find_accepted_operation(base: Path) -> str:
    """Return an operation id for which the hook's `prepare` and `confirm` actions succeed."""
    names = (f"operation-{number}" for number in range(100))
    return next(
        name for name in names if all(call_hook(base, name, a) for a in ("prepare", "confirm"))
    )


def test_fake_rotation_hook_ignores_late_calls_once_it_has_revoked_the_old_credential(
    tmp_path: Path,
):
    set_up(tmp_path)
    operation = find_accepted_operation(tmp_path)
    assert set(load_hook_calls(tmp_path)[-1].accepted) == {OLD, NEW}
    for action in ("retire", "prepare", "retire", "rollback"):
        assert call_hook(tmp_path, operation, action)
        assert load_hook_calls(tmp_path)[-1].accepted == (NEW,)


def test_fake_rotation_hook_ignores_a_prepare_call_that_arrives_after_rollback(tmp_path: Path):
    """The hook's `rollback` action succeeds even if `prepare` was never called."""
    set_up(tmp_path)
    assert call_hook(tmp_path, "unprepared", "rollback")
    assert call_hook(tmp_path, "unprepared", "prepare")
    assert load_hook_calls(tmp_path)[-1].accepted == (OLD,)


def test_old_credential_stays_valid_if_the_fake_rotation_hook_refuses_to_prepare_a_new_one(
    tmp_path: Path,
):
    set_up(tmp_path)
    names = (f"operation-{number}" for number in range(1000))
    drawn = ((name, hashlib.sha256(f"{name}prepare".encode()).digest()[0]) for name in names)
    refused = next(name for name, first in drawn if first < REFUSED)
    assert not call_hook(tmp_path, refused, "prepare")
    assert {logged.accepted for logged in load_hook_calls(tmp_path)} == {(OLD,)}


def build_call(at: float, action: str, *accepted: str, version: int = 2) -> Call:
    return Call(at, "operation", action, version, yes=True, again=False, accepted=accepted)


CALLS = [build_call(1, "prepare", NEW, OLD), build_call(5, "retire", NEW)]


def test_checker_accepts_credentials_that_were_valid_when_sent_to_a_node() -> None:
    issued = [Issued(2, 3, OLD), Issued(4, 6, OLD), Issued(6, 7, NEW), Issued(0, 1, OLD)]
    assert list(check_credentials(CALLS, issued, [(2, 1.5)])) == []


def test_checker_reports_a_revoked_credential_that_is_sent_to_a_node() -> None:
    (fault,) = check_credentials(CALLS, [Issued(6, 7, OLD)], [])
    assert "was accepted at no moment" in fault


def test_checker_reports_a_version_activated_before_the_rotation_hook_prepared_it() -> None:
    for pushed in ((2, 0.5), (3, 9.0)):
        (fault,) = check_credentials(CALLS, [], [pushed])
        assert "was not prepared" in fault
