"""Collects the output of a cluster's read-only commands, to compare it across an upgrade."""

import json
from collections.abc import Sequence
from typing import Any, Final

from strongroom.cluster.control.rules.rollouts.rollouts import MAX_FINISHED_ROLLOUTS
from tests.harness.clusters.running import wait_until
from tests.harness.release.releases import ReleaseCluster, ReleaseShell

QUERIES: Final = (
    "secret ls", "secret inspect db-password", "secret inspect hooked", "secret inspect confined",
    "secret inspect deploy-key", "secret inspect store-db-password",
    "secret inspect linked-password", "secret inspect revoked", "secret inspect flat-password",
    "secret where db-password", "secret where blue-db", "secret access blue-db",
    "secret rotation made", "secret rotation hooked", "secret rotation revoked",
    "config ls", "config inspect app.toml", "config inspect blue-conf",
    "config inspect account.conf",
    "service ls", "service ids", "service names", "service inspect web", "service inspect api",
    "service inspect blue-web", "service inspect signed", "service inspect store",
    "service inspect detaching", "service inspect linked", "service inspect absolute",
    "service inspect flat", "service ps web", "service ps api", "service ps blue-web",
    "service ps confined", "service ps account", "service ps linked", "service ps revoked",
    "service ps absolute", "service ps flat", "rollout ls",
    "team ls", "team inspect blue", "project ls", "image ls", "image policies",
    "operator ls", "operator signing-key ls", "operator leftovers", "token ls",
    "node ls", "node inspect n1", "node inspect reserved", "node exposure n1",
    "node exposure spare", "manager ls", "key unlock ls", "backup key ls", "status", "audit query",
)  # fmt: skip
"""The read-only commands that show the objects created by `story.sh`."""

VOLATILE_FIELDS: Final = frozenset(
    {"state_since", "size_bytes", "sessions_here", "findings", "manager", "leader", "kind"}
)
"""The fields that describe runtime state instead of stored data, so a restart changes them."""
REKEYED_FIELDS: Final = VOLATILE_FIELDS | {"index", "key_epoch", ".rollout ls.step"}
"""The fields that an upgrade changes if it replaces the root key, which rewrites every record.

It does so after `story.sh`, whose audit log is trimmed and might hide the removal of a key.
"""

_QUERY_SCRIPT: Final = r"""
import importlib.metadata, sys
main = importlib.metadata.distribution("strongroom").entry_points["strongroom"].load()
for question in sys.argv[1:]:
    if main(question.split()):
        sys.exit(question + " failed")
    print(end="\0", flush=True)
"""
"""A script that runs many commands in one process, because startup dominates their cost."""


def inspect_all_objects(
    site: ReleaseCluster, queries: Sequence[str] = QUERIES
) -> dict[str, object]:
    """Inspect all objects that `story.sh` created; return the parsed output by command."""
    # The story starts a new key epoch: audit records under the old key move to a file.
    archives = wait_until(
        lambda: _list_audit_archives(site), "the audit under the old key is exported"
    )
    printed = _run_queries(site.admin, queries, "--format json")
    parsed = {query: _parse_output(query, text) for query, text in printed.items()}
    return {"audit archives": archives, **parsed}


def collect_piped_output(shell: ReleaseShell) -> dict[str, str]:
    """Return what the commands that show the story's objects print into a pipe, by command."""
    more = ("secret versions db-password", "ca ls", "hook ls", "audit verify")
    return _run_queries(shell, (*QUERIES, *more))


def _run_queries(shell: ReleaseShell, queries: Sequence[str], flags: str = "") -> dict[str, str]:
    """Run each of `queries` with `flags`; return what it printed into a pipe."""
    commands = (f"{query} {flags}" for query in queries)
    done = shell.run_program(shell.release.program("python"), "-I", "-c", _QUERY_SCRIPT, *commands)
    assert done.code == 0, done.stderr
    return dict(zip(queries, done.stdout.split("\0")[:-1], strict=True))


def _list_audit_archives(site: ReleaseCluster) -> object:
    socket = str(site.cluster.managers[0].admin_socket)
    return site.admin.json("audit", "archives", "--admin-socket", socket)


def _parse_output(query: str, text: str) -> object:
    if query.startswith("audit"):
        return [json.loads(line) for line in text.splitlines()]
    if query == "rollout ls":
        return _select_stable_rollouts(json.loads(text))
    return json.loads(text)


def _select_stable_rollouts(rollouts: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the rollouts in a form that does not change with time, so they can be compared.

    Unfinished rollouts get an elapsed time of zero. The manager keeps only the newest finished
    rollouts, so older ones are omitted. Finish times are rounded, so those that tie with the oldest
    kept rollout are omitted too.
    """
    ends = sorted(row["finished_at"] for row in rollouts if row["finished_at"])
    last_place = ends[-MAX_FINISHED_ROLLOUTS] if len(ends) >= MAX_FINISHED_ROLLOUTS else ""
    finished = [row for row in rollouts if (row["finished_at"] or "") > last_place]
    return [*finished, *(row | {"elapsed_s": 0} for row in rollouts if not row["finished_at"])]
