"""API types that secrets, configs and services share, for labels and signing policies."""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written


class LabelChange(Body):
    """Labels to set and label keys to remove."""

    add: Mapping[str, str] = {}
    remove: Sequence[str] = ()
    keep_services: bool = False
    """Whether to allow a change that leaves a service with more access than its operators.

    A team or deployer can lose access to a secret or config when its labels change. By default, the
    change is refused if their services still use that secret or config. If this field is true, the
    change is made and the services keep their files.
    """


class LabelsChanged(Written):
    """The response to a label change: the object's name and its resulting labels."""

    name: str
    labels: dict[str, str]
    absent_labels: NotRequired[list[str]]
    """The labels that the request asked to remove, but that the object did not have."""


class ReadOnceWarning(TypedDict):
    """Response fields with a warning: a program will not notice this rotation.

    The warning appears if the secret has the label `read-once`, which says that a program reads the
    value only once. A password with a hook gets no warning, because the hook gives the program the
    new password.
    """

    read_once: NotRequired[str]
    """The value of the `read-once` label: `password` or `key`."""
    revokes_old_value: NotRequired[bool]
    """Whether a hook revokes the old value. If so, the rotation cannot be undone.

    The field is present only if `read_once` is present and the rotation calls a hook.
    """


class SignedBy(TypedDict):
    """The response field that shows the image signing policy of a secret or service.

    Responses that list several secrets or services omit the field.
    """

    signed_by: NotRequired[list[str] | None]
    """The teams that must have signed a container's image before it gets secret files.

    Absent if there is no signing policy. Null if the record of a policy is damaged.
    """
