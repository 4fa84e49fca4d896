"""Describes for the audit log which secrets and configs a service gains or loses. Pure.

Whoever attaches a secret to a service can read the secret. The description is built from the
records being written, so no operation or client can avoid it. It goes into the audit entry's
`detail`, where an auditor can search for a secret's name:

    attached: secret/db config/app; detached: secret/old
"""

from collections.abc import Iterable, Iterator

from strongroom.cluster.store.records.services import SecretReference, ServiceRecord, ServiceSpec
from strongroom.cluster.store.steps import Create, Remove, Replace, Step

type _Difference = tuple[str, list[str]]
"""What has happened, and to which objects."""


def describe_attachments(steps: Iterable[Step]) -> str:
    """Return a text for the audit log on how `steps` change the files and commands of services.

    For example: "attached: secret/db; new health command". Returns "" if there is no such change.
    """
    parts = _list_differences(steps)
    return "; ".join(f"{verb}: {' '.join(names)}" if names else verb for verb, names in parts)


def list_described_objects(steps: Iterable[Step]) -> list[str]:
    """Return the objects that `describe_attachments` names for `steps`, such as `secret/db`."""
    return list(dict.fromkeys(name for _, names in _list_differences(steps) for name in names))


def _list_differences(steps: Iterable[Step]) -> Iterator[_Difference]:
    for step in steps:
        match step:
            case Create(ServiceRecord() as service):
                yield from _differences(ServiceSpec(), service.spec)
            case Remove(stored) if isinstance(stored.record, ServiceRecord):
                yield from _differences(stored.record.spec, ServiceSpec())
            case Replace(stored, ServiceRecord() as service) if isinstance(
                stored.record, ServiceRecord
            ):
                yield from _differences(stored.record.spec, service.spec)
                if stored.record.previous_spec is not None and service.previous_spec is None:
                    yield "rollback dropped", [f"service/{service.name}"]
            case _:
                pass


def _differences(before: ServiceSpec, after: ServiceSpec) -> Iterator[_Difference]:
    old, new = _references_by_resource(before), _references_by_resource(after)
    changes = {
        "attached": new.keys() - old.keys(),
        "detached": old.keys() - new.keys(),
        "changed": {name for name in old.keys() & new.keys() if old[name] != new[name]},
    }
    for verb, names in changes.items():
        if names:
            yield verb, sorted(names)
    # These commands can read the files. Their words are left out: they may contain a password.
    for purpose, command in _commands(after).items():
        if command and command != _commands(before)[purpose]:
            yield f"new {purpose} command", []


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
