"""Decides whether the text around a password may be copied to files that are not secret. Pure.

When `compose adopt` takes a password out of a longer text, it copies the rest of the text into the
override file and into configs. But the rest may contain a second, unrecognised credential:

    mysql://app:PASSWORD@db/shop?charset=utf8       the rest is harmless
    mysql://app:PASSWORD@db/shop?x=Zk3vQ9pLw2Rt     `Zk3vQ9pLw2Rt` is suspicious

A service with suspicious text is not adopted until the user puts that text into a `.env` variable
or passes `--harmless`. Messages give the line or word number, never the text itself.

An environment variable is checked against an allowlist: parts of a URL, option names, switches,
numbers, paths, and the values of well-known options. No allowlist can cover shell commands. So a
word in a command is suspicious only if it comes from `.env`, looks like a secret, or follows an
option such as `--password`. A reference to a shell variable reveals nothing, and is harmless.

`find_doubts` first builds an *outline*: the text with a marker in place of each known secret.
`_Judge` then splits the outline into tokens (*lexemes*), and checks each token together with the
option that precedes it.
"""

import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.features.adopt.credentials import Resolved, selects
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Move
from strongroom.cluster.features.adopt.project import mapping, words_of
from strongroom.cluster.features.imports.patterns import looks_secret
from strongroom.cluster.protocol.errors import InvalidRequest

_VALUE: Final = "\1"
"""The character that replaces each known secret before a text is checked.

It is not NUL, because NUL separates the words of a command.
"""
_LEXEME: Final = re.compile(
    r"""(?P<address>(?:(?<![\w+.-])[a-z][\w+.-]*+://(?:[\w.%@+-]*:\x01@)?|(?<![\w.-])[\w.-]++:\x01@)
                    (?P<host>\w+\([\w.:/-]*\)|(?:(?:\[[\w:]+\]|[\w.-]+)(?::[0-9]+)?,?)*+)
                    (?![:@\w]))
        (?P<path>/[^\s\0\x01?;&"'`<>()|,=]*)?
      | \x01 | [^\s\0\x01=:;,&?"'`<>(){}\[\]|]+""",
    re.VERBOSE,
)
"""Matches one token: a network address with its path, a secret's marker, or a word."""
_SECRET_NAME: Final = re.compile(
    r"(?i)(?:pass(?:wd|word|phrase)?|pwd?|secret(?:.?id)?|token|key|auth|authorization|bearer|salt"
    r"|pepper|psk|seed|licen[cs]e|credential|login|signature|cookie"
    r"|(?<![a-z])(?:pin|sig|otp|code))s?[0-9]*$|^(?:(?-i:-[apP])|basic)$"
)
"""Matches the names of options whose values are likely to be secret."""
_SETTING_NAME: Final = re.compile(
    r"(?i)(?:host|server|addr|address|port|domain|endpoint|ur[li]|name|user|id|db|database|schema"
    r"|catalog|source|driver|dialect|adapter|engine|provider|backend|plugin|class|type|mode|method"
    r"|mechanism|protocol|scheme|charset|encoding|collation|locale|lang|language|zone|tz|region"
    r"|bucket|queue|prefix|level|format|policy|version|env|environment|file|path|dir|directory"
    r"|timeout|interval|size|memory|replica.?set|email|from|sync|isolation|encryption|ssl|tls)s?$"
    r"|^(?:-[dhu]|-XX|w)$"
)
"""Matches the names of options whose values are not secret, such as `host`."""
_PASSPHRASE: Final = re.compile(r"[A-Z][a-z]+-\w+-|[!#^]")
"""Signs of a passphrase, such as `Correct-horse-battery`."""
_SWITCH: Final = re.compile(
    r"(?i)true|false|yes|no|on|off|none|null|(?:en|dis)abled?|[01]|\W{1,3}|bearer|basic"
)
"""Matches words such as `true` and `off`, which are harmless after any option."""
_NUMBER: Final = re.compile(r"(?i)-?[0-9]{1,5}(?:\.[0-9]{1,3}){0,3}[a-z%]{0,3}")
"""A short number or version, perhaps with a unit."""
_PART: Final = re.compile(
    r"\w{0,5}|[A-Z]{1,16}|[A-Z]{0,5}(?:[a-z]{1,20}[A-Z]{0,4}){1,6}+"
    r"|(?:python|sqlite|sha|base|apache|postgres|psycopg|tools|utf8mb|[A-Z]+PDB|X?m[sx])[0-9]+[kmgMG]?"
)
"""Matches an ordinary, non-random word within a name or a path."""
_PASSWORD_SHAPE: Final = re.compile(
    r"^[a-z]+(?:-[a-z]+){2,}$|\w[!#^]\w|[0-9][!#^]|[A-Za-z]{4}\W[0-9]{2,}$"
)
"""Matches passwords made of words, which would otherwise be mistaken for names."""
_SHELL_VARIABLE: Final = re.compile(
    r"""(?:\$\{\#?(?P<braced>\w++)(?:(?P<default>:?[-=])|:?\+|(?::?\?[^}\0]{0,200})?\})
          |(?:\$|process\.env\.)(?P<bare>[A-Za-z_]\w*+))
        (?=(?P<compared>["']?\ +[!=]?=\ )?)""",
    re.VERBOSE,
)
_END_OF_COMMAND: Final = re.compile(r"""[|;&)}`]["']?\s|^[ "']*\n|`$""")
_BEFORE_PROGRAM: Final = re.compile(r"(?:^|CMD|SHELL|sh.-\w*c|exec|--|[|;&(\n])[\0 \t]*$")
"""Text after which the next word is the name of a program."""
_ADMIN: Final = re.compile(r"(?i)(?:^|[_-])admin$")
"""Matches option names that end in `admin`.

The value of such an option may be a password, an address or a number.
"""
_PORT: Final = re.compile(r"[0-9]{1,5}")
_ASSIGNS: Final = re.compile(r"[=>]|:.|.:")
"""Matches the separator between an option and its value.

A colon alone does not count, because it may join a user and a password.
"""
_SHORT: Final = 3
"""The maximum length of a value that is too short to be suspicious.

After an option like `--password`, even a short value is suspicious.
"""


