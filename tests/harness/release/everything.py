"""All that a cluster shows of what it keeps, for a comparison field by field."""

import json
from typing import Any, Final

from strongroom.cluster.control.rules.rollouts.rollouts import MAX_FINISHED_ROLLOUTS
from tests.harness.clusters.running import wait_until
from tests.harness.release.releases import V1, V2, V3, V4, V5, V6, V7, Release, Site

_QUESTIONS_1: Final = (
    "secret ls", "secret inspect db-password", "secret where db-password", "secret rotation made",
    "config ls", "config inspect app.toml",
    "service ls", "service inspect web", "service inspect api", "service ps web", "service ps api",
    "rollout ls", "token ls", "operator ls", "manager ls", "status", "audit query",
    "node ls", "node inspect n1", "node exposure n1", "node exposure spare",
)  # fmt: skip
_QUESTIONS_2: Final = (
    "secret ls", "secret inspect hooked", "secret rotation hooked", "secret where blue-db",
    "config inspect blue-conf", "service inspect blue-web", "service ps blue-web", "service ids",
    "service names", "team ls", "team inspect blue", "project ls", "operator ls", "token ls",
    "key unlock ls", "backup key ls", "node exposure n1", "audit query",
)  # fmt: skip
_QUESTIONS_3: Final = (
    "secret ls", "secret inspect confined", "secret inspect deploy-key", "secret access blue-db",
    "service inspect signed", "service ps confined", "node inspect reserved", "project ls",
    "image ls", "image policies", "operator signing-key ls", "operator leftovers", "token ls",
    "audit query",
)  # fmt: skip
_QUESTIONS_4: Final = (
    "secret ls", "secret inspect store-db-password", "config inspect account.conf",
    "service inspect store", "service inspect detaching", "service ps account", "audit query",
)  # fmt: skip
_QUESTIONS_5: Final = (
    "secret ls", "secret inspect linked-password", "config ls", "service inspect linked",
    "service ps linked", "operator ls", "audit query",
)  # fmt: skip
_QUESTIONS_6: Final = ("secret inspect revoked", "secret rotation revoked", "service ps revoked")
_QUESTIONS_7: Final = ("service inspect absolute", "service ps absolute")
_QUESTIONS: Final = {
    V1: _QUESTIONS_1, V2: _QUESTIONS_2, V3: _QUESTIONS_3, V4: _QUESTIONS_4, V5: _QUESTIONS_5,
    V6: _QUESTIONS_6, V7: _QUESTIONS_7,
}  # fmt: skip
"""By the release whose story created the objects."""

OF_THE_MOMENT: Final = frozenset(
    {"state_since", "size_bytes", "sessions_here", "findings", "manager", "leader", "kind"}
)
"""Fields that a restart changes: they tell how the cluster is, not what it keeps."""

_ASK: Final = r"""
import importlib.metadata, sys
main = importlib.metadata.distribution("strongroom").entry_points["strongroom"].load()
for question in sys.argv[1:]:
    if main([*question.split(), "--format", "json"]):
        sys.exit(question + " failed")
    print(end="\0", flush=True)
"""
"""Runs a release's commands in one process: the start is most of what each of them costs."""


def everything(site: Site, *stories: Release) -> dict[str, object]:
    """Return every answer about what `stories` created, by the command that was typed for it."""
    # The stories start a new key epoch: what the old one sealed of the audit moves to a file.
    archives = wait_until(lambda: _archives(site), "the audit under the old key is exported")
    questions = dict.fromkeys(one for story in stories for one in _QUESTIONS[story])
    return {"audit archives": archives, **_ask(site, list(questions))}


def _archives(site: Site) -> object:
    socket = str(site.cluster.managers[0].admin_socket)
    return site.admin.json("audit", "archives", "--admin-socket", socket)


def _ask(site: Site, questions: list[str]) -> dict[str, object]:
    python = site.admin.release.program("python")
    done = site.admin.run_program(python, "-I", "-c", _ASK, *questions)
    assert done.code == 0, done.stderr
    responses = zip(questions, done.stdout.split("\0")[:-1], strict=True)
    return {question: _parse(question, text) for question, text in responses}


def _parse(question: str, text: str) -> object:
    if question.startswith("audit"):
        return [json.loads(line) for line in text.splitlines()]
    if question == "rollout ls":
        return _lasting_rollouts(json.loads(text))
    return json.loads(text)


def _lasting_rollouts(rollouts: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Leave out what the next sweep may remove, and the running time of open rollouts.

    A sweep keeps those that ended last. Times are rounded, so the last place may be tied.
    """
    ends = sorted(one["finished_at"] for one in rollouts if one["finished_at"])
    last_place = ends[-MAX_FINISHED_ROLLOUTS] if len(ends) >= MAX_FINISHED_ROLLOUTS else ""
    finished = [one for one in rollouts if (one["finished_at"] or "") > last_place]
    return [*finished, *(one | {"elapsed_s": 0} for one in rollouts if not one["finished_at"])]
