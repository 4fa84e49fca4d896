"""Heuristics that recognise credentials, and functions that search text for passwords. Pure."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from urllib.parse import quote

PLACEHOLDER: Final = "moved-to-strongroom"
"""The text that replaces a password removed from a file, where "" is not allowed."""

_CREDENTIAL: Final = re.compile(
    r"(?:PASSWORD|PASSWD|PASSPHRASE|SECRET|TOKEN|APIKEY|AUTHKEY|REQUIREPASS|MASTERAUTH|CLI_AUTH"
    r"|(?:^|_|DB)(?:PASS|PWD?)"  # as a word of its own: DB_PASS or DBPW, but not BYPASS
    r"|_(?:KEY|SALT|PEPPER|CREDENTIALS))"  # only after another word, as in API_KEY
    r"S?(?:_(?:BASE|HASH|[0-9]+))?$"  # endings, as in SECRET_KEY_BASE or TOKEN_2
)
_NO_CREDENTIAL: Final = re.compile(
    r"^PWD$"  # the working directory
    r"|(?:PUBLIC|PUBLISHABLE|SITE|SORT|CACHE|ROUTING)_KEY"  # keys that are not secret
    r"|_TOKENS$"  # a count, as in MAX_TOKENS
)
_SETTING: Final = re.compile(
    r"(?i:true|false|yes|no|on|off|none|null|[01])"
    r"|(?:file://|/run/|\./)\S*"  # a path, known by its beginning
    r"|(?:/[a-z0-9_.-]+){2,}"  # a path in lower case, unlike base64 that begins with a slash
)
"""Matches booleans and paths, which are never credentials, whatever the variable's name."""
_URL_PASSWORD: Final = re.compile(r"://[^\s:/@]*:([^\s/]+)@")  # ://user:password@
_KEY_VALUE: Final = re.compile(
    r"(?<![\w.-])([\w.-]++)"  # a whole name
    r"(?:=|(?<=requirepass)\s+)"  # Redis has a blank in place of the equals sign
    r"""(?:"([^"]+)"|'([^']+)'|([^\s;&"']+))"""  # the value, in either quotes or in none
)
_BEFORE_VALUE: Final = re.compile(
    r"""(?:(?:pass|pw|secret|token|key|auth)\w{0,20}["']?(?:\s*[:=,]\s*|\s+)"""  # password=
    r"""|(?:^|[\s"'])-(?-i:[apP])["',\s]*"""  # a flag, as in `mysql -p` or `redis-cli -a`
    r"|://[^\s:/@]*:"  # a URL's user
    r"|:-)"  # a variable's default, as in ${NAME:-value}
    r"""["']?\Z""",
    re.IGNORECASE,
)
_SUSPECT_NAME: Final = re.compile(
    r"(?i)(?:^|_)(?:KEYS?|SALT|PEPPER|AUTH|SEED|PIN|PSK|LICEN[CS]E|CREDENTIALS?)$"  # the last word
    r"|(?:MASTER|PRIVATE|SECRET|ACCESS)KEY$"  # written as one word
    r"|(?:PASSWORD|SECRET|SECRET_KEY)_[A-Z]+$"  # followed by a word, as in PASSWORD_ADMIN
)
_SETTING_NAME: Final = re.compile(r"(?i)_(?:FILE|PATH|DIR|URL|NAME|TYPE|LENGTH|TTL|TIMEOUT)$")
"""Matches names that say something about a credential, such as PASSWORD_LENGTH."""
_SUSPECT_TEXT: Final = re.compile(
    r"PRIVATE KEY-----"  # a PEM key
    r"|\$(?:2[aby]|apr1|argon2\w*|[56])\$"  # a password hash, such as bcrypt's $2b$
    r"|\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-"  # a UUID
)
_LONG_WORD: Final = re.compile(r"[A-Za-z0-9+]{12,}")  # long enough to be a generated value
_CHANGE_OF_CLASS: Final = re.compile(
    r"[0-9](?=[A-Za-z])|[A-Za-z](?=[0-9])"  # between a digit and a letter
    r"|[a-z](?=[A-Z].?[A-Z])"  # to capitals that are too close together for camelCase
)
_RANDOM_CHANGES: Final = 3
"""The number of switches between character types that makes a long word look random.

For example, `utf8mb4` switches between letters and digits. Such ordinary names are too short to be
tested, or have fewer switches.
"""
_CONTEXT: Final = 80
"""How many characters before a value are searched for a hint such as `password=`."""
_START: Final = 16
"""How many characters from the start of each password `Needles` uses as the lookup key."""


