"""All that a cluster shows of what it keeps, for a comparison field by field."""

import json
from typing import Final

from tests.release.releases import V1, V2, Release, Site
from tests.support.running import wait_until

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
_QUESTIONS: Final = {V1: _QUESTIONS_1, V2: _QUESTIONS_2}
"""By the release whose story created the objects."""

OF_THE_MOMENT: Final = frozenset(
    {"state_since", "size_bytes", "sessions_here", "findings", "manager", "leader", "kind"}
)
"""Fields that a restart changes: they tell how the cluster is, not what it keeps."""


def everything(site: Site, *stories: Release) -> dict[str, object]:
    """Return every answer about what `stories` created, by the command that was typed for it."""
    # Each story starts a new key epoch: what the old one sealed of the audit moves to a file.
    archives = wait_until(lambda: _archives(site), "the audit under the old key is exported")
    questions = dict.fromkeys(one for story in stories for one in _QUESTIONS[story])
    return {"audit archives": archives, **{one: _asked(site, one) for one in questions}}


def _archives(site: Site) -> object:
    socket = str(site.cluster.managers[0].admin_socket)
    return site.admin.json("audit", "archives", "--admin-socket", socket)


def _asked(site: Site, question: str) -> object:
    said = site.admin.ok(*question.split(), "--format", "json")
    if question.startswith("audit"):
        return [json.loads(line) for line in said.splitlines()]
    return json.loads(said)
