"""A warning needs a cause in this run: cron mails whatever a job writes to standard error.

So every line that a successful command of a transcript writes there must have a reason below.
"""

import re

import pytest

from tests.harness.transcripts.files import TRANSCRIPTS, read_commands

AFTER_A_DISASTER = {"backup_lost", "backup_restore"}
"""The transcripts whose cluster was restored, and waits for an operator's decisions."""

REASONS = {
    "the command is not correct": (
        "has no label",
        "STRONGROOM_CONTEXT overrides",
        "changes no value, only how the next one is generated",
        "it runs on no node",
        "is skipped, because this value of .* has been replaced",
        "names with '-' or '.' change",
    ),
    "the cluster is not healthy": (
        "the rotation of .* (fails|is queued)",
        "must be rotated|must still be revoked|was not revoked",
        "missing: |the rollback is not confirmed on every node",
        "without the last change",
        "until the root key is replaced, which waits for",
        "the schedule of key .* is suspended",
        "tolerate no failure|no context is current",
    ),
    "the command has destroyed or taken away something, and says what": (
        "^(attached|detached|added|removed|changed) |^to undo: |its files are erased",
        "--keep 0 destroys",
        "once that retires, the undo works only|--rotate replaces it with the file's value",
        "loses its files|has no files until|no other node can take over",
        "the current context is now",
        "to withdraw: |no running container has an affected image",
    ),
    "an application can be locked out by what the command has done": (
        "stored data may depend",
        "rotations no longer call hook",
        "certificates that last less than ten minutes",
        "replace its copies and exported bundles|until you too have renewed",
    ),
    "the command leaves a key, a value or a right that somebody must deal with": (
        "a backup is due",
        "is on a manager's disk|still has the store|delete that directory",
        "earlier certificates can be valid",
        "still gives access|secrets that have since been removed",
    ),
    "the result is incomplete": (
        "older entries are in",
        "was removed; these rows are kept for a limited time",
    ),
    "standard output is a pipe that must get only the new key": (
        "^cluster .* is up on|^you are operator|contains your admin key|^  (here|elsewhere): ",
    ),
    "--verbose asks for it": (r"^GET \S+: request",),
    "the table of `status` calls a disk sealed; `--check` is the form for timers": (
        '"sealed" assumes',
    ),
}
PATTERNS = [pattern for patterns in REASONS.values() for pattern in patterns]


def list_warnings(path):
    """Return each successful command of a transcript with each line of its standard error."""
    return [
        (command, line[2:].removeprefix("strongroom: "))
        for command, result in read_commands(path)
        if result and not re.fullmatch(r"\[\d+]", result[-1])
        for line in result
        if line.startswith("! ")
    ]


def list_unexplained(path):
    return [
        f"{command}: {warning}"
        for command, warning in list_warnings(path)
        if not any(re.search(pattern, warning) for pattern in PATTERNS)
    ]


CHECKED = [path for path in TRANSCRIPTS if path.stem not in AFTER_A_DISASTER]


@pytest.mark.parametrize("path", CHECKED, ids=lambda path: path.stem)
def test_successful_command_warns_only_for_a_listed_reason(path):
    assert list_unexplained(path) == []


def test_first_week_and_status_check_warn_for_no_reason_at_all():
    (first_week,) = (path for path in CHECKED if path.stem == "first_week")
    assert list_warnings(first_week) == []
    warned = [command for path in TRANSCRIPTS for command, _ in list_warnings(path)]
    assert [command for command in warned if "status --check" in command] == []


def test_every_listed_warning_occurs():
    warnings = [warning for path in CHECKED for _, warning in list_warnings(path)]
    assert [one for one in PATTERNS if not any(re.search(one, line) for line in warnings)] == []


def test_warning_without_a_reason_is_found_only_after_a_success(tmp_path):
    path = tmp_path / "sample.txt"
    path.write_text("$ strongroom a\n! strongroom: beware\n$ strongroom b\n! strongroom: no\n[1]\n")
    assert list_unexplained(path) == ["strongroom a: beware"]
