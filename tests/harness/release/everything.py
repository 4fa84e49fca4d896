"""Collects the output of a cluster's read-only commands, to compare it across an upgrade."""

import json
from typing import Any, Final

from strongroom.cluster.control.rules.rollouts.rollouts import MAX_FINISHED_ROLLOUTS
from tests.harness.clusters.running import wait_until
from tests.harness.release.releases import V1, V2, V3, V4, V5, V6, V7, V8, Release, ReleaseCluster

_QUERIES_1: Final = (
    "secret ls", "secret inspect db-password", "secret where db-password", "secret rotation made",
    "config ls", "config inspect app.toml",
    "service ls", "service inspect web", "service inspect api", "service ps web", "service ps api",
    "rollout ls", "token ls", "operator ls", "manager ls", "status", "audit query",
    "node ls", "node inspect n1", "node exposure n1", "node exposure spare",
)  # fmt: skip
_QUERIES_2: Final = (
    "secret ls", "secret inspect hooked", "secret rotation hooked", "secret where blue-db",
    "config inspect blue-conf", "service inspect blue-web", "service ps blue-web", "service ids",
    "service names", "team ls", "team inspect blue", "project ls", "operator ls", "token ls",
    "key unlock ls", "backup key ls", "node exposure n1", "audit query",
)  # fmt: skip
_QUERIES_3: Final = (
    "secret ls", "secret inspect confined", "secret inspect deploy-key", "secret access blue-db",
    "service inspect signed", "service ps confined", "node inspect reserved", "project ls",
    "image ls", "image policies", "operator signing-key ls", "operator leftovers", "token ls",
    "audit query",
)  # fmt: skip
_QUERIES_4: Final = (
    "secret ls", "secret inspect store-db-password", "config inspect account.conf",
    "service inspect store", "service inspect detaching", "service ps account", "audit query",
)  # fmt: skip
_QUERIES_5: Final = (
    "secret ls", "secret inspect linked-password", "config ls", "service inspect linked",
    "service ps linked", "operator ls", "audit query",
)  # fmt: skip
_QUERIES_6: Final = ("secret inspect revoked", "secret rotation revoked", "service ps revoked")
_QUERIES_7: Final = ("service inspect absolute", "service ps absolute")
_QUERIES_8: Final = ("secret inspect flat-password", "service inspect flat", "service ps flat")
_QUERIES: Final = {
    V1: _QUERIES_1, V2: _QUERIES_2, V3: _QUERIES_3, V4: _QUERIES_4, V5: _QUERIES_5,
    V6: _QUERIES_6, V7: _QUERIES_7, V8: _QUERIES_8,
}  # fmt: skip
"""The read-only commands that show the objects created by each release's script."""

VOLATILE_FIELDS: Final = frozenset(
    {"state_since", "size_bytes", "sessions_here", "findings", "manager", "leader", "kind"}
)
"""The fields that describe runtime state instead of stored data, so a restart changes them."""

_QUERY_SCRIPT: Final = r"""
import importlib.metadata, sys
main = importlib.metadata.distribution("strongroom").entry_points["strongroom"].load()
for question in sys.argv[1:]:
    if main([*question.split(), "--format", "json"]):
        sys.exit(question + " failed")
    print(end="\0", flush=True)
"""
"""A script that runs many commands in one process, because startup dominates their cost."""


def inspect_all_objects(site: ReleaseCluster, *stories: Release) -> dict[str, object]:
    """Inspect all objects that the `story-VERSION.sh` scripts created; return output by command."""
    # The stories start a new key epoch: audit records under the old key move to a file.
    archives = wait_until(
        lambda: _list_audit_archives(site), "the audit under the old key is exported"
    )
    queries = dict.fromkeys(query for story in stories for query in _QUERIES[story])
    return {"audit archives": archives, **_run_queries(site, list(queries))}


def _list_audit_archives(site: ReleaseCluster) -> object:
    socket = str(site.cluster.managers[0].admin_socket)
    return site.admin.json("audit", "archives", "--admin-socket", socket)


def _run_queries(site: ReleaseCluster, queries: list[str]) -> dict[str, object]:
    python = site.admin.release.program("python")
    done = site.admin.run_program(python, "-I", "-c", _QUERY_SCRIPT, *queries)
    assert done.code == 0, done.stderr
    responses = zip(queries, done.stdout.split("\0")[:-1], strict=True)
    return {query: _parse_output(query, text) for query, text in responses}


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
