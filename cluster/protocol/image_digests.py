"""Parses container image digests. Signatures and signing policies use digests, never tags."""

import re
from typing import Final

_DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}")


def is_digest(text: str) -> bool:
    """Return whether the text is `sha256:` and 64 hexadecimal digits in lower case."""
    return _DIGEST.fullmatch(text) is not None


def digest_of(reference: str) -> str | None:
    """Return the digest in `sha256:HEX` or `NAME@sha256:HEX`; None for a tag or other text."""
    digest = reference.rpartition("@")[2]
    return digest if is_digest(digest) else None
