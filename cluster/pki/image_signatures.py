"""Verifies container image signatures in cosign or SSH format.

The result says which public key signed which image digests. The calling code decides who owns the
key and what the signature permits. Error messages never quote the input, so they are safe to write
to the audit log. Source: ADR 0026.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.pki import cosign_bundle, ssh_signature
from strongroom.cluster.pki.signing_keys import SigningKey, contains_private_key
from strongroom.cluster.protocol.errors import MalformedSignature

MAX_SIGNATURE_BYTES: Final = 64 * 1024
MAX_DIGESTS: Final = 32
_BARE_SIGNATURE: Final = re.compile(rb"ME[A-Za-z0-9+/]{88,94}={0,2}\s*")
"""Matches the output of cosign 2's `--output-signature`: a base64 DER signature (P-256)."""


@dataclass(frozen=True, slots=True)
class VerifiedSignature:
    """The result of verifying a signature: which public key signed which images."""

    format: str
    """The signature's format: `cosign` or `ssh`."""
    key: SigningKey
    digests: tuple[str, ...]
    """The signed image digests, sorted and without duplicates. There is at least one."""
    names: tuple[str, ...]
    """The image names, if the signer wrote digests as `NAME@DIGEST`. For display only."""


def check_document(content: bytes) -> None:
    """Raise MalformedSignature if a signature file is too large or contains a private key."""
    if contains_private_key(content):
        raise MalformedSignature("this is a private key; give the file with the signature instead")
    if len(content) > MAX_SIGNATURE_BYTES:
        raise MalformedSignature("a signature has at most 65,536 bytes; check the file's name")


def verify_signature(document: str | bytes, keys: Iterable[SigningKey]) -> VerifiedSignature:
    """Verify an image signature file, and return which key signed which images.

    Two formats are accepted: a cosign bundle, and an SSH-signed list of image digests. A file can
    cover at most `MAX_DIGESTS` images.

    Raises MalformedSignature if the file is invalid. Raises ForeignSignature if none of `keys`
    signed it.
    """
    content = document.encode(errors="replace") if isinstance(document, str) else document
    check_document(content)
    text = content.removeprefix(b"\xef\xbb\xbf")
    if text.lstrip().startswith(b"{"):
        kind, (key, references) = "cosign", cosign_bundle.verify_cosign_bundle(text, keys)
    elif ssh_signature.BEGIN in content:
        kind, (key, references) = "ssh", ssh_signature.verify_ssh_signature(content, keys)
    elif _BARE_SIGNATURE.fullmatch(content):
        raise MalformedSignature(cosign_bundle.COSIGN_2)
    else:
        raise MalformedSignature
    if len(references) > MAX_DIGESTS:
        raise MalformedSignature(
            f"a signature covers at most {MAX_DIGESTS} digests; sign them in several parts"
        )
    parts = [reference.rpartition("@") for reference in references]
    digests = sorted({digest for _, _, digest in parts})
    names = sorted({name for name, _, _ in parts if name})
    return VerifiedSignature(kind, key, tuple(digests), tuple(names))
