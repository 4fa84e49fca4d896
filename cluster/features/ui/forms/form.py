"""The types that all forms share: entered fields, field errors, submissions and outcomes."""

import hashlib
import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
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
def beside(
    name: str,
    *kinds: type[errors.ClusterError],
    reason: errors.Reason | None = None,
    advice: str = "",
) -> Iterator[None]:
    """Make errors from the `with` block appear beside the form field called `name`.

    Matching errors are re-raised as FieldError. `kinds` gives the exception types to match
    (default: InvalidRequest). If `reason` is given, the error must also have that reason. `advice`
    replaces the error's own, which is for a terminal.
    """
    try:
        yield
    except FieldError, errors.MalformedMessage:  # the latter is no fault of an entry
        raise
    except errors.ClusterError as error:
        # An error beside a field says that nothing was changed. After a failover, that is unknown.
        may_be_done = hasattr(error, "__notes__") and not error.answers_only_attempt
        is_match = isinstance(error, kinds or errors.InvalidRequest)
        if may_be_done or not is_match or reason not in {None, error.reason}:
            raise
        raise FieldError(name, f"{error.problem}; {advice}" if advice else error.message) from None


def fingerprint(*shown: object) -> str:
    """Return a digest of the JSON values that a form shows, to notice a colleague's change."""
    return hashlib.sha256(json.dumps(shown, sort_keys=True).encode()).hexdigest()


def format_labels(labels: Mapping[str, str]) -> str:
    """Return `labels` as the text of the field `labels`."""
    return "\n".join(f"{key}={value}" for key, value in sorted(labels.items()))


def repeat_flag(flag: str, values: Iterable[str]) -> list[str]:
    """Return command-line arguments such as `["--label", "a=1", "--label", "b=2"]`."""
    return [word for value in values for word in (flag, value)]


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
        """Return command-line arguments that repeat `flag` for each line of the field `name`."""
        return repeat_flag(flag, self.lines(name))

    def added(self, name: str) -> list[str]:
        """Return the lines that the user has added to the field `name` of an edit form."""
        return [line for line in self.lines(name) if line not in self.lines(f"was_{name}")]

    def removed(self, name: str) -> list[str]:
        """Return the lines that the user has removed from the field `name` of an edit form."""
        return [line for line in self.lines(f"was_{name}") if line not in self.lines(name)]

    def added_labels(self) -> dict[str, str]:
        """Return the labels that are new or have a new value. Raises FieldError if invalid."""
        added = self.added("labels")
        return {key: value for key, value in self.labels().items() if f"{key}={value}" in added}

    def removed_label_keys(self) -> list[str]:
        """Return the keys of the labels that the user has removed."""
        staying = {line.partition("=")[0] for line in self.lines("labels")}
        removed = (line.partition("=")[0] for line in self.removed("labels"))
        return [key for key in removed if key not in staying]

    def label_edit_words(self) -> list[str]:
        """Return the command-line arguments that make the user's changes to the labels."""
        removals = repeat_flag("--label-rm", self.removed_label_keys())
        return [*removals, *repeat_flag("--label-add", self.added("labels"))]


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
    is_new_secret: bool = False
    rotation: RotationStarted | None = None
    eviction: EvictionReport | None = None
    rotated: Collection[str] = ()
    """The secrets that the eviction gives a new value."""
    words: Sequence[str] = ()
    """The arguments of the equivalent `strongroom` command."""


class Form(NamedTuple):
    """A form at /edit/NAME, whose template is forms/NAME.html."""

    name: str
    tab: str
    """The URL path of the navigation tab that this form belongs to, such as `/nodes`."""
    view: Callable[[PageClient, Offers, Entries], dict[str, object]]
    """A function that returns the variables for the form's Jinja template.

    Three variables are special. `defaults` holds the initial field values. `seen` is a fingerprint
    of what the form shows, and lets `submit` detect concurrent changes. `present` holds the stored
    values of an edit form's fields, which are sent back as `was_NAME`.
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
