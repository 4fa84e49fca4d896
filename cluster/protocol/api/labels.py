"""What secrets, configs and services have in common: changes of labels, and signing policies."""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written


class LabelChange(Body):
    """Labels to set and label keys to remove."""

    add: Mapping[str, str] = {}
    remove: Sequence[str] = ()
    keep_services: bool = False
    """Whether services keep the object even if their deployers lose access to it.

    If false, such a change is refused.
    """


class LabelsChanged(Written):
    """The labels after a change."""

    name: str
    labels: dict[str, str]
    absent_labels: NotRequired[list[str]]
    """Labels that could not be removed, because they were not there."""


class ReadOnceWarning(TypedDict):
    """The warning fields in the response to a rotation of a secret labelled `read-once`.

    They are absent for a password that a hook changes.
    """

    read_once: NotRequired[str]
    """The value of the `read-once` label: `password` or `key`."""
    revokes_old_value: NotRequired[bool]
    """Present beside `read_once` if the rotation calls a hook, so that it cannot be undone."""


class SignedBy(TypedDict):
    """The signing policy of a secret or service, which list responses omit."""

    signed_by: NotRequired[list[str] | None]
    """The teams that must sign images: absent without a policy, null if a policy is damaged."""
