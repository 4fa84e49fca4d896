"""The operations that secrets and configs share: find, label, list, inspect and remove.

`ContentKind` describes the differences between the two. Secrets and configs have separate records,
so an operation on configs never finds a secret, and vice versa.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from strongroom.cluster.control.pages import WHOLE, Entry, Page, Paging, page_of
from strongroom.cluster.control.policy import (
    Action,
    Principal,
    Resource,
    hook_of,
    in_reach,
    scopes_of,
)
from strongroom.cluster.control.requests import Decision, RequestContext, Requests, Result
from strongroom.cluster.control.rules.rights import write_checks
from strongroom.cluster.control.rules.rotations.retention import value_removals
from strongroom.cluster.control.rules.secrets.references import (
    advise_release,
    check_label_change,
    drop_rollbacks,
    is_handed_back,
    name_services,
    removal_obstacle,
    rollback_only_services,
)
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.labels import LabelChange, LabelsChanged
from strongroom.cluster.protocol.ids import SecretId, VersionNumber, check_name, quote_taken_name
from strongroom.cluster.protocol.labels import carries, changed_labels, without_labels
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NameRecord, name_id
from strongroom.cluster.store.records.secrets import SecretValueRecord, VersionedRecord, value_id
from strongroom.cluster.store.steps import Create, Remove, Replace, Step
from strongroom.cluster.store.view import Stored, Table, View

MAX_VALUE_BYTES: Final = 511_999


@dataclass(frozen=True, slots=True)
class ContentKind[R: VersionedRecord, Metadata: Mapping[str, object]]:
    """Describes one kind of stored content: either secrets or configs.

    Code that handles both kinds reads the differences from this object: the store's table, the
    error classes, and the permissions to check.
    """

    record_kind: Kind
    table: Callable[[View], Table[R]]
    by_name: Callable[[View, str], Stored[R] | None]
    """A function that looks up a secret or config by name, ignoring case."""
    metadata: Callable[[View, Principal, Stored[R]], Metadata]
    """A function that returns the metadata of a secret or config, as an operator may see it."""
    not_found: type[errors.NotFound]
    in_use: type[errors.Conflict]
    to_label: Action
    to_list: Action
    to_inspect: Action

    def find(self, view: View, name: str) -> Stored[R] | None:
        """Return the secret or config called `name`. The lookup is case-sensitive.

        Returns None if there is no such object.
        """
        stored = self.by_name(view, name)
        return stored if stored is not None and stored.record.name == name else None

    def get(self, view: View, name: str) -> Stored[R]:
        """Like `find`, but raise NotFound if there is no such object."""
        stored = self.find(view, name)
        if stored is None:
            raise self.missing(name)
        return stored

    def missing(self, name: str) -> errors.NotFound:
        """Return the error for a name that does not exist."""
        kind = self.record_kind.value
        return self.not_found(
            f"there is no {kind} {name!r}; see `strongroom {kind} ls`, or if it was removed by "
            "mistake, docs/how-to/undo.md#a-removed-secret"
        )

    def resource(self, view: View, name: str) -> Resource:
        """Return the name and labels of a secret or config as a `Resource`, for an access check.

        If no such secret or config exists, the resource has no labels.
        """
        stored = self.find(view, check_name(name))
        labels = stored.record.labels if stored is not None else {}
        return Resource(self.record_kind.value, name, labels)


class Contents[R: VersionedRecord, Metadata: Mapping[str, object]]:
    """The operations that secrets and configs share."""

    _kind: ContentKind[R, Metadata]

    def __init__(self, requests: Requests, entropy: Entropy) -> None:
        self._requests = requests
        self._entropy = entropy

    async def set_labels(
        self,
        context: RequestContext,
        name: str,
        body: LabelChange,
        *,
        only_if: Callable[[Mapping[str, str]], None] = lambda _labels: None,
    ) -> Result[LabelsChanged]:
        """Change the labels of a secret or config.

        Labels decide who has access. An operator normally cannot remove the labels that give them
        access; `is_handed_back` defines the exception.

        Raises Conflict if a service uses the object and that service's deployers would lose access.
        `body.keep_services` overrides this. It has no effect when a team gives the object up,
        because the team must not go on using it.

        `only_if` is called with the current labels, and may raise to prevent the change.
        """

        def resources(view: View) -> Sequence[Resource]:
            before = self._kind.resource(view, name)
            after = changed_labels(before.labels, body.add, body.remove)
            if is_handed_back(view, context.principal, before.labels, after):
                return [before]
            return [before, Resource(before.kind, name, after, is_outcome=True)]

        def decide(view: View) -> Decision[LabelsChanged]:
            stored = self._kind.get(view, name)
            only_if(stored.record.labels)
            labels = changed_labels(stored.record.labels, body.add, body.remove)
            after = msgspec.structs.replace(stored.record, labels=labels)
            # First, because no advice about services helps with a label that may not be changed.
            write_checks.check_labels_of_others(
                view, context.principal, [Replace(stored, after)], self._requests.clock.now_s()
            )
            # A team must not go on using an object that it has taken out of its project.
            if not body.keep_services or is_handed_back(
                view, context.principal, stored.record.labels, labels
            ):
                check_label_change(view, context.principal, stored.record, labels)
            if after != stored.record:
                after = msgspec.structs.replace(after, updated_at=self._requests.clock.now_s())
            response: LabelsChanged = {"name": name, "labels": labels}
            if absent := without_labels(stored.record.labels, body.remove)[1]:
                response["absent_labels"] = absent
            return Decision([Replace(stored, after)], response)

        audited = context.with_option("keep-services", body.keep_services)
        return await self._requests.run_once(audited, self._kind.to_label, resources, decide)

    def list(
        self,
        principal: Principal,
        paging: Paging = WHOLE,
        *,
        labels: Sequence[str] = (),
        prefix: str = "",
    ) -> Page[Metadata]:
        """Return the metadata of the secrets or configs that `principal` may see, sorted by name.

        An object must match every filter in `labels` (`KEY` or `KEY=VALUE`), and its name must
        start with `prefix`. Raises InvalidRequest if `paging` is invalid, or if an unpaginated list
        would be too long.
        """
        view = self._requests.store.view
        return self._page(
            principal,
            paging,
            labels,
            prefix,
            lambda stored: self._kind.metadata(view, principal, stored),
        )

    def list_names(self, principal: Principal, after: str = "") -> Iterator[str]:
        """Return the sorted names that follow `after`, of the objects that `principal` may see."""
        self._requests.check(principal, self._kind.to_list, Resource(self._kind.record_kind.value))
        found = self._kind.table(self._requests.store.view).by_name(after, "", scopes_of(principal))
        return (stored.record.name for stored in found if in_reach(principal, stored.record.labels))

    def _page[E: Entry](
        self,
        principal: Principal,
        paging: Paging,
        labels: Sequence[str],
        prefix: str,
        to_entry: Callable[[Stored[R]], E],
    ) -> Page[E]:
        self._requests.check(principal, self._kind.to_list, Resource(self._kind.record_kind.value))
        return page_of(
            self._kind.table(self._requests.store.view),
            paging,
            prefix,
            lambda record: in_reach(principal, record.labels) and carries(record.labels, labels),
            to_entry,
            scopes_of(principal),
        )

    def inspect(self, principal: Principal, name: str) -> Metadata:
        """Return the metadata of a secret or config. Raises NotFound if it does not exist."""
        view = self._requests.store.view
        self._requests.check(principal, self._kind.to_inspect, self._kind.resource(view, name))
        return self._kind.metadata(view, principal, self._kind.get(view, name))

    def _removal_steps(
        self,
        view: View,
        principal: Principal,
        stored: Stored[R],
        more: Sequence[str] = (),
        *,
        drop_rollback: bool,
    ) -> Sequence[Step]:
        """Return the store operations that remove a secret or config, with its name and values.

        Raises SecretInUse (or ConfigInUse) if the object is still needed. In `more`, the calling
        code can describe further uses that block the removal, such as a running rotation.

        A service may need the object only for a rollback. `drop_rollback` then allows the removal,
        and that service can no longer be rolled back.
        """
        kind, name = self._kind.record_kind, stored.record.name
        content_id = SecretId(stored.record.id)
        holds = removal_obstacle(view, principal, content_id, more)
        if holds:
            raise self._kind.in_use(
                f"{kind.value} {name!r} is in use by {holds}; "
                + advise_release(view, principal, stored.record)
                + _advise_handing_back(view, principal, stored.record)
            )
        former = rollback_only_services(view, content_id)
        if former and not drop_rollback:
            raise self._kind.in_use(
                f"{kind.value} {name!r} is in use by the previous spec of "
                f"{name_services(principal, former)}, only for a rollback; drop that rollback with "
                f"`strongroom {kind.value} rm {name} --drop-rollback`"
                + _advise_handing_back(view, principal, stored.record)
            )
        dropped = drop_rollbacks(principal, former)
        numbers = [version.number for version in stored.record.versions]
        name_entry = view.names.get(name_id(kind, name))
        name_removals = [Remove(name_entry)] if name_entry is not None else []
        return [
            Remove(stored),
            *value_removals(view, content_id, numbers),
            *name_removals,
            *dropped,
        ]


def _advise_handing_back(view: View, principal: Principal, record: VersionedRecord) -> str:
    for key in record.labels:
        others = without_labels(record.labels, [key])[0]
        if is_handed_back(view, principal, record.labels, others):
            command = f"strongroom {record.kind.value} label {record.name} --label-rm {key}"
            return f", or take it out of your project with `{command}`"
    return ""


def creation(record: VersionedRecord, value: SecretBytes) -> list[Step]:
    """Return the store operations that create a secret or config, with its name and value."""
    content_id = SecretId(record.id)
    return [
        Create(record),
        Create(NameRecord(id=name_id(record.kind, record.name), owner=content_id)),
        Create(value_record(content_id, record.primary.number, value)),
    ]


def check_name_free(view: View, kind: Kind, name: str) -> None:
    """Raise AlreadyExists if the name is taken, ignoring case."""
    if view.names.get(name_id(kind, name)) is None:
        return
    advice = "choose another name"
    if kind is Kind.SECRET and (secret := view.secret_by_name(name)):
        command = f"strongroom secret rotate {secret.record.name}"
        command += " --generate" if hook_of(secret.record) else ""
        advice = f"to give it a new value, run `{command}`"
    elif kind is Kind.OPERATOR and view.operators.get(name):
        advice += f", or replace their login with `strongroom operator add {name} --again`"
    raise errors.AlreadyExists(
        f"there is already {'an' if kind is Kind.OPERATOR else 'a'} {kind.value} named "
        f"{quote_taken_name(name)}; {advice}"
    )


def check_size(value: SecretBytes) -> None:
    """Raise InvalidRequest if `value` is empty, and PayloadTooLarge above 511,999 bytes."""
    if len(value) == 0:
        raise errors.InvalidRequest("the value is empty; a value takes 1 to 511,999 bytes")
    if len(value) > MAX_VALUE_BYTES:
        raise errors.PayloadTooLarge


def value_record(
    secret_id: SecretId, number: VersionNumber, value: SecretBytes
) -> SecretValueRecord:
    """Build the record that contains one version's value; the store encrypts it when writing."""
    return SecretValueRecord(id=value_id(secret_id, number), value=value)
