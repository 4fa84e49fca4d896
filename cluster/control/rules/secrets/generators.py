"""Generates secret values on the manager, so that no person sees them. Pure.

A password has 6 random bits per character, and a hex string has 4. Private keys come from
`pki.csr`. A *format* is a template with random parts, for a secret that is more than a password:

    {"user": "web_{a:8}", "password": "{b:32}"}

`{X:N}` stands for N random characters of alphabet X; all else is copied. The alphabets need no
quoting in JSON, a shell or a URL. Source: docs/how-to/rotate.md#generate-a-value.
"""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, assert_never

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki import generated_keys
from strongroom.cluster.pki.csr import ed25519_key, rsa_key
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes

PASSWORD: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
"""64 characters that need no quoting in a shell, a URL or a connection string."""
_ALPHABETS: Final = {
    "a": b"abcdefghijklmnopqrstuvwxyz234567",
    "b": PASSWORD,
    "h": b"0123456789abcdef",
}
LEAST_BITS: Final = 96
"""The minimum number of random bits in the strongest placeholder of a format.

For example, the placeholder `{b:16}` has just enough. The same minimum applies to generated
passwords.
"""
MOST_CHARACTERS: Final = 4_096
"""The maximum total number of random characters in a format such as `{a:8}-{b:32}`."""
MAX_FORMAT: Final = 1_024
_BRACES = re.compile(r'\{([a-zA-Z][^\s"{}]*)\}')
_PART = re.compile(r"([abh]):([1-9][0-9]{0,3})")
_PARTS: Final = "{a:N} (a-z2-7), {b:N} (A-Za-z0-9-_) and {h:N} (0-9a-f)"


def draw_characters(alphabet: bytes, length: int, entropy: Entropy) -> bytes:
    """Return random characters from an alphabet, whose size must be 16, 32 or 64 to avoid bias.

    The first character is never `-`, because programs would take the text for an option.
    """
    while True:
        text = bytes(alphabet[byte % len(alphabet)] for byte in entropy.token(length))
        if not text.startswith(b"-"):
            return text


@dataclass(frozen=True, slots=True)
class Format:
    """A validated template for generated values, such as `pw-{b:32}`; see `parse_format`."""

    value: str
    """The text of the template, such as `pw-{b:32}`."""

    def make(self, entropy: Entropy) -> SecretBytes:
        """Generate a secret value by replacing each placeholder with new random characters."""

        def draw(found: re.Match[str]) -> str:
            letter, _, length = found[1].partition(":")
            return draw_characters(_ALPHABETS[letter], int(length), entropy).decode()

        return SecretBytes(_BRACES.sub(draw, self.value).encode())


def is_format(generator: str) -> bool:
    """Return whether `generator` is a format such as `pw-{b:32}`, and not a name such as `hex`."""
    return "{" in generator


def parse_format(text: str) -> Format:
    """Validate a template for generated values, such as `pw-{b:32}`, and return it.

    Raises InvalidRequest, whose message says what is allowed.
    """
    if len(text) > MAX_FORMAT or not text.replace("\n", "").isprintable():
        raise InvalidRequest(f"a format is text of at most {MAX_FORMAT} characters")
    parts = [_PART.fullmatch(inner) for inner in _BRACES.findall(text)]
    if not all(parts):
        raise InvalidRequest(f"the random parts of a format are {_PARTS}")
    lengths = [(_ALPHABETS[part[1]], int(part[2])) for part in parts if part]
    bits = [length * (len(alphabet).bit_length() - 1) for alphabet, length in lengths]
    if max(bits, default=0) < LEAST_BITS:
        raise InvalidRequest(
            f"the format is too easy to guess: one part needs {LEAST_BITS} random bits, as "
            "{b:16} has"
        )
    if sum(length for _, length in lengths) > MOST_CHARACTERS:
        raise InvalidRequest(f"a format has at most {MOST_CHARACTERS} random characters")
    return Format(text)


class Generator(StrEnum):
    """The kind of a generated value."""

    PASSWORD = "password"  # noqa: S105  # a generator's name
    HEX = "hex"
    RSA = "rsa"
    ED25519 = "ed25519"
    SSH_ED25519 = "ssh-ed25519"


@dataclass(frozen=True, slots=True)
class _Range:
    default: int
    low: int
    high: int
    unit: str


_LENGTHS: Final = {
    Generator.PASSWORD: _Range(32, 16, 4096, "characters"),
    Generator.HEX: _Range(64, 32, 4096, "digits"),
    Generator.RSA: _Range(3072, 2048, 4096, "bits"),
}
_ODD: Final = "a hex string takes an even number of digits"


@dataclass(frozen=True, slots=True)
class Recipe:
    """Validated instructions for generating a secret value: a generator or format, and a length.

    Use `recipe` to create an instance.
    """

    generator: Generator | Format
    length: int

    @property
    def max_bytes(self) -> int:
        """The size in bytes of a generated value, or a close upper bound for a private key."""
        match self.generator:
            case Format(text):
                sized = _BRACES.sub(lambda found: "x" * int(found[1].partition(":")[2]), text)
                return len(sized.encode())
            case Generator.PASSWORD | Generator.HEX:
                return self.length
            case Generator.RSA:
                return self.length * 77 // 100 + 150
            case Generator.ED25519:
                return 119
            case Generator.SSH_ED25519:
                return 400
        assert_never(self.generator)

    def make(self, entropy: Entropy) -> SecretBytes:
        """Generate a new random secret value."""
        match self.generator:
            case Format():
                return self.generator.make(entropy)
            case Generator.PASSWORD:
                return SecretBytes(draw_characters(PASSWORD, self.length, entropy))
            case Generator.HEX:
                return SecretBytes(entropy.token(self.length // 2).hex().encode())
            case Generator.RSA:
                return rsa_key(self.length)
            case Generator.ED25519:
                return ed25519_key()
            case Generator.SSH_ED25519:
                return generated_keys.generate_ssh_key()
        assert_never(self.generator)

    def derive_public_key(self, value: SecretBytes) -> str:
        """Return the public key of the generated `value`, or "" if it is not a private key."""
        if self.generator is Generator.SSH_ED25519:
            return generated_keys.derive_ssh_public_key(value)
        is_key = self.generator in {Generator.RSA, Generator.ED25519}
        return generated_keys.derive_pem_public_key(value) if is_key else ""


def recipe(generator: str, length: int = 0) -> Recipe:
    """Validate `generator` and `length`, and return a `Recipe` that generates such values.

    A `length` of 0 selects the generator's default. Raises InvalidRequest.
    """
    if is_format(generator):
        if length:
            raise InvalidRequest("a format has the lengths of its parts in it; leave length out")
        return Recipe(parse_format(generator), 0)
    try:
        kind = Generator(generator)
    except ValueError:
        known = ", ".join(each.value for each in Generator)
        raise InvalidRequest(
            f"there is no such generator; there are: {known}, and formats such as pw-{{b:32}}"
        ) from None
    limits = _LENGTHS.get(kind)
    if limits is None:
        if length:
            raise InvalidRequest(f"{kind.value} keys have one length; leave it out")
        return Recipe(kind, 0)
    chosen = length or limits.default
    if not limits.low <= chosen <= limits.high:
        raise InvalidRequest(
            f"{kind.value} takes a length of {limits.low} to {limits.high} {limits.unit}"
        )
    if kind is Generator.HEX and chosen % 2:
        raise InvalidRequest(_ODD)
    return Recipe(kind, chosen)
