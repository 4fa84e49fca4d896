"""Recognises encrypted files and values, so that no ciphertext is imported as a password."""

import re
from typing import Final, NamedTuple

from strongroom.cluster.features.imports.decryption import advise_by_name, advise_for_sops
from strongroom.cluster.protocol.errors import InvalidRequest


class Encryption(NamedTuple):
    """A tool that encrypts files or values."""

    tool: str
    decrypt_command: str = ""
    """The command that decrypts a whole file to standard output, if one is known."""
    advice: str = "then check the decrypted values, and import them"
    """What to tell the user if no such command applies."""

    def refusal(self, what: str, advice: str = "") -> InvalidRequest:
        """Return an error that says that `what`, such as "the file", must be decrypted first."""
        return InvalidRequest(
            f"{what} is encrypted by {self.tool}; decrypt it first; {advice or self.advice}; keep "
            "your other arguments, such as --context; see docs/how-to/imports.md#encrypted-files"
        )

    def advise(self, content: bytes, name: str) -> str:
        """Return how to import the encrypted file `name`, or "" if no command fits `content`."""
        if self is SOPS:
            return advise_for_sops(content, name)
        # ansible-vault cannot decrypt single values inside a file.
        is_inline = self is _ANSIBLE and not content.startswith(b"$ANSIBLE_VAULT")
        if not self.decrypt_command or is_inline:
            return ""
        return advise_by_name(self.decrypt_command, name)


SOPS: Final = Encryption("SOPS")
_PGP: Final = Encryption("PGP", "gpg --decrypt FILE")
# `ansible-vault view` would add a line break.
_ANSIBLE: Final = Encryption("ansible-vault", "ansible-vault decrypt --output - FILE")
_GIT_CRYPT: Final = Encryption("git-crypt (run `git-crypt unlock`)", advice="then import it again")
_DOTENVX: Final = Encryption(
    "dotenvx",
    advice="run `dotenvx get --overload -f FILE | strongroom secret import - --from yaml`",
)

_ANYWHERE: Final = {
    SOPS: re.compile(rb"ENC\[AES256_GCM,"),
    _ANSIBLE: re.compile(rb"\$ANSIBLE_VAULT;\d"),
}
"""Patterns that detect encrypted values inside an otherwise readable file, by tool."""
_AT_START: Final = {
    Encryption("age", "age --decrypt --identity KEY FILE"): re.compile(
        rb"age-encryption\.org/v\d|\s*+-----BEGIN AGE ENCRYPTED FILE-----"
    ),
    _PGP: re.compile(rb"\s*+-----BEGIN PGP MESSAGE-----"),
    _GIT_CRYPT: re.compile(rb"\0GITCRYPT\0"),
    _DOTENVX: re.compile(rb"encrypted:[A-Za-z0-9+/]{8,}+={0,2}\s*+\Z"),
    Encryption("`openssl enc`"): re.compile(rb"Salted__|U2FsdGVkX1[89+/]"),
    Encryption("Jasypt"): re.compile(rb"ENC\([A-Za-z0-9+/]{16,}+={0,2}\)\s*+\Z"),
    Encryption("Spring Cloud Config"): re.compile(rb"\{cipher\}"),
    Encryption("hiera-eyaml"): re.compile(rb"ENC\[(?:PKCS7|GPG),"),
}

# OpenPGP's packets by type and version (RFC 9580 §5): encrypted session keys, and encrypted data.
_SESSION_KEYS: Final = frozenset({(1, 3), (1, 6), (3, 4), (3, 5), (3, 6)})
_ENCRYPTED_DATA: Final = frozenset({(18, 1), (18, 2), (20, 1)})
_PACKET: Final = 0x80
_NEW_FORMAT: Final = 0x40
_TWO_OCTET_LENGTHS: Final = range(192, 224)
_FIVE_OCTET_LENGTH: Final = 255


def find_encryption(content: bytes) -> Encryption | None:
    """Return the tool that encrypted the content, or a part of it."""
    return find_whole_encryption(content) or next(
        (tool for tool, pattern in _ANYWHERE.items() if pattern.search(content)), None
    )


def find_whole_encryption(content: bytes) -> Encryption | None:
    """If `content` is encrypted as a whole, as by PGP, return the tool that encrypted it.

    Otherwise return None, even if single values inside the content are encrypted.
    """
    if _is_binary_pgp_message(content):
        return _PGP
    return next((tool for tool, pattern in _AT_START.items() if pattern.match(content)), None)


def _is_binary_pgp_message(content: bytes) -> bool:
    """Return whether `content` is an encrypted OpenPGP message in binary form.

    The format has no magic number (RFC 9580 §4.2), and random bytes can look like one valid packet.
    So the first two packets are checked.
    """
    first, end = _read_packet(content)
    if first not in _SESSION_KEYS:
        return False
    second, _ = _read_packet(content[end:])
    return second in _SESSION_KEYS or second in _ENCRYPTED_DATA


def _read_packet(content: bytes) -> tuple[tuple[int, int], int]:
    """Return `((type, version), end_offset)` for the first OpenPGP packet in `content`."""
    header = content[:7].ljust(7, b"\0")
    kind = header[0] & 0x3F
    if not header[0] & _PACKET:
        return (0, 0), 0
    if not header[0] & _NEW_FORMAT:
        kind, body = kind >> 2, 1 + (1, 2, 4, 0)[kind & 3]
        length = int.from_bytes(header[1:body])
    elif header[1] in _TWO_OCTET_LENGTHS:
        body, length = 3, ((header[1] - 192) << 8) + header[2] + 192
    elif header[1] == _FIVE_OCTET_LENGTH:
        body, length = 6, int.from_bytes(header[2:6])
    else:
        body, length = 2, header[1]
    return (kind, header[body]), body + length
