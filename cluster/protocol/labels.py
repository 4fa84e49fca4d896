"""Pure functions that validate, change and match the labels of objects."""

import re
from collections.abc import Collection, Mapping
from typing import Final

from strongroom.cluster.protocol.errors import InvalidRequest

MAX_LABELS: Final = 32
_KEY = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9._/-]{0,62}[a-zA-Z0-9])?")
_VALUE = re.compile(r"[a-zA-Z0-9._/@:+-]{0,128}")


def without_labels(
    labels: Mapping[str, str], remove: Collection[str]
) -> tuple[dict[str, str], list[str]]:
    """Remove labels from a copy of `labels`. Return (remaining labels, unmatched entries).

    Each entry in `remove` is `KEY` or `KEY=VALUE`. A bare key matches any value.
    """
    remaining, absent = dict(labels), []
    for text in remove:
        key, equals, value = text.partition("=")
        if key in labels and (not equals or labels[key] == value):
            remaining.pop(key, None)
        else:
            absent.append(text)
    return remaining, absent


def check_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Validate `labels` and return a copy. Raises InvalidRequest for bad or too many labels."""
    if len(labels) > MAX_LABELS:
        raise InvalidRequest(f"an object takes at most {MAX_LABELS} labels")
    for key, value in labels.items():
        if _KEY.fullmatch(key) is None:
            raise InvalidRequest(
                "label keys take 1 to 64 ASCII letters, digits, '.', '_', '/' and '-', and start "
                "and end with a letter or digit"
            )
        if _VALUE.fullmatch(value) is None:
            raise InvalidRequest(
                f"the value of label {key} takes up to 128 ASCII letters, digits and . _ / @ : + -"
            )
    return dict(labels)


def changed_labels(
    labels: Mapping[str, str], add: Mapping[str, str], remove: Collection[str]
) -> dict[str, str]:
    """Return a copy of `labels` after deleting the labels in `remove` and setting those in `add`.

    Raises InvalidRequest if the resulting labels are invalid.
    """
    remaining, _absent = without_labels(labels, remove)
    return check_labels({**remaining, **add})


def carries(labels: Mapping[str, str], filters: Collection[str]) -> bool:
    """Return whether an object with `labels` carries (has) all the labels in `filters`.

    The filter `KEY` matches any value. `KEY=VALUE` matches only that value.
    """
    for text in filters:
        key, equals, value = text.partition("=")
        if key not in labels or (equals and labels[key] != value):
            return False
    return True
