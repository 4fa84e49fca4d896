"""Plants bugs in a copy of the product, to check that the fault harness finds each of them.

The bugs resemble those that well-known systems have had. The checkout is never changed.

`python -m tests.search.faults.mutants [NAME ...]` tests each bug under the faults that should
expose it. If that run fails, it is compared with a control run without the bug. The exit code is 1
if a bug goes unnoticed or a control run fails.

`--record build/faults/mutants.json` stores the results in `tests/search/faults/mutants.json`.
"""

import compileall
import json
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.harness.security.planted import COPIED, ROOT, Replacement, plant_tree
from tests.search.faults.mutant_runs import (
    WITH_CHANGES,
    Control,
    Result,
    Run,
    RunOptions,
    Trials,
    record,
)

SEEDS: Final = (1, 2, 3)
"""The seeds to try; a planted bug that none of them finds counts as missed."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """A bug to plant: its description, its source edits, and the faults that should expose it."""

    name: str
    stands_for: str
    edits: tuple[Replacement, ...]
    faults: str
    minutes: float = 0.75
    all_long: bool = False
    """Whether every injected fault has a long duration.

    Long faults cause writes with unknown outcomes, which are needed to expose some bugs.
    """


MUTANTS: Final = (
    Mutant(
        "issue-without-barrier",
        "a stale read after a partition or pause (etcd 0.4, Consul)",
        (
            (
                "cluster/dispatcher/issue.py",
                "            await self.store.barrier(since=begun)\n",
                "",
            ),
        ),
        "leader-alone,partition-one-way,pause-engine",
        1.5,
    ),
    Mutant(
        "delivery-without-barrier",
        "a cut-off manager serves agents from an old state",
        (
            (
                "cluster/dispatcher/sessions.py",
                "number = await self.parts.store.barrier(since=begun)",
                "number = self.parts.store.view.revision",
            ),
        ),
        "leader-alone,partition-one-way,pause-engine",
        1.5,
    ),
    Mutant(
        "receipt-after-send",
        "the record comes after the secret left",
        (
            (
                "cluster/dispatcher/sessions.py",
                (
                    "            await self.parts.receipts.ensure("
                    "self.node_id, assignments, self.address)\n"
                    "            async with self._ack_lock:\n"
                ),
                "            async with self._ack_lock:\n",
            ),
            (
                "cluster/dispatcher/sessions.py",
                ("            if await self._send_decided(number):\n                return\n"),
                (
                    "            await self._send_decided(number)\n"
                    "            await self.parts.receipts.ensure("
                    "self.node_id, assignments, self.address)\n"
                    "            return\n"
                ),
            ),
            (
                "cluster/dispatcher/sessions.py",
                (
                    "        if self.parts.receipts.missing(self.node_id, assignments):\n"
                    "            return False\n"
                ),
                "",
            ),
        ),
        "kill-one,pause-agent",
    ),
    Mutant(
        "skip-compare",
        "a write does not compare the secret that it was decided from: lost updates",
        (
            (
                "cluster/store/batch.py",
                "        self.compares.append(interface.Unchanged(key, stored.mod_revision))\n",
                (  # with every kind of record, the cluster is damaged before a run begins
                    "        if stored.record.kind is not Kind.SECRET:\n"
                    "            self.compares.append("
                    "interface.Unchanged(key, stored.mod_revision))\n"
                ),
            ),
        ),
        "kill-leader,pause-manager",
    ),
    Mutant(
        "forget-request-id",
        "a resent request is carried out again",
        (
            (
                "cluster/control/requests.py",
                "stored = view.requests.get(self._context.request_id)\n",
                "stored = None if view.revision else view.requests.get(self._context.request_id)\n",
            ),
            ("cluster/control/requests.py", "*guards, Create(record))", "*guards)"),
        ),
        "kill-leader,kill-one,pause-engine,leader-alone",
    ),
    Mutant(
        "ack-before-commit",
        "a write is acknowledged before a quorum holds it",
        (
            (
                "cluster/store/sealed_store.py",
                "            revision = await self._batcher.submit(pending)\n",
                (
                    "            asyncio.ensure_future(self._batcher.submit(pending))\n"
                    "            revision = self.view.revision\n"
                ),
            ),
        ),
        "kill-leader,leader-alone",
    ),
    Mutant(
        "unknown-is-success",
        "an unknown outcome is reported as success (raftos, pysyncobj)",
        (
            (
                "cluster/store/batcher.py",
                "                return audit_record, request_id\n",
                "                self._finish_batch(batch, audit_record, 0)\n",
            ),
        ),
        "leader-alone,pause-engine",
        all_long=True,
    ),
    Mutant(
        "cancel-moves-chain",
        "the audit chain counts a link that was never written",
        (
            (
                "cluster/store/batcher.py",
                "                    case interface.Cancelled():\n",
                (
                    "                    case interface.Cancelled():\n"
                    "                        self.head = self.head.after(audit_record)\n"
                ),
            ),
        ),
        "leader-alone,pause-engine",
        all_long=True,
    ),
    Mutant(
        "lose-watch-revision",
        "a watch that reconnects misses a change",
        (
            (
                "cluster/engine/etcd_watch.py",
                '            log.debug("engine.watch_reconnects"',
                '            following += 2\n            log.debug("engine.watch_reconnects"',
            ),
        ),
        "kill-engine,kill-one",
    ),
    Mutant(
        "repeat-watch-revision",
        "a watch that reconnects goes back in time (etcd after a partition)",
        (
            (
                "cluster/engine/etcd_watch.py",
                "                    if batch.revision >= following:\n",
                "                    if batch.revision:\n",
            ),
        ),
        "kill-engine,kill-one",
    ),
    Mutant(
        "stale-reads",
        "a manager answers from a view behind what the caller has seen",
        (
            (
                "cluster/api/edge.py",
                "        if text is None:\n            return\n",
                "        if text or text is None:\n            return\n",
            ),
            (
                "cluster/api/edge.py",
                "return managers.has_damage or len(states)",
                "return False and len(states)",
            ),
        ),
        "leader-alone,partition-one-way,pause-engine",
    ),
    Mutant(
        "no-fsync",
        "acknowledged writes are in no disk (NATS 2.12, pysyncobj)",
        (
            (
                "cluster/engine/etcd_member.py",
                '        "pre-vote": "true",\n',
                '        "pre-vote": "true",\n        "unsafe-no-fsync": "true",\n',
            ),
            ("tests/harness/servers/etcd_cluster.py", "return found[0]", "return found[-1]"),
        ),
        "power-loss-all",
    ),
    Mutant(
        "keep-removed-service",
        "an agent keeps the files of a service that was removed",
        (
            (
                "agent/session/assignments.py",
                "        if new is None:\n            removals.append(Remove(old))\n",
                "        if new is None:\n            continue\n",
            ),
        ),
        "kill-one,pause-agent",
    ),
    Mutant(
        "publish-with-a-gap",
        "a rotation takes the old file away before the new one is there",
        (
            (
                "agent/mounts/generations.py",
                "        before = set(self._list_targets())\n",
                (
                    "        self._remove_targets(keep=())\n"
                    "        before = set(self._list_targets())\n"
                ),
            ),
        ),
        "kill-one,pause-agent",
    ),
    Mutant(
        "write-in-place",
        "a rotation writes into the published file: readers see half of it",
        (
            (
                "agent/mounts/generations.py",
                (
                    '        name = f"..{max((_number(name) for name in self._list_generations()), '
                    'default=0) + 1}"\n'
                ),
                (
                    '        name = self.current() or "..1"\n'
                    "        if self.current():\n"
                    "            self._drop(name)\n"
                ),
            ),
        ),
        "kill-one,pause-agent",
    ),
    Mutant(
        "release-to-all",
        "a task that a rollout has not released gets the new version",
        (
            (
                "cluster/dispatcher/assignments.py",
                "        wanted = held.get(reference.secret_id)\n",
                "        wanted = None\n",
            ),
        ),
        "kill-one,pause-agent",
    ),
    Mutant(
        "roll-nothing-back",
        "a rollout that goes back leaves the failed version primary",
        (
            (
                "cluster/control/rules/rollouts/rollbacks.py",
                "[Replace(stored, after), *_restore_version(view, rollout, now_s, request_id)]",
                "[Replace(stored, after)]",
            ),
        ),
        "kill-one,pause-agent",
    ),
    Mutant(
        "unhealthy-is-good",
        "a rollout does not ask the service's check",
        (
            (
                "cluster/control/rules/rollouts/target_states.py",
                "in_place and _judge_health(task, status, facts) is False:",
                "in_place and False:",
            ),
        ),
        "kill-one,pause-agent",
    ),
    Mutant(
        "issue-retired",
        "a retired version is issued as the version before",
        (
            (
                "cluster/dispatcher/assignments.py",
                "before.state is not VersionState.ACTIVE or before.leaked:\n",
                "before.destroyed or before.leaked:\n",
            ),
        ),
        "kill-one,pause-agent",
    ),
    Mutant(
        "push-unprepared",
        "nodes get a credential before the third party accepts it",
        (
            (
                "cluster/control/duties/rotations.py",
                "secrets.RotationStep.PREPARE if rotation.hook else secrets.RotationStep.PUSH,",
                "secrets.RotationStep.PUSH,",
            ),
        ),
        "kill-one,pause-agent",
    ),
    Mutant(
        "evict-without-marks",
        "what an evicted node held is not flagged",
        (
            (
                "cluster/control/operations/nodes.py",
                "                await self._mark(principal, node_id, held)\n",
                "",
            ),
        ),
        "evict-agent",
    ),
    Mutant(
        "key-of-another",
        "a certificate is renewed without its key: half of a set",
        (
            (
                "agent/certificates/certificates.py",
                "contents = (_pem(message.chain), key_pem, _pem(message.anchors))",
                "contents = (_pem(message.chain), key_to_pem(new_key()), _pem(message.anchors))",
            ),
        ),
        "kill-one,pause-agent",
    ),
    Mutant(
        "any-clock-dates",
        "a manager issues by its wrong clock, and the node installs the certificate",
        (
            (
                "cluster/manager/timekeeping/clocks.py",
                "FEWEST_TO_OUTVOTE: Final = 3",
                "FEWEST_TO_OUTVOTE: Final = 99",
            ),
            ("cluster/dispatcher/renewals.py", "if request.fit is not None and", "if False and"),
            (
                "agent/certificates/certificates.py",
                "if dates.fit(self._date, EARLIEST):",
                "if True:",
            ),
        ),
        "clock-jump",
        3.0,
    ),
    Mutant(
        "act-without-the-duty",
        "a holder that lost its lease goes on writing (a lock without fencing)",
        (
            (
                "cluster/manager/duties.py",
                "lambda write: replace(write, guards=(*write.guards, guard)),",
                "lambda write: replace(write, guards=(*write.guards, guard)[:0]),",
            ),
        ),
        "lease-lost",
        1.5,
    ),
    Mutant(
        "start-without-log",
        "a member that forgot everything takes part under its old name (etcd on another disk)",
        (("cluster/engine/etcd_member.py", "            await self._wait_for_wal()\n", ""),),
        "disk-gone",
        1.0,
    ),
    Mutant(
        "keep-past-the-lease",
        "a dead-man's switch that does not switch",
        (
            (
                "agent/session/lease.py",
                " if source.wipe_on_lease_loss)\n",
                " if source.wipe_on_lease_loss and not now_s)\n",
            ),
        ),
        "node-lease-lost",
    ),
    Mutant(
        "where-forgets",
        "operators are not told where a version was, once it is gone from there",
        (
            (
                "cluster/control/operations/exposure.py",
                "            if version is None or receipt.version == version\n",
                "            if version is None and receipt.dropped_at is None\n",
            ),
        ),
        "kill-one,pause-agent",
    ),
)


def plant(mutant: Mutant | None, source: Path, place: Path) -> Path:
    """Copy the product from `source` to `place`, and plant `mutant` unless it is None.

    Returns the path of the Python interpreter that runs the copy.
    """
    return plant_tree(mutant.edits if mutant else (), place, source)


def _run(mutant: Mutant | None, source: Path, options: RunOptions) -> Run:
    """Run the fault harness on a copy of `source`, with `mutant` planted unless it is None."""
    with tempfile.TemporaryDirectory(prefix="srm-") as directory:
        python = plant(mutant, source, Path(directory))
        done = subprocess.run(
            [python, "-m", "tests.search.faults", *options.argv()],
            cwd=directory,
            capture_output=True,
            text=True,
            check=False,
        )
    run = Run.of(done.returncode, done.stderr)
    if done.returncode != 0 and not run.violations:
        sys.stderr.write(f"the run broke\n{done.stderr[-2000:]}\n")
    if mutant is None:
        sys.stderr.write(f"control {' '.join(options.argv())}: {run.as_control()}\n")
        sys.stderr.writelines(f"  {violation[:160]}\n" for violation in run.violations)
    return run


def _describe_commit() -> str:
    """Return the checkout's commit id, with a suffix if there are uncommitted changes."""
    git = ["git", "-C", str(ROOT)]
    head = subprocess.check_output([*git, "rev-parse", "--short=7", "HEAD"], text=True).strip()
    changed = subprocess.check_output([*git, "status", "--porcelain", "--", *COPIED], text=True)
    return head + (WITH_CHANGES if changed else "")