def accept_copies(
    resolved: Resolved, before: Move | None, after: Move, harmless: Sequence[str]
) -> Move:
    """Raise InvalidRequest if the plan `after` copies suspicious text to the override file.

    Two kinds of suspicious text are accepted:

    - text that was already in `before`, the plan of an earlier run;
    - text in the settings that `harmless` lists, which the user approved with `--harmless`.

    Returns `after` with the user's approvals recorded.
    """
    confirmed = set(after.harmless)
    for key in after.copies():
        doubts = find_doubts(resolved, after, key)
        if doubts and selects(harmless, after.service, key):
            confirmed.add(key)
            continue
        earlier = find_doubts(resolved, before, key) if before else {}
        if places := [place for lexeme, place in doubts.items() if lexeme not in earlier]:
            raise InvalidRequest(
                f"the override would get a copy of {_describe(key, places)}, which may be secret "
                f"too; {_advise(after, key, '')}"
            )
    return replace(after, harmless=tuple(sorted(confirmed)))


def list_doubtful_copies(
    resolved: Resolved, moves: Sequence[Move], harmless: Sequence[str] = ()
) -> Iterator[str]:
    """Yield a warning for each possibly secret text that is already in the override file."""
    for move in moves:
        for key in move.copies():
            is_confirmed = key in move.harmless or selects(harmless, move.service, key)
            if not is_confirmed and (doubts := find_doubts(resolved, move, key)):
                yield (
                    f"{move.service}: the override has a copy of "
                    f"{_describe(key, [*doubts.values()])}, which may be secret; "
                    f"{_advise(move, key, ', run --apply, and change it')}"
                )


def _describe(key: str, places: Sequence[int]) -> str:
    numbers = ", ".join(map(str, dict.fromkeys(places)))
    return f"text in {'word' if key in WORD_FIELDS else 'line'} {numbers} of {key}"


def _advise(move: Move, key: str, further: str) -> str:
    return (
        f"if it is, write it as a variable of .env such as ${{ADMIN_PASSWORD}}{further}; if not, "
        f"add --harmless {move.service}.{key}"
    )


