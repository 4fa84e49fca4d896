"""The types that all forms share: entered fields, field errors, submissions and outcomes."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, NamedTuple

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.forms.offers import Offers
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.api.exposure import EvictionReport
from strongroom.cluster.protocol.api.rotations import RotationStarted
from strongroom.cluster.protocol.labels import check_labels
from strongroom.cluster.protocol.secret_bytes import SecretBytes

WHOLE_FORM: Final = ""
"""The field name to give a FieldError that is not about any particular field."""
_DIGITS: Final = 9


class FieldError(errors.InvalidRequest):
    """An error that the form shows beside a field."""

    def __init__(self, name: str, message: str) -> None:
        super().__init__(message)
        self.name = name


@contextmanager
def beside(name: str, *kinds: type[errors.ClusterError], about: str = "") -> Iterator[None]:
    """Make errors from the `with` block appear beside the form field called `name`.

    Matching errors are re-raised as FieldError. `kinds` gives the exception types to match
    (default: InvalidRequest). If `about` is given, the message must also contain that text.
    MalformedMessage never matches, because the user's input does not cause it.
    """
    try:
        yield
    except FieldError, errors.MalformedMessage:  # the latter is no fault of an entry
        raise
    except errors.ClusterError as error:
        if not isinstance(error, kinds or errors.InvalidRequest) or about not in error.message:
            raise
        raise FieldError(name, error.message) from None


@dataclass(frozen=True, slots=True)
class Entries:
    """The text that the user entered in a form, by field name. Secret values are not included."""

    texts: Mapping[str, str]

    def text(self, name: str, default: str = "") -> str:
        """Return the text of the form field `name`, without surrounding whitespace."""
        return self.texts.get(name, default).strip()

    def lines(self, name: str) -> list[str]:
        """Return the non-empty lines of the form field `name`, without duplicates."""
        stripped = (line.strip() for line in self.text(name).splitlines())
        return [line for line in dict.fromkeys(stripped) if line]

    def required(self, name: str, advice: str) -> str:
        """Return the text of the field `name`. If empty, raise FieldError with `advice`."""
        if not self.text(name):
            raise FieldError(name, advice)
        return self.text(name)

    def number(self, name: str) -> int | None:
        """Return the field `name` as an int, or None if empty. Raises FieldError if invalid."""
        text = self.text(name)
        if text and not (text.isascii() and text.isdecimal() and len(text) <= _DIGITS):
            raise FieldError(name, "enter a whole number")
        return int(text) if text else None

    def labels(self) -> dict[str, str]:
        """Parse the KEY=VALUE lines of the field `labels`. Raises FieldError if invalid."""
        labels: dict[str, str] = {}
        for line in self.lines("labels"):
            key, equals, value = line.partition("=")
            if not equals or key in labels:
                raise FieldError("labels", "write one KEY=VALUE on each line, and each key once")
            labels[key] = value
        with beside("labels"):
            return check_labels(labels)

    def flags(self, flag: str, name: str) -> list[str]:
        """Return command-line arguments that repeat `flag` for each line of the field `name`.

        For example, the lines `a=1` and `b=2` can become `["--label", "a=1", "--label", "b=2"]`.
        """
        return [word for line in self.lines(name) for word in (flag, line)]


@dataclass(frozen=True, slots=True)
class Submission:
    """A submitted web form, with the connection over which to apply it."""

    entries: Entries
    values: dict[str, SecretBytes]
    """The submitted secret values, which are wiped when the submission ends."""
    connection: Connection
    request_id: str

    def change[R](self, request: ApiRequest[R]) -> R:
        """Send a write request to a manager, and return the response.

        The request carries this form's request id, so that submitting the form twice makes the
        change only once.
        """
        return self.connection.send(request, request_id=self.request_id)

    def require_confirmed(self, action: str, name: str) -> None:
        """Raise FieldError unless the user confirmed a dangerous action by typing `name`.

        The error reads "to {action}, type {name}".
        """
        if self.entries.text("confirm") != name:
            raise FieldError("confirm", f"to {action}, type {name}")

    def require_unchanged(self, what: str, state: str) -> None:
        """Raise FieldError if the object being edited has changed since the form was shown.

        `state` is the object's current fingerprint, and `what` names the object in the error.
        """
        if self.entries.text("seen") != state:
            raise FieldError(
                WHOLE_FORM,
                f"{what} has changed since you opened this form, so nothing was done; the form "
                "now shows the present state: check it, and send it again",
            )


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a successful form submission, as shown on the confirmation page."""

    heading: str
    secret: str = ""
    service: str = ""
    warnings: Sequence[str] = ()
    notes: Sequence[str] = ()
    failure: str = ""
    """What the change has left wrong, although it was made."""
    rollout: str | None = None
    reached: str = "arrived on"
    """The opening words of the progress message, as in "arrived on 2 of 3 nodes"."""
    removed_from: str = ""
    """The list page to go back to after a removal: "secrets" or "services". Otherwise ""."""
    rotation: RotationStarted | None = None
    eviction: EvictionReport | None = None
    words: Sequence[str] = ()
    """The arguments of the equivalent `strongroom` command."""


class Form(NamedTuple):
    """A form at /edit/NAME, whose template is forms/NAME.html."""

    name: str
    tab: str
    """The URL path of the navigation tab that this form belongs to, such as `/nodes`."""
    view: Callable[[PageClient, Offers, Entries], dict[str, object]]
    """A function that returns the variables for the form's Jinja template.

    Two variables are special. `defaults` holds the initial field values. `seen` is a fingerprint of
    the edited object, and lets `submit` detect concurrent changes.
    """
    words: Callable[[Entries], list[str]]
    """A function that returns the arguments of the `strongroom` command equivalent to the form.

    Empty fields appear as placeholders.
    """
    submit: Callable[[Submission], Outcome]


def require_offer(is_offered: bool) -> None:
    """Raise PermissionDenied if the form is not offered to this operator."""
    if not is_offered:
        raise errors.PermissionDenied
