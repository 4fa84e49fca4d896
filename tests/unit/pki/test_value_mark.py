"""Tests value marks: keyed hashes that let only the sender recognise a secret value later."""

import pytest

from strongroom.cluster.pki import value_mark
from strongroom.cluster.pki.value_mark import marked, private_mark
from strongroom.cluster.protocol.ids import is_id
from strongroom.cluster.protocol.secret_bytes import SecretBytes

KEY, OTHER = SecretBytes(b"the operator's key"), SecretBytes(b"another key")
RANDOM = "abcdefghij234567abcdefghij"
GUESSES = [SecretBytes(word) for word in (b"secret", b"hunter2", b"letmein")]


def test_marked_id_is_valid_and_depends_on_value_name_and_key() -> None:
    sent = marked(RANDOM, KEY, "db", GUESSES[1])
    assert is_id(sent)
    assert marked(sent, KEY, "db", GUESSES[1]) == sent
    assert marked(sent, KEY, "db", GUESSES[0]) != sent
    assert marked(sent, KEY, "web", GUESSES[1]) != sent
    assert marked(sent, OTHER, "db", GUESSES[1]) != sent


def test_a_mark_of_release_0_2_0_is_recognised() -> None:
    released = "abcdefghij7xmffos3z4aol3m6"
    assert marked(released, KEY, "db", GUESSES[1]) == released


def test_private_mark_depends_on_value_name_and_key() -> None:
    """A trailing newline is part of the value, so it changes the mark."""
    marks = [
        private_mark(KEY, "db", GUESSES[1]),
        private_mark(KEY, "db", SecretBytes(b"hunter2\n")),
        private_mark(KEY, "web", GUESSES[1]),
        private_mark(OTHER, "db", GUESSES[1]),
    ]
    assert len(set(marks)) == len(marks)
    assert marks[0] == private_mark(KEY, "db", GUESSES[1])


def test_equal_values_get_different_ids() -> None:
    other = RANDOM[::-1]
    assert marked(RANDOM, KEY, "db", GUESSES[1])[10:] != marked(other, KEY, "db", GUESSES[1])[10:]


@pytest.mark.threat("T-79")
@pytest.mark.control("T-79", without="cluster/pki/value_mark.py::salt_of")
def test_a_password_cannot_be_guessed_from_a_request_id(monkeypatch: pytest.MonkeyPatch) -> None:
    """The attacker knows the request id from a log, the secret's name, and likely passwords."""

    def guess_passwords() -> list[SecretBytes]:
        sent = marked(RANDOM, KEY, "db", GUESSES[1])
        return [guess for guess in GUESSES if marked(sent, OTHER, "db", guess) == sent]

    assert guess_passwords() == []
    monkeypatch.setattr(value_mark, "salt_of", lambda _key, text: text.encode())
    assert guess_passwords() == [GUESSES[1]]
