"""Checks that `make stories` finds real bugs, by reintroducing bugs from release 0.2.0.

`make stories-planted [ARGS="NAME ..."]` plants each bug in a copy of the product. It runs random
sequences of operator actions until the expected violation occurs. The failing sequence must then
pass without the bug.
"""

import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.harness.security.planted import ROOT, Replacement


@dataclass(frozen=True)
class Bug:
    kind: str
    """The kind of violation that reveals the bug, or "any"."""
    edits: tuple[Replacement, ...]
    first: int = 0
    """The number of the first story (random test sequence) to run in search of this bug.

    Use it to skip stories that are known to miss the bug. A slow machine could run out of time on
    them.
    """


BUGS: Final = {
    # A queued rotation reports the success of the one before it.
    "earlier-rotation-reported": Bug(
        "false-success",
        (
            (
                "cluster/cli/secrets/secret_rotation.py",
                'requested = started["requested_operation"]',
                "requested = None",
            ),
            (
                "cluster/client/rotation_report.py",
                'is_own = is_named is not (started.get("queued") is True)',
                "is_own = is_named",
            ),
        ),
    ),
    # An eviction gives the stolen password an overlap, and waits only for the new primary.
    "stolen-password-overlaps": Bug(
        "stolen-password-logs-in",
        (
            (
                "cluster/control/operations/scheduled.py",
                " or (overlap_s is None and secret.primary.exposed_at is not None)",
                "",
            ),
            (
                "cluster/cli/delivery/exposure.py",
                'for row in exposure["secrets"]}',
                'for row in exposure["secrets"] if row.get("is_primary")}',
            ),
        ),
    ),
    # A pin or --give-up ends a rotation, and its revocation with it.
    "revocation-forgotten": Bug(
        "revocation-not-reported",
        (
            (
                "cluster/control/rules/rotations/revocations.py",
                "secret = _with_handed_over(secret, before, owed, move)",
                "secret = without_revocation(secret, owed.version)",
            ),
        ),
    ),
    # Rotations that only wait for their overlap use up the room for scheduled ones.
    "overlaps-stop-schedules": Bug(
        "rotation-not-started",
        (
            (
                "cluster/control/duties/rotations.py",
                "_is_working(stored.record, now_s) for",
                "1 for",
            ),
        ),
        first=6,
    ),
    # A revocation does not tell which other passwords the account accepts.
    "other-passwords-ignored": Bug(
        "other-password-not-reported",
        (
            (
                "cluster/control/rules/rotations/revocations.py",
                "other_passwords=tuple(other_passwords)",
                "other_passwords=()",
            ),
        ),
    ),
    # A secret can be rotated back to a stolen value.
    "stolen-value-returns": Bug(
        "leaked-value-returns",
        (
            (
                "cluster/control/operations/exposed_values.py",
                'return "" if _has_lost_version(self.store.view, secret) else fault',
                'return ""',
            ),
        ),
        first=20,
    ),
    # An admitted node gets the backup's values in place of its newer ones.
    "admission-overwrites": Bug(
        "lost-value-destroyed",
        (
            (
                "cluster/dispatcher/lost_files.py",
                "secrets = {(file.service_id, file.secret_id) for file in retained}",
                "secrets = set()",
            ),
        ),
    ),
    # `backup lost` knows a node's files only after its admission.
    "unadmitted-not-listed": Bug(
        "lost-value-not-listed",
        (
            (
                "cluster/dispatcher/lost_reports.py",
                "if not self._awaits_admission(node_id):",
                "if True:",
            ),
        ),
    ),
    # Any member may set a label that no team controls, although nodes are reserved for it.
    "reserved-label-is-a-tag": Bug(
        "foreign-files-changed",
        (
            (
                "cluster/control/rules/rights/write_checks.py",
                "if is_added and text in reserved:",
                "if False:",
            ),
        ),
    ),
}


@dataclass(frozen=True)
class Search:
    module: str
    bugs: Mapping[str, Bug]
    limits: tuple[str, ...]

    def run(self, names: Sequence[str]) -> int:
        if unknown := {*names} - self.bugs.keys():
            sys.stderr.write(f"no bug {unknown.pop()}; there are {', '.join(self.bugs)}\n")
            return 2
        results = {name: self._search(name) for name in names or self.bugs}
        for name, (is_found, how) in results.items():
            sys.stdout.write(f"{name}: {'found' if is_found else 'MISSED'}: {how}\n")
        return int(not all(is_found for is_found, _ in results.values()))

    def _search(self, name: str) -> tuple[bool, str]:
        """Plant the bug `name` and search for it; return whether it was found, and a message."""
        wanted, first = self.bugs[name].kind, str(self.bugs[name].first)
        with tempfile.TemporaryDirectory(prefix="srs-") as directory:
            aim = ("--plant", name, "--first", first, "--until", wanted)
            self._play(*self.limits, *aim, "--output", directory)
            failures = {
                path.parent.name: path.read_text().splitlines()
                for path in Path(directory).glob("*/steps.txt")
            }
        for story, (steps, kind, *_) in failures.items():
            if wanted in {kind, "any"}:
                if self._play("--first", story.removeprefix("story-1"), "--replay", steps) != 0:
                    return False, f"{story} fails without the bug too"
                return True, f"{kind} in {story}, step {steps.count(';') + 1}; passes without it"
        return False, f"no story showed {wanted}"

    def _play(self, *words: str) -> int:
        command = [sys.executable, "-m", self.module, "--seed", "1", "--shrink", "0", *words]
        return subprocess.run(command, cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    # Another manager takes the duty within 10 s, and a schedule may then wait for 25 s.
    limits = ("--minutes", "15", "--patience", "45")
    sys.exit(Search("tests.search.stories", BUGS, limits).run(sys.argv[1:]))