def main(arguments: Sequence[str]) -> int:
    """Test the mutants named in `arguments` (by default, all), and return the exit code.

    With `--record FILE ...`, merge those result files into `mutants.json` instead.
    """
    if arguments[:1] == ["--record"]:
        for path in arguments[1:]:
            record(Path(path))
        return 0
    if unknown := {*arguments} - {mutant.name for mutant in MUTANTS}:
        sys.stderr.write(f"no such bug: {' '.join(sorted(unknown))}\n")
        return 2
    chosen = [mutant for mutant in MUTANTS if not arguments or mutant.name in arguments]
    with tempfile.TemporaryDirectory(prefix="srm-") as directory:
        source = Path(directory)  # a copy, so that edits to the checkout do not affect the runs
        commit = _describe_commit()
        plant(None, ROOT, source)
        compileall.compile_dir(source, quiet=1)  # once, not in each copy
        results = _run_mutants(chosen, source, commit)
    missed = [result.name for result in results if not result.found]
    sys.stderr.write(f"{len(results) - len(missed)} of {len(results)} found\n")
    return 1 if missed or any(result.control is not Control.PASSED for result in results) else 0


def _run_mutants(chosen: Sequence[Mutant], source: Path, commit: str) -> list[Result]:
    """Run the mutants one after another, and save the results after each."""
    known = {mutant.name: mutant for mutant in MUTANTS}
    trials = Trials(lambda name, options: _run(known.get(name), source, options), commit)
    output = ROOT / "build/faults"
    output.mkdir(parents=True, exist_ok=True)
    results: list[Result] = []
    for mutant in chosen:
        options = [
            RunOptions(seed, mutant.minutes, mutant.faults, mutant.all_long) for seed in SEEDS
        ]
        results.append(trials.try_bug(mutant.name, options))
        sys.stderr.write(f"{results[-1].describe()}\n")
        sys.stderr.flush()
        by_name = {result.name: result.to_json() for result in results}
        (output / "mutants.json").write_text(json.dumps(by_name, indent=2) + "\n")
    return results


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
