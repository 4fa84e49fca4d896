"""API types that secrets, configs and services share, for labels and signing policies."""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written


class LabelChange(Body):
    """Labels to set and label keys to remove."""

    add: Mapping[str, str] = {}
    remove: Sequence[str] = ()
    keep_services: bool = False
    """Whether services may keep this secret or config if their deployers lose access to it.

    Access is granted by label, so changing a label can take it away. By default, the change is
    refused if an affected deployer or team still uses the object in a service.
    """


class LabelsChanged(Written):
    """The response to a label change: the object's name and its resulting labels."""

    name: str
    labels: dict[str, str]
    absent_labels: NotRequired[list[str]]
    """The labels that the request asked to remove, but that the object did not have."""


class ReadOnceWarning(TypedDict):
    """Response fields that warn that a program will not notice a secret's rotation.

    They appear if the secret has the label `read-once`, meaning that the program never rereads it.
    The exception is a password with a hook, because the hook updates the program directly.
    """

    read_once: NotRequired[str]
    """The value of the `read-once` label: `password` or `key`."""
    keep: NotRequired[int]
    """How many retired values the secret keeps. It appears only together with `read_once`."""
    revokes_old_value: NotRequired[bool]
    """True if a hook will revoke the old value, so that the rotation cannot be undone.

    This field appears only together with `read_once`.
    """


class SignedBy(TypedDict):
    """The response field that shows the image signing policy of a secret or service.

    Responses that list several secrets or services omit the field.
    """

    signed_by: NotRequired[list[str] | None]
    """The teams that must sign an image before its containers get secret files.

    The field is absent if there is no signing policy, and null if the stored policy is damaged.
    """