def find_doubts(resolved: Resolved, move: Move, key: str) -> dict[str, int]:
    """Return the suspicious tokens in a setting that is copied into the override file.

    A token is suspicious if it may be an unrecognised credential. `key` names the setting: a
    variable, or a field such as `command`. The result maps each token to its position, which is a
    line number in a variable and a word number in a command.
    """
    words, is_command = move.copies().get(key, ()), key in WORD_FIELDS
    service = mapping(resolved.configuration, "services", move.service)
    if is_command and words_of(service, key) is None and key not in move.texts_by_key():
        return {}  # copied from the image, and not from the user's files
    inserted = "\n".join(
        resolved.inputs.get(name, "")
        for name in resolved.inserted_names(move.service, key)
        if not _SETTING_NAME.search(name)
    )
    outline = "\0".join(
        "".join(part if isinstance(part, str) else _VALUE for part in word) for word in words
    )
    if is_command:
        outline = _SHELL_VARIABLE.sub(lambda match: _mask_variable(match, inserted), outline)
    judge = _Judge(outline, _split_names(resolved.names), inserted, is_command=is_command)
    separators = [match.start() for match in re.finditer("\0" if is_command else "\n", outline)]
    return {match[0]: bisect_left(separators, match.start()) + 1 for match in judge.run()}


@lru_cache(maxsize=1)  # every text of a project is judged with the same names
def _split_names(names: str) -> frozenset[str]:
    return frozenset(names.splitlines())


def _mask_variable(match: re.Match[str], inserted: str) -> str:
    """Return a replacement for a matched `$NAME`, so that it is not mistaken for a secret.

    A password can contain `$` too. So the match stays unchanged if NAME looks random, or if the
    match occurs in `inserted`, the text that compose took from `.env`.
    """
    name = match["braced"] or match["bare"]
    if match["bare"] and (match[0] in inserted or not (name.isupper() or _is_name(name))):
        return match[0]  # a password or a hash can contain `$` too
    if (match["default"] or match["compared"]) and _SECRET_NAME.search(name):
        # What follows is a password's default, or is compared with it: judge it as a password.
        return f"{_VALUE} password="
    return "" if match["default"] else _VALUE


