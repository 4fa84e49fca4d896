"""API types that secrets, configs and services share, for labels and signing policies."""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written


class LabelChange(Body):
    """Labels to set and label keys to remove."""

    add: Mapping[str, str] = {}
    remove: Sequence[str] = ()
    keep_services: bool = False
    """Whether to allow a change that takes this object away from a service's deployers.

    If true, the service continues to use the object although its deployers lose access. If false,
    such a change is refused.
    """


class LabelsChanged(Written):
    """The response to a label change: the object's name and its resulting labels."""

    name: str
    labels: dict[str, str]
    absent_labels: NotRequired[list[str]]
    """The labels that the request asked to remove, but that the object did not have."""


class ReadOnceWarning(TypedDict):
    """Response fields that warn that a rotated secret has the label `read-once`.

    The label marks a secret that a program reads only once. The fields are absent if the secret is
    a password that a hook changes.
    """

    read_once: NotRequired[str]
    """The value of the `read-once` label: `password` or `key`."""
    revokes_old_value: NotRequired[bool]
    """Whether a hook revokes the old value, which makes the rotation impossible to undo.

    Present only together with `read_once`, and only if the rotation calls a hook.
    """


class SignedBy(TypedDict):
    """The response field that shows the image signing policy of a secret or service.

    Responses that list several secrets or services omit the field.
    """

    signed_by: NotRequired[list[str] | None]
    """The teams that must have signed a container's image before it gets secret files.

    Absent if there is no signing policy. Null if the record of a policy is damaged.
    """
