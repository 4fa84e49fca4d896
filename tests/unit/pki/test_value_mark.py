"""Tests value marks: keyed hashes that let only the sender recognise a secret value later."""

import pytest

from strongroom.cluster.pki import value_mark
from strongroom.cluster.pki.value_mark import marked, private_mark
from strongroom.cluster.protocol.ids import is_id
from strongroom.cluster.protocol.secret_bytes import SecretBytes

KEY, OTHER = SecretBytes(b"the operator's key"), SecretBytes(b"another key")
RANDOM = "abcdefghij234567abcdefghij"
GUESSES = [SecretBytes(word) for word in (b"secret", b"hunter2", b"letmein")]


def test_import_request_id_depends_on_the_secret_name_the_value_and_the_hashing_key() -> None:
    sent = marked(RANDOM, KEY, "db", GUESSES[1])
    assert is_id(sent)
    assert marked(sent, KEY, "db", GUESSES[1]) == sent
    assert marked(sent, KEY, "db", GUESSES[0]) != sent
    assert marked(sent, KEY, "web", GUESSES[1]) != sent
    assert marked(sent, OTHER, "db", GUESSES[1]) != sent


def test_import_request_id_is_computed_as_in_release_0_2_0() -> None:
    released = "abcdefghij7xmffos3z4aol3m6"
    assert marked(released, KEY, "db", GUESSES[1]) == released


def test_keyed_hash_of_a_secret_depends_on_its_value_its_name_and_the_key() -> None:
    """Even two values that differ only by a trailing newline must get different hashes."""
    marks = [
        private_mark(KEY, "db", GUESSES[1]),
        private_mark(KEY, "db", SecretBytes(b"hunter2\n")),
        private_mark(KEY, "web", GUESSES[1]),
        private_mark(OTHER, "db", GUESSES[1]),
    ]
    assert len(set(marks)) == len(marks)
    assert marks[0] == private_mark(KEY, "db", GUESSES[1])


def test_equal_secret_values_get_different_request_ids() -> None:
    other = RANDOM[::-1]
    assert marked(RANDOM, KEY, "db", GUESSES[1])[10:] != marked(other, KEY, "db", GUESSES[1])[10:]


@pytest.mark.threat("T-79")
@pytest.mark.control("T-79", without="cluster/pki/value_mark.py::salt_of")
def test_a_password_cannot_be_guessed_from_a_request_id(monkeypatch: pytest.MonkeyPatch) -> None:
    """A request id contains a keyed hash of the secret's value. An attacker who finds the id in a
    log, and knows the secret's name, must not be able to test likely passwords against it.
    """

    def guess_passwords() -> list[SecretBytes]:
        sent = marked(RANDOM, KEY, "db", GUESSES[1])
        return [guess for guess in GUESSES if marked(sent, OTHER, "db", guess) == sent]

    assert guess_passwords() == []
    monkeypatch.setattr(value_mark, "salt_of", lambda _key, text: text.encode())
    assert guess_passwords() == [GUESSES[1]]
