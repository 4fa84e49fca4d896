"""Decides which services can delay or stop the rotation of a shared secret. Pure.

A secret's *owner* is whoever has `control` of it. A service is *foreign* to the secret if the
service's operators may only `use` the secret.

Normally, a rotation respects the update policy and health check of every service. It ignores those
of foreign services in two cases:

- The secret has the setting `owner_decides`.
- The rotation replaces an exposed version.

Foreign services still get the new version. Source: docs/how-to/grow.md#shared-secrets.
"""

from collections.abc import Iterable, Iterator
from functools import cached_property

from strongroom.cluster.control.callers import grants_of
from strongroom.cluster.control.policy import Principal, Role, level_on
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.store.indexes import label_of
from strongroom.cluster.store.records.deliveries import RolloutRecord
from strongroom.cluster.store.records.members import Level, OperatorRole
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View


def describe_overruling(name: str) -> str:
    """Return the message for a rotation that was stopped by a foreign service.

    The message tells the secret's owner how to overrule that service. `name` is the secret's name.
    """
    return (
        "a service of another team stopped it; to overrule that, first run "
        f"`strongroom secret update {name} --owner-decides`"
    )


def is_exposed(secret: SecretRecord, number: int | None) -> bool:
    """Return whether an evicted node, or a former manager, had the value of a version."""
    version = versions.find(secret, number) if number is not None else None
    return version is not None and version.exposed_at is not None


def owner_decides(secret: SecretRecord, before: int | None = None) -> bool:
    """Return whether a rotation of `secret` can be held up only by its owner's services.

    That is so if `secret.owner_decides` is set, or if an exposed version is being replaced.
    `before` is the number of the version that tasks keep until the rollout reaches them.
    """
    left = versions.previous_primary(secret)
    is_left_exposed = left is not None and left.exposed_at is not None
    return secret.owner_decides or is_left_exposed or is_exposed(secret, before)


class Ownership:
    """Determines whether a service belongs to the owner of a secret or to another team.

    An instance reads the store's view, so it is valid only until the next `await`.
    """

    def __init__(self, view: View) -> None:
        self._view = view

    def is_foreign(self, secret: SecretRecord, service_id: str) -> bool:
        """Return whether a service belongs to someone other than the secret's owner.

        A service's owners are the teams and deployers that control it. The service is foreign in
        either of these cases:

        - One of its owners may use the secret, but not control it.
        - None of its owners controls the secret.

        A service that only admins control is never foreign.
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
        """Return the subset of `services` that does not belong to the owner of `secret`."""
        return frozenset(
            service_id for service_id in set(services) if self.is_foreign(secret, service_id)
        )

    def followers(
        self, rollout: RolloutRecord, services: Iterable[ServiceId]
    ) -> frozenset[ServiceId]:
        """Return the members of `services` that get the change, but cannot hold up `rollout`.

        If `owner_decides` is true for the secret, these are the services that do not belong to the
        secret's owner. Otherwise the result is empty.
        """
        stored = self._view.secrets.get(rollout.secret_id) if rollout.secret_id else None
        if stored is None or not owner_decides(stored.record, rollout.before_version):
            return frozenset()
        return self.foreign(stored.record, services)

    @cached_property
    def _holders(self) -> tuple[Principal, ...]:
        return tuple(_holders_of_rights(self._view))


def _holders_of_rights(view: View) -> Iterator[Principal]:
    """Yield a principal for each team and each deployer.

    Teams without members are included, so that the owner of a service does not change when the last
    member leaves. Damaged records are skipped, because they must not stop a rotation.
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
