"""Decides whose services have a say in the rotation of a secret. Pure.

A service is *foreign* to a secret if its operators may only `use` the secret, not `control` it.
Ordinarily its update policy and health check count like those of the owner's services. While *the
owner decides*, they do not: a foreign service only follows the rotation. Source:
docs/how-to/grow.md#shared-secrets.
"""

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Final

from strongroom.cluster.control.callers import grants_of
from strongroom.cluster.control.policy import Principal, Role, level_on
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.store.indexes import label_of
from strongroom.cluster.store.records.deliveries import RolloutRecord
from strongroom.cluster.store.records.members import Level, OperatorRole
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View

STOPPED_BY_OTHERS: Final = "a service of another team stopped it"


def describe_overruling(name: str) -> str:
    """Return the message that another team stopped a rotation, with how to overrule them."""
    return (
        f"{STOPPED_BY_OTHERS}; to overrule that, first run `strongroom secret update {name} "
        "--owner-decides`"
    )


def is_exposed(secret: SecretRecord, number: int | None) -> bool:
    """Return whether an evicted node, or a former manager, had the value of a version."""
    version = versions.find(secret, number) if number is not None else None
    return version is not None and version.exposed_at is not None


def owner_decides(secret: SecretRecord, before: int | None = None) -> bool:
    """Return whether a rotation ignores the health and update policy of other teams' services.

    It does if the secret's setting says so, and whenever it replaces an exposed version. `before`
    is the version that tasks have until their turn.
    """
    left = versions.previous_primary(secret)
    is_left_exposed = left is not None and left.exposed_at is not None
    return secret.owner_decides or is_left_exposed or is_exposed(secret, before)


class Ownership:
    """Distinguishes other teams' services from those of a secret's owner.

    Like the view that it reads, it is valid only until the next await.
    """

    def __init__(self, view: View) -> None:
        self._view = view

    def is_foreign(self, secret: SecretRecord, service_id: str) -> bool:
        """Return whether a service belongs to a team or deployer that does not own the secret.

        That is so if somebody who can change the service may only use the secret, or if nobody who
        controls the service controls the secret. A service that only admins control is not foreign.
        """
        service = self._view.services.get_intact(service_id)
        if service is None:
            return False
        levels = {
            level_on(holder, secret.labels)
            for holder in self._holders
            if level_on(holder, service.record.spec.labels) is Level.CONTROL
        }
        return Level.USE in levels or (bool(levels) and Level.CONTROL not in levels)

    def foreign(self, secret: SecretRecord, services: Iterable[ServiceId]) -> frozenset[ServiceId]:
        """Return those of `services` that belong to others than the secret's owner."""
        return frozenset(
            service_id for service_id in set(services) if self.is_foreign(secret, service_id)
        )

    def followers(
        self, rollout: RolloutRecord, services: Iterable[ServiceId]
    ) -> frozenset[ServiceId]:
        """Return those of `services` whose health and update policy a rollout ignores."""
        stored = self._view.secrets.get(rollout.secret_id) if rollout.secret_id else None
        if stored is None or not owner_decides(stored.record, rollout.before_version):
            return frozenset()
        return self.foreign(stored.record, services)

    @cached_property
    def _holders(self) -> tuple[Principal, ...]:
        return tuple(_holders_of_rights(self._view))


def _holders_of_rights(view: View) -> Iterator[Principal]:
    """Yield a principal for each team and each deployer.

    A team counts also without members, so that a service does not change sides when they leave.
    Damaged records are left out: they must not stop a rotation.
    """
    for team in view.teams.intact():
        grants = {label_of(text): level for text, level in team.record.grants.items()}
        yield Principal(None, team.record.id, Role.MEMBER, grants=grants)
    for stored in view.operators.intact():
        operator = stored.record
        if operator.role is OperatorRole.DEPLOYER and (
            operator.removed_at is None or operator.waits
        ):
            grants_now = {} if view.teams.has_damage else grants_of(view, operator)
            yield Principal(None, operator.id, Role.DEPLOYER, operator.labels, grants_now)
