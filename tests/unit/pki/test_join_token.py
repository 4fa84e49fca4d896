"""A new join token can be typed back in one way; tests/property tries other texts."""

import pytest

from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.errors import MalformedJoinToken
from strongroom.cluster.protocol.secret_bytes import SecretBytes


@pytest.fixture
def token(entropy) -> JoinToken:
    return JoinToken.new("00" * 32, entropy)


def test_new_token_is_read_back_from_a_file(token: JoinToken) -> None:
    assert {JoinToken.read(SecretBytes(f"{token.format()}\n".encode()))} == {token}


def test_second_spelling_of_a_secret_is_refused(token: JoinToken) -> None:
    """The last letter has four unused bits, so its successor decodes to the same bytes."""
    text = token.format()
    with pytest.raises(MalformedJoinToken):
        JoinToken.parse(text[:-1] + chr(ord(text[-1]) + 1))
