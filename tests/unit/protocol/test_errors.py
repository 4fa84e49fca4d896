"""Tests the error classes' codes, default messages and retry flags."""

import json
import re

import pytest

from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.errors import ClusterError, IntegrityError, Unavailable
from strongroom.cluster.protocol.responses import stated_error


def list_error_classes(root: type[ClusterError]) -> list[type[ClusterError]]:
    return [root, *(kind for child in root.__subclasses__() for kind in list_error_classes(child))]


CLASSES = [
    kind
    for kind in list_error_classes(ClusterError)
    if kind.__module__ == errors.__name__ and kind is not errors.Unreachable
]


def test_error_codes_are_unique_and_snake_case() -> None:
    codes = [kind.code for kind in CLASSES]
    assert len(codes) == len(set(codes)) > 20
    assert all(re.fullmatch(r"[a-z][a-z_]*", code) for code in codes)


@pytest.mark.parametrize("kind", CLASSES, ids=lambda kind: kind.code)
def test_default_message_starts_lowercase_and_has_no_final_period(kind: type[ClusterError]) -> None:
    message = kind.default_message
    assert message
    assert not message.endswith(".")
    assert not message[0].isupper()


def test_unavailable_errors_are_retryable_and_integrity_errors_are_not() -> None:
    assert all(kind.retryable for kind in list_error_classes(Unavailable))
    assert not any(kind.retryable for kind in list_error_classes(IntegrityError))


def test_error_lookup_by_code_returns_the_matching_class_or_none() -> None:
    """A client must be able to rebuild every error from its code, even if the error's constructor
    needs arguments that only a manager has.
    """
    for kind in CLASSES[1:]:
        named = errors.error_of(kind.code, "what to do")
        assert type(named) is kind
        assert str(named) == "what to do"
    assert errors.error_of("no_such_code", "x") is None
    assert errors.error_of(None, None) is None


def rebuild(error: ClusterError) -> ClusterError:
    return stated_error(json.loads(json.dumps(error.to_json())), error.status)


@pytest.mark.parametrize("reason", [None, *errors.Reason])
def test_reason_reaches_the_client_whatever_the_message_says(reason) -> None:
    rebuilt = rebuild(Unavailable("any wording", reason=reason))
    assert (rebuilt.code, rebuilt.reason) == ("unavailable", reason)


@pytest.mark.parametrize("reason", ["of_a_later_release", 7, ["older_store"]])
def test_unknown_reason_leaves_an_error_with_only_its_code(reason) -> None:
    rebuilt = errors.error_of("not_found", "there is no such path", reason)
    assert (type(rebuilt), rebuilt.reason) == (errors.NotFound, None)


def test_manager_that_reaches_no_peer_does_not_seem_unreachable_to_its_client() -> None:
    assert type(rebuild(errors.Unreachable("a:7444: refused", "start it"))) is Unavailable