class _Judge:
    """Finds the tokens of a text that may be unrecognised credentials.

    `outline` is the text, with its known secrets masked. `names` contains harmless words, such as
    the project's service names. `inserted` is the text that compose substituted from `.env`.
    """

    def __init__(
        self, outline: str, names: frozenset[str], inserted: str, *, is_command: bool
    ) -> None:
        self._outline, self._names, self._is_command = outline, names, is_command
        self._inserted = {match[0] for match in _LEXEME.finditer(inserted)}

    def run(self) -> Iterator[re.Match[str]]:
        """Yield the tokens that may be secret."""
        # `option`: the previous lexeme, of which this one may be the value; the text between them
        # decides. `earlier`: the option of the previous lexeme.
        option, earlier, end = "", "", 0
        for match in _LEXEME.finditer(self._outline):
            gap, lexeme = self._outline[end : match.start()], match[0]
            if "\n" in gap and self._is_option(match):
                option = ""
            elif gap == ":" and earlier in {"-u", "--user"}:
                option = "password"  # as in `curl -u USER:PASSWORD`
            elif self._is_command:
                option = _option_in_command(earlier, option, gap)
            elif option[:1] != "-" and not _ASSIGNS.search(gap):
                option = option if _SECRET_NAME.search(option) else ""
            if lexeme != _VALUE and not self._is_harmless(match, option):
                yield match
            earlier, option, end = option, "" if match["address"] else lexeme, match.end()

    def _is_harmless(self, match: re.Match[str], option: str) -> bool:
        """Return whether a token is harmless, judging by its form and the option before it."""
        lexeme = match[0]
        if match["address"]:
            return _is_harmless_address(lexeme, match["host"], match["path"] or "")
        if _SWITCH.fullmatch(lexeme) or lexeme in {"CMD", "CMD-SHELL"}:
            return True
        if lexeme.startswith(("/", "./")) and _is_path(lexeme):
            return lexeme.islower() or not _SECRET_NAME.search(option)
        if re.match(r"-p(?!ass)\w{5}", lexeme):
            return False  # MySQL's way to give a password
        if lexeme.startswith("-") and _is_name(lexeme):
            return True
        # MySQL's option for the port.
        if "-P" in {option, lexeme[:2]} and _PORT.fullmatch(lexeme.removeprefix("-P")):
            return True
        if _SECRET_NAME.search(option):
            return option == "-p" and bool(_NUMBER.fullmatch(lexeme))  # a port
        return self._is_harmless_value(match, option)

    def _is_harmless_value(self, match: re.Match[str], option: str) -> bool:
        """Return whether a token is harmless as the value of `option`.

        Options that suggest a secret, such as `--password`, must already have been ruled out.
        """
        lexeme = match[0].rstrip("/")
        if len(lexeme) <= _SHORT or _NUMBER.fullmatch(lexeme) or lexeme in self._names:
            return True
        if _SETTING_NAME.search(option):
            is_login = "/" in lexeme and "user" in option.lower()
            return not (is_login or looks_secret("", lexeme) or _PASSPHRASE.search(lexeme))
        if self._is_option(match):
            return _is_name(lexeme)
        # In these places, whatever was not accepted above is in doubt.
        if not self._is_command or match[0] in self._inserted or _ADMIN.search(option):
            return lexeme == "localhost"
        if _BEFORE_PROGRAM.search(self._outline[max(0, match.start() - 40) : match.start()]):
            return not looks_secret("", lexeme)
        return _is_name(lexeme) and not _PASSWORD_SHAPE.search(lexeme)

    def _is_option(self, match: re.Match[str]) -> bool:
        """Return whether the matched token is a name rather than a value.

        It may name an option, an INI section, an XML tag, or the user in `user:password`.
        """
        before = self._outline[max(0, match.start() - 2) : match.start()]
        after = self._outline[match.end() : match.end() + 40]
        if before.strip("\n") == "[":
            return after.startswith("]\n")
        return before.endswith("<") or bool(
            re.match(r"""["']?[ \t]*:|[ \t]+=|=[^=\s]""", after)
            or (before[-1:] in {"", ";"} and re.match(r"(?: [A-Z]\w+){1,2}=", after))
            or (match[0].endswith("/") and after.startswith(_VALUE))
        )


def _option_in_command(earlier: str, word: str, gap: str) -> str:
    """Return `word` if it may be an option that takes the next word as its value, or else "".

    For example, `-p` may take a password, but not in `mkdir -p`. `earlier` is the preceding word,
    here `mkdir`. `gap` is the separator after `word`.
    """
    if _END_OF_COMMAND.search(gap) or (earlier, word) == ("mkdir", "-p"):
        return ""
    if word[:1] == "-" or _ASSIGNS.search(gap):
        return "" if word.startswith(("--no-", "--skip-")) and "=" not in gap else word
    if _SECRET_NAME.search(word):  # such as Redis's `AUTH`, unless it is a file or a database
        return "" if "/" in word or _SETTING_NAME.search(earlier) else word
    return "" if _ADMIN.search(word) else word


def _is_harmless_address(url: str, host: str, path: str) -> bool:
    """Return whether a URL appears to contain no access token.

    Notification URLs have a token in place of the host, and webhook URLs have a token in the path.
    """
    if "." not in host and looks_secret("", host):
        return False
    is_database = not url.startswith(("http", "ws")) and path.count("/") == 1
    return not looks_secret("", path) if is_database else _is_path(path)


def _is_name(lexeme: str) -> bool:
    """Return whether a lexeme is made of ordinary words, and not of random characters."""
    parts = re.split(r"[\W_]+", lexeme)
    is_pronounceable = not re.search(r"[b-df-hj-np-tv-xz]{7}", lexeme)
    return all(map(_PART.fullmatch, parts)) and is_pronounceable and not looks_secret("", lexeme)


def _is_path(path: str) -> bool:
    return (
        _is_name(path) and not _PASSPHRASE.search(path) and not re.search(r"@|(?:-[a-z]+){3}", path)
    )
