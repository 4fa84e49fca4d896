"""Join tokens: `SRTKN-1-<root CA digest>-<token id>-<secret>`.

A new machine and the cluster know nothing of each other, so each could be talking to an impostor.
An operator carries a token from the cluster to the machine, and it serves both sides. With the
digest of the root certificate, the machine checks the cluster before it sends anything secret. With
the secret, the cluster checks the machine.

This module parses and writes the text, and compares the secret with a stored digest. The id finds
the token's record, which says whom it admits, how often and until when. The cluster stores only the
secret's SHA-256, which is enough for 32 random bytes. Source: ADR 0007.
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
    """32 random bytes."""

    @classmethod
    def new(cls, root_digest: str, entropy: Entropy) -> "JoinToken":
        """Return a fresh token for the cluster with this root."""
        token_id = TokenId(entropy.id())
        return cls(root_digest, token_id, SecretBytes(entropy.token(SECRET_SIZE)))

    @classmethod
    def parse(cls, text: str) -> "JoinToken":
        """Return the token in `text`, white space around it allowed, or raise MalformedJoinToken.

        Each token has exactly one valid text: unused bits of the base32 text must be zero.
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
    def read(cls, text: SecretBytes) -> "JoinToken":
        """Return the token in what was read from a file or standard input."""
        return cls.parse(text.reveal().decode("utf-8", "replace"))

    def format(self) -> str:
        """Return the text, which contains the secret: for a terminal or file, never for a log."""
        digest = _encode(bytes.fromhex(self.root_digest))
        return f"{PREFIX}{digest}-{self.token_id}-{_encode(self.secret.reveal())}"

    def secret_digest(self) -> bytes:
        """Return the SHA-256 of the secret, which the cluster stores."""
        return hashlib.sha256(self.secret.reveal()).digest()

    def matches(self, stored_digest: bytes) -> bool:
        """Return whether the secret matches `stored_digest`, in constant time."""
        return hmac.compare_digest(self.secret_digest(), stored_digest)


def _encode(raw: bytes) -> str:
    return base64.b32encode(raw).decode().rstrip("=").lower()


def _decode(text: str) -> bytes:
    """Return the 32 bytes behind 52 characters of lower-case base32."""
    return base64.b32decode(text.upper() + "====")
