"""Builds fake observations of a cluster, for testing the checks in `promises.py`."""

from dataclasses import replace

from tests.search.stories.model import (
    HOUR,
    PLACED,
    Observation,
    SecretReport,
    note_refused_passwords,
)
from tests.search.stories.promises import find_violations
from tests.search.stories.stage import build_initial_model


def observe(now=0.0, db=("first-db",), logins=None, report=None, files=None, **changes):
    """Return a fake observation of a newly set up cluster, modified by the arguments.

    Three arguments describe the secret "db". `db` lists its values, oldest first. `logins` lists
    the passwords that Redis accepts for it. `report` overrides fields of its `SecretReport`.

    `files` overrides the contents of files, and `changes` overrides any field of the observation.
    """
    model = build_initial_model(0.0)
    model.services[PLACED].nodes = ("n1",)
    contents = {
        (node, service, secret.name): db[-1] if secret.name == "db" else secret.value
        for node, service, secret, _ in model.references()
    }
    secrets = {
        name: SecretReport(1, (1,), next_at=3 * HOUR if secret.period_s else float("inf"))
        for name, secret in model.secrets.items()
    }
    numbers = tuple(range(1, len(db) + 1))
    secrets["db"] = replace(secrets["db"], primary=len(db), versions=numbers, **(report or {}))
    seen = Observation(
        now=now,
        files={place: content for place, content in (contents | (files or {})).items() if content},
        logins={"db": frozenset(db if logins is None else logins), "cache": {"first-cache"}},
        visible={"alice": {"db", "api-key"}, "bob": {"cache", "cookie"}},
        admitted=frozenset(),
        secrets=secrets,
        findings=(),
        ready_nodes=3,
        placed=("n1",),
    )
    return replace(seen, **changes)


def find_kinds(model, seen):
    return {violation.kind for violation in find_violations(model.follow(seen), seen)}


def advance_model(model, seen):
    assert find_kinds(model, seen) == set()
    model = model.follow(seen)
    note_refused_passwords(model, seen)
    return model
