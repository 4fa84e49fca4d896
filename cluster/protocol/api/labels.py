"""API types that secrets, configs and services share, for labels and signing policies."""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written


class LabelChange(Body):
    """Labels to set and label keys to remove."""

    add: Mapping[str, str] = {}
    remove: Sequence[str] = ()
    keep_services: bool = False
    """Whether services may keep this object even if their operators lose access to it.

    A label change can take a secret or config away from a team or deployer. By default, the change
    is refused if one of their services still uses the object.
    """


class LabelsChanged(Written):
    """The response to a label change: the object's name and its resulting labels."""

    name: str
    labels: dict[str, str]
    absent_labels: NotRequired[list[str]]
    """The labels that the request asked to remove, but that the object did not have."""


class ReadOnceWarning(TypedDict):
    """Response fields that warn that a rotated secret has the label `read-once`.

    The label means that a program reads the secret only once, and so misses the new value. There is
    no warning for a password that has a hook, because the hook sets the new password.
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
