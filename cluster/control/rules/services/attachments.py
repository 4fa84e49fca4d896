"""Describes for the audit log which secrets and configs a service gains or loses. Pure.

Whoever attaches a secret to a service can read the secret. The description is built from the
records being written, so no operation or client can avoid it. It goes into the audit entry's
`detail`, where an auditor can search for a secret's name:

    attached: secret/db config/app; detached: secret/old
"""

from collections.abc import Iterable, Iterator
from typing import Final

from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.services import SecretReference, ServiceRecord, ServiceSpec
from strongroom.cluster.store.steps import Create, Remove, Replace, Step

FORBIDDEN: Final = "may not use"
MISSING: Final = "not found"
"""These two begin the `detail` of a refused attempt to attach a secret or config."""
_VERBS: Final = ("attached", "detached", "changed", "rollback dropped", FORBIDDEN, MISSING)
_ACTIONS: Final = ("service.", "rollout.", "secret.remove", "config.remove")
"""The name prefixes of the audited actions that can change a service.

Only audit entries with these actions list attached and detached secrets in their `detail`.
"""


def describe_attachments(steps: Iterable[Step]) -> str:
    """Return a text for the audit log on how `steps` change the files and commands of services.

    For example: "attached: secret/db; new health command". Returns "" if there is no such change.
    """
    parts: list[str] = []
    for step in steps:
        match step:
            case Create(ServiceRecord() as service):
                parts += _differences(ServiceSpec(), service.spec)
            case Remove(stored) if isinstance(stored.record, ServiceRecord):
                parts += _differences(stored.record.spec, ServiceSpec())
            case Replace(stored, ServiceRecord() as service) if isinstance(
                stored.record, ServiceRecord
            ):
                parts += _differences(stored.record.spec, service.spec)
                if stored.record.previous_spec is not None and service.previous_spec is None:
                    parts.append(f"rollback dropped: service/{service.name}")
            case _:
                pass
    return "; ".join(parts)


def described_resources(entry: AuditEntry) -> Iterator[str]:
    """Yield the resources that an entry attached, detached or refused, such as `secret/db`."""
    if not entry.action.startswith(_ACTIONS):
        return
    for part in entry.detail.split("; "):
        verb, _, names = part.partition(": ")
        if verb in _VERBS:
            yield from names.split()


def _differences(before: ServiceSpec, after: ServiceSpec) -> Iterator[str]:
    old, new = _references_by_resource(before), _references_by_resource(after)
    changes = {
        "attached": new.keys() - old.keys(),
        "detached": old.keys() - new.keys(),
        "changed": {name for name in old.keys() & new.keys() if old[name] != new[name]},
    }
    for verb, names in changes.items():
        if names:
            yield f"{verb}: {' '.join(sorted(names))}"
    # These commands can read the files. Their words are left out: they may contain a password.
    for purpose, command in _commands(after).items():
        if command and command != _commands(before)[purpose]:
            yield f"new {purpose} command"


def _references_by_resource(spec: ServiceSpec) -> dict[str, set[SecretReference]]:
    references: dict[str, set[SecretReference]] = {}
    for reference in spec.references:
        kind = "config" if reference.config else "secret"
        references.setdefault(f"{kind}/{reference.source}", set()).add(reference)
    return references


def _commands(spec: ServiceSpec) -> dict[str, tuple[str, ...]]:
    return {
        "on-change": spec.on_change.command if spec.on_change else (),
        "health": spec.health.command if spec.health else (),
    }
