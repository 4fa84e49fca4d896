"""Reads the public key files and signature files that are sent to a manager.

A private key given by mistake is refused locally, and never sent.
"""

import sys
from pathlib import Path

from strongroom.cluster.pki.image_signatures import MAX_SIGNATURE_BYTES, check_document
from strongroom.cluster.pki.signing_keys import SigningKey, parse_signing_key
from strongroom.cluster.pki.ssh_signature import BEGIN
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.text import decode_text


def read_public_key(file: str) -> SigningKey:
    """Return the public key in a file; `-` is standard input."""
    return parse_signing_key(_decode(_read_file(file, "public key"), file))


def read_signature(file: str) -> str:
    """Read an image's signature from `file`, and return it as text to send to a manager.

    A FILE.sig from ssh-keygen does not contain the text that was signed. So the content of FILE is
    prepended, if that file exists.

    Verification is left to the manager, so that a bad signature is recorded in the audit log.
    """
    content = _read_file(file, "signature")
    signed = file.removesuffix(".sig")
    if content.startswith(BEGIN) and signed != file and Path(signed).is_file():
        content = _read_file(signed, "digests") + content
        file = signed
    check_document(content)
    _decode(content, file)
    return content.decode()  # with its byte-order mark, which may be among the signed bytes


def _decode(content: bytes, file: str) -> str:
    return decode_text(content, "standard input" if file == "-" else file)


def _read_file(file: str, what: str) -> bytes:
    """Return the content of a key or signature file. `-` means standard input.

    Reading stops as soon as the content exceeds `MAX_SIGNATURE_BYTES`.

    `what` is the word for the file in error messages, such as "signature". The messages never quote
    `file`, because the user may have pasted a private key instead of a path.
    """
    if file == "-":
        return sys.stdin.buffer.read(MAX_SIGNATURE_BYTES + 1)
    try:
        with Path(file).open("rb") as opened:
            return opened.read(MAX_SIGNATURE_BYTES + 1)
    except (OSError, ValueError) as error:
        reason = (error.strerror if isinstance(error, OSError) else None) or "not a path"
        raise InvalidRequest(
            f"the file with the {what} cannot be read ({reason.lower()}); name a file, or - for "
            "standard input"
        ) from None
