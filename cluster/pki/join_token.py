"""Parses and formats join tokens: `SRTKN-1-<root CA digest>-<token id>-<secret>`.

A new machine and the cluster know nothing of each other, so each could be talking to an impostor. A
join token, which an operator copies to the machine, authenticates both sides. The machine uses the
root CA digest to verify the cluster before sending anything secret. The cluster uses the token's
secret part to verify the machine.

The token id identifies a record in the store, which says who may join with the token, how many
times and until when. The cluster stores only a SHA-256 digest of the secret part. A fast hash is
sufficient, because the secret part consists of 32 random bytes. Source: ADR 0007.
"""

import base64
import hashlib
import hmac
import re
from dataclasses import dataclass, field

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import MalformedJoinToken
from strongroom.cluster.protocol.ids import TokenId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.text import decode_text

PREFIX = "SRTKN-1-"
SECRET_SIZE = 32
DIGEST_SIZE = 32

_TOKEN = re.compile(r"SRTKN-1-([a-z2-7]{52})-([a-z2-7]{26})-([a-z2-7]{52})")


@dataclass(frozen=True, slots=True)
class JoinToken:
    """A parsed join token."""

    root_digest: str
    """Hex SHA-256 of the root certificate's DER."""
    token_id: TokenId
    secret: SecretBytes = field(repr=False, hash=False)
    """The secret part of the join token: 32 random bytes that authenticate the token's holder."""

    @classmethod
    def new(cls, root_digest: str, entropy: Entropy) -> JoinToken:
        """Generate a join token for the cluster whose root certificate has `root_digest`."""
        token_id = TokenId(entropy.id())
        return cls(root_digest, token_id, SecretBytes(entropy.token(SECRET_SIZE)))

    @classmethod
    def parse(cls, text: str) -> JoinToken:
        """Parse a join token, ignoring surrounding whitespace, or raise MalformedJoinToken.

        Base32 allows several spellings of the same bytes. Only the spelling that `format` produces
        is accepted.
        """
        matched = _TOKEN.fullmatch(text.strip())
        if matched is None:
            raise MalformedJoinToken
        digest, token_id, secret = matched.groups()
        token = cls(_decode(digest).hex(), TokenId(token_id), SecretBytes(_decode(secret)))
        if token.format() != matched.group():
            raise MalformedJoinToken
        return token

    @classmethod
    def read(cls, text: SecretBytes) -> JoinToken:
        """Parse a join token from bytes that were read from a file or standard input."""
        return cls.parse(decode_text(text.reveal(), "the token"))

    def format(self) -> str:
        """Return the join token as text. The text includes the secret part, so never log it."""
        digest = _encode(bytes.fromhex(self.root_digest))
        return f"{PREFIX}{digest}-{self.token_id}-{_encode(self.secret.reveal())}"

    def secret_digest(self) -> bytes:
        """Return the SHA-256 of the token's secret part. The cluster stores only this digest."""
        return hashlib.sha256(self.secret.reveal()).digest()

    def matches(self, stored_digest: bytes) -> bool:
        """Return whether the secret matches `stored_digest`, in constant time."""
        return hmac.compare_digest(self.secret_digest(), stored_digest)


def _encode(raw: bytes) -> str:
    return base64.b32encode(raw).decode().rstrip("=").lower()


def _decode(text: str) -> bytes:
    """Decode 52 characters of unpadded lower-case base32 into 32 bytes."""
    return base64.b32decode(text.upper() + "====")
