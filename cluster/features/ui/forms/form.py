"""The types that all forms share: entered fields, field errors, submissions and outcomes."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeVar

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.forms.offers import Offers
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.api.exposure import EvictionReport
from strongroom.cluster.protocol.api.rotations import RotationStarted
from strongroom.cluster.protocol.labels import check_labels
from strongroom.cluster.protocol.secret_bytes import SecretBytes

R = TypeVar("R")

WHOLE_FORM: Final = ""
"""The field name for an error that concerns the whole form."""
_DIGITS: Final = 9


class FieldError(errors.InvalidRequest):
    """An error that the form shows beside a field."""

    def __init__(self, name: str, message: str) -> None:
        super().__init__(message)
        self.name = name


@contextmanager
def beside(name: str, *kinds: type[errors.ClusterError], about: str = "") -> Iterator[None]:
    """Assign errors of these kinds, by default InvalidRequest, to a field.

    `about`: only errors whose message contains this text.
    """
    try:
        yield
    except (FieldError, errors.MalformedMessage):  # the latter is no fault of an entry
        raise
    except errors.ClusterError as error:
        if not isinstance(error, kinds or errors.InvalidRequest) or about not in error.message:
            raise
        raise FieldError(name, error.message) from None


@dataclass(frozen=True, slots=True)
class Entries:
    """The fields of a form, except for a secret's value."""

    texts: Mapping[str, str]

    def text(self, name: str, default: str = "") -> str:
        """Return a field without the blanks around it."""
        return self.texts.get(name, default).strip()

    def lines(self, name: str) -> list[str]:
        """Return the lines of a field that are not empty, each once."""
        stripped = (line.strip() for line in self.text(name).splitlines())
        return [line for line in dict.fromkeys(stripped) if line]

    def required(self, name: str, advice: str) -> str:
        """Return a field. Raises FieldError with `advice` if it is empty."""
        if not self.text(name):
            raise FieldError(name, advice)
        return self.text(name)

    def number(self, name: str) -> int | None:
        """Return a whole number, or None for an empty field. Raises FieldError."""
        text = self.text(name)
        if text and not (text.isascii() and text.isdecimal() and len(text) <= _DIGITS):
            raise FieldError(name, "enter a whole number")
        return int(text) if text else None

    def labels(self) -> dict[str, str]:
        """Return the field `labels`. Raises FieldError."""
        labels: dict[str, str] = {}
        for line in self.lines("labels"):
            key, equals, value = line.partition("=")
            if not equals or key in labels:
                raise FieldError("labels", "write one KEY=VALUE on each line, and each key once")
            labels[key] = value
        with beside("labels"):
            return check_labels(labels)

    def flags(self, flag: str, name: str) -> list[str]:
        """Return the words of a command for a field with one value on each line."""
        return [word for line in self.lines(name) for word in (flag, line)]


@dataclass(frozen=True, slots=True)
class Submission:
    """A form that was sent."""

    entries: Entries
    values: dict[str, SecretBytes]
    """The submitted secret values, which are wiped when the submission ends."""
    connection: Connection
    request_id: str

    def change(self, request: ApiRequest[R]) -> R:
        """Send the form's write request, with the form's request id."""
        return self.connection.send(request, request_id=self.request_id)

    def require_confirmed(self, action: str, name: str) -> None:
        """Raise FieldError unless the operator has typed the object's name."""
        if self.entries.text("confirm") != name:
            raise FieldError("confirm", f"to {action}, type {name}")

    def require_unchanged(self, what: str, state: str) -> None:
        """Raise FieldError unless an object is in the state that the form showed."""
        if self.entries.text("seen") != state:
            raise FieldError(
                WHOLE_FORM,
                f"{what} has changed since you opened this form, so nothing was done; the form "
                "now shows the present state: check it, and send it again",
            )


@dataclass(frozen=True, slots=True)
class Outcome:
    """A change that the managers have accepted."""

    heading: str
    secret: str = ""
    service: str = ""
    warnings: Sequence[str] = ()
    notes: Sequence[str] = ()
    rollout: str | None = None
    reached: str = "arrived on"
    """The phrase that precedes the node count in the rollout's progress message."""
    removed_from: str = ""
    """After a removal, the list that had the object: `secrets` or `services`."""
    rotation: RotationStarted | None = None
    eviction: EvictionReport | None = None
    words: Sequence[str] = ()
    """The arguments of the equivalent `strongroom` command."""


class Form(NamedTuple):
    """A form at /edit/NAME, whose template is forms/NAME.html."""

    name: str
    tab: str
    """The path of the tab that it belongs to."""
    view: Callable[[PageClient, Offers, Entries], dict[str, object]]
    """A function that returns the template's values.

    Among them, `seen` is the state that `submit` requires, and `defaults` has the initial entries.
    """
    words: Callable[[Entries], list[str]]
    """Returns the command that does the same, with placeholders for empty fields."""
    submit: Callable[[Submission], Outcome]


def require_offer(is_offered: bool) -> None:
    """Raise PermissionDenied if the form is not offered to this operator."""
    if not is_offered:
        raise errors.PermissionDenied