class Embedded(NamedTuple):
    """Where a credential is in a longer text."""

    start: int
    end: int
    label: str
    in_url: bool


def is_credential_name(name: str) -> bool:
    """Return whether the name of a variable or flag suggests a credential."""
    upper = re.sub(r"[.-]", "_", name.upper())
    return bool(_CREDENTIAL.search(upper)) and not _NO_CREDENTIAL.search(upper)


def is_credential_value(value: str) -> bool:
    """Return whether a value can be a credential.

    Empty values, booleans, paths and values with `PLACEHOLDER` cannot.
    """
    return bool(value) and PLACEHOLDER not in value and not _SETTING.fullmatch(value)


def looks_secret(name: str, text: str) -> bool:
    """Guess whether `text`, the value of the setting `name`, contains a credential.

    The guess is good enough for a warning, but not for turning the text into a secret.
    """
    if _SETTING.fullmatch(text) or _NO_CREDENTIAL.search(name.upper()):
        return False
    is_suspect = _SUSPECT_NAME.search(name) and not _SETTING_NAME.search(name)
    if (is_suspect or is_credential_name(name)) and is_credential_value(text):
        return True
    if any(not text.startswith("$", found.start) for found in find_embedded(text)):
        return True
    return bool(_SUSPECT_TEXT.search(text)) or any(
        len(_CHANGE_OF_CLASS.findall(word)) >= _RANDOM_CHANGES for word in _LONG_WORD.findall(text)
    )


def find_embedded(text: str) -> Iterator[Embedded]:
    """Yield the positions of passwords in `text`, within URLs or pairs like `password=...`."""
    for found in _URL_PASSWORD.finditer(text):
        if PLACEHOLDER not in found[1]:
            yield Embedded(*found.span(1), "password", in_url=True)
    for found in _KEY_VALUE.finditer(text):
        group = found.lastindex or 0
        if is_credential_name(found[1]) and is_credential_value(found[group]):
            in_url = text[: found.start()].endswith(("?", "&"))
            yield Embedded(*found.span(group), found[1].strip("-"), in_url)


@dataclass(frozen=True, slots=True)
class Needle:
    """A password to search for in text, including its escaped forms."""

    value: str = field(repr=False)
    is_word: bool
    """Whether the value could be an ordinary word, such as `postgres`.

    Such a value matches only after a hint such as `password=`.
    """

    def spellings(self) -> list[str]:
        """Return the value and its escaped forms for URLs, compose files and quoted strings."""
        plain = (self.value, quote(self.value, safe="", errors="surrogateescape"))
        doubled = (*plain, self.value.replace("$", "$$"))
        escaped = (text.replace("\\", "\\\\").replace('"', '\\"') for text in doubled)
        quoted = (text.replace("'", mark) for text in doubled for mark in ("''", "\\'"))
        return sorted({*doubled, *escaped, *quoted} - {""}, key=lambda text: (-len(text), text))

    def find(self, text: str, before: str = "") -> Iterator[tuple[int, int]]:
        """Yield the (start, end) offsets of each occurrence of the value in `text`.

        `before` is the flag or field name that precedes `text`, such as `--password`.
        """
        spellings = [spelling for spelling in self.spellings() if spelling in text]
        if not spellings:
            return
        for found in re.finditer("|".join(map(re.escape, spellings)), text):
            start, end = found.span()
            preceding = f"{before} {text[max(0, start - _CONTEXT) : start]}"
            continues = re.match(r"[\w-]", text[end : end + 1])
            if not self.is_word or (_BEFORE_VALUE.search(preceding) and not continues):
                yield start, end

    def is_in(self, text: str, before: str = "") -> bool:
        """Return whether the value occurs in `text`, by the same rules as `find`."""
        return next(self.find(text, before), None) is not None


class Needles:
    """An index for searching text for many passwords, without a separate pass for each."""

    def __init__(self, needles: Iterable[Needle]) -> None:
        self._needles = list(needles)
        self._by_start: dict[str, list[int]] = defaultdict(list)
        for number, needle in enumerate(self._needles):
            for spelling in needle.spellings():
                self._by_start[spelling[:_START]].append(number)
        self._sizes = {len(start) for start in self._by_start}

    def select(self, text: str) -> list[Needle]:
        """Return the search patterns of the passwords that might occur in `text`.

        For speed, only the start of each password is compared. Use `Needle.find` to confirm a
        match. The patterns are returned in their original order.
        """
        parts = (text[at : at + size] for size in self._sizes for at in range(len(text) - size + 1))
        starts = self._by_start.keys() & parts
        numbers = {number for start in starts for number in self._by_start[start]}
        return [self._needles[number] for number in sorted(numbers)]
