"""Verifying a signature of an image, in either format: which key signed which digests?

Whose key it is, and what the signature permits, is the caller's decision. No error repeats the
input, so every message may go to the audit log. Source: ADR 0026.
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
"""What cosign 2 writes with `--output-signature`: DER of P-256, base64."""


@dataclass(frozen=True, slots=True)
class VerifiedSignature:
    """A verified signature: its key, and the image digests that it covers."""

    format: str
    """`cosign` or `ssh`."""
    key: SigningKey
    digests: tuple[str, ...]
    """The signed image digests, sorted and without duplicates. There is at least one."""
    names: tuple[str, ...]
    """The repositories that the signer wrote beside the digests. For display only."""


def check_document(content: bytes) -> None:
    """Raise MalformedSignature for a private key and for a file that is too large."""
    if contains_private_key(content):
        raise MalformedSignature("this is a private key; give the file with the signature instead")
    if len(content) > MAX_SIGNATURE_BYTES:
        raise MalformedSignature("a signature has at most 65,536 bytes; check the file's name")


def verify_signature(document: str | bytes, keys: Iterable[SigningKey]) -> VerifiedSignature:
    """Return what one of `keys` signed in a cosign bundle, or in a list with its SSH signature.

    Raises MalformedSignature if the document is no signature of an image or was changed, and
    ForeignSignature if it is well formed but names none of the keys.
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
