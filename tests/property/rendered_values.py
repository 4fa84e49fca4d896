"""Provides secret values that are hard to escape, and helpers that render templates with them."""

from strongroom.agent.mounts.rendering import rendered
from strongroom.cluster.protocol.errors import MountRefused
from strongroom.cluster.protocol.secret_bytes import SecretBytes

NASTY = "'\"\\;#%$`:@{}[],|&<>*~ \t\n\r\x00\x7f\x85\u2028\ufeff\U0001f511äab"
AWKWARD = [
    "it's", 'say "hi"', "pa$$word", "$HOME", "it's $5", "`id`", "$(id)", "C:\\new\\table",
    "a\\\\b", "a\\'b\\\"c", "\\u0041", " padded ", "\ttab", "a #b", "#a", "!a", "=a:b",
    "50%h", "a&amp;<b>]]>", "two\nlines\n", "a\r\nb", "a\\\nb", "\nOTHER=1", "pässwörd",
    "\U0001f511", "a\x85\u2028b", "\x7f",
]  # fmt: skip
"""Values that need escaping, but that systemd, dotenv, properties, XML and TOML can represent."""


def render(text: str, value: bytes) -> bytes:
    return rendered(SecretBytes(text.encode()), {"pw": SecretBytes(value)}).reveal()


def try_render(text: str, value: bytes) -> bytes | None:
    """Render the template `text` with the secret `value`; return None if rendering is refused."""
    try:
        return render(text, value)
    except MountRefused:
        return None
