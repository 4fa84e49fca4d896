"""Derives a value that only the holder of an operator's private key can compute."""

import hmac

from strongroom.cluster.protocol.secret_bytes import SecretBytes


def digest_with_key(key_pem: SecretBytes, text: str) -> bytes:
    """Return the HMAC-SHA-256 of `text`, keyed with the private key in `key_pem`."""
    # Labels of adopted projects are derived with this prefix, so it cannot change.
    return hmac.digest(key_pem.reveal(), b"strongroom value mark 1: " + text.encode(), "sha256")
