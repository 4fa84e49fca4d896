"""Tests that a join token has exactly one valid encoding. tests/property tries random texts."""

import pytest

from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.errors import MalformedJoinToken
from strongroom.cluster.protocol.secret_bytes import SecretBytes


@pytest.fixture
def token(entropy) -> JoinToken:
    return JoinToken.new("00" * 32, entropy)


def test_join_token_round_trips_through_text_with_a_trailing_newline(token: JoinToken) -> None:
    assert {JoinToken.read(SecretBytes(f"{token.format()}\n".encode()))} == {token}


def test_non_canonical_encoding_of_token_is_refused(token: JoinToken) -> None:
    """A token's last character has four unused bits, so several texts decode to the same bytes.
    Only one of them may be accepted.
    """
    text = token.format()
    with pytest.raises(MalformedJoinToken):
        JoinToken.parse(text[:-1] + chr(ord(text[-1]) + 1))
