"""Decides whether the text beside a moved value may be copied into the override and configs. Pure.

The rules list what is harmless, and everything else is in doubt. A variable may have the parts of a
URL, names of options, switches, numbers, paths, and the values of options that are known settings.
A command may also have ordinary words, unless an option or a variable that is no known setting
has them as its value.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.features.adopt.credentials import Resolved, selects
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Move
from strongroom.cluster.features.adopt.project import mapping, words_of
from strongroom.cluster.features.imports.patterns import looks_secret
from strongroom.cluster.protocol.errors import InvalidRequest

_VALUE: Final = "\1"
"""Stands for a secret in an outline, in which NUL separates the words of a command."""
_LEXEME: Final = re.compile(
    r"""(?P<address>(?:(?<![\w+.-])[a-z][\w+.-]*+://(?:[\w.%@+-]*:\x01@)?|(?<![\w.-])[\w.-]++:\x01@)
                    (?P<host>\w+\([\w.:/-]*\)|(?:(?:\[[\w:]+\]|[\w.-]+)(?::[0-9]+)?,?)*+)
                    (?![:@\w]))
        (?P<path>/[^\s\0\x01?;&"'`<>()|,=]*)?
      | \x01 | [^\s\0\x01=:;,&?"'`<>(){}\[\]|]+""",
    re.VERBOSE,
)
_SECRET_NAME: Final = re.compile(
    r"(?i)(?:pass(?:wd|word|phrase)?|pwd?|secret(?:.?id)?|token|key|auth|authorization|bearer|salt"
    r"|pepper|psk|seed|licen[cs]e|credential|login|signature|cookie"
    r"|(?<![a-z])(?:pin|sig|otp|code))s?[0-9]*$|^(?:-[ap]|basic)$"
)
_SETTING_NAME: Final = re.compile(
    r"(?i)(?:host|server|addr|address|port|domain|endpoint|ur[li]|name|user|id|db|database|schema"
    r"|catalog|source|driver|dialect|adapter|engine|provider|backend|plugin|class|type|mode|method"
    r"|mechanism|protocol|scheme|charset|encoding|collation|locale|lang|language|zone|tz|region"
    r"|bucket|queue|prefix|level|format|policy|version|env|environment|file|path|dir|directory"
    r"|timeout|interval|size|memory|replica.?set|email|from|sync|isolation|encryption|ssl|tls)s?$"
    r"|^(?:-[dhu]|-XX|w)$"
)
_PASSPHRASE: Final = re.compile(r"[A-Z][a-z]+-\w+-|[!#^]")
_SWITCH: Final = re.compile(
    r"(?i)true|false|yes|no|on|off|none|null|(?:en|dis)abled?|[01]|\W{1,3}|bearer|basic"
)
_NUMBER: Final = re.compile(r"(?i)-?[0-9]{1,5}(?:\.[0-9]{1,3}){0,3}[a-z%]{0,3}")
_PART: Final = re.compile(
    r"\w{0,5}|[A-Z]{1,16}|[A-Z]{0,4}(?:[a-z]{1,20}[A-Z]{0,4}){1,6}+"
    r"|(?:python|sqlite|sha|base|apache|postgres|psycopg|tools|utf8mb|X?m[sx])[0-9]+[kmgMG]?"
)
"""A word of a name or a path."""
_WORD: Final = re.compile(
    r"[%$\\]*(?:.{1,4}|[A-Z_]+|[A-Z]?[a-z]+|wait-for-\w+|[a-z_]+(?:[A-Z][a-z]+)*"
    r"|[a-z]+-[a-z]+|[\w.-]*[/.][a-z][\w./*-]*|(?:python|sqlite|php|apache|base|utf8mb)[0-9.]+)\\?"
)
"""An ordinary word of a command. Three words with hyphens may be a passphrase."""
_ASSIGNS: Final = re.compile(r"[=>]|:.|.:")
"""Between an option and its value. A colon alone may join a user and a password."""
_SHORT: Final = 3


def accept_copies(
    resolved: Resolved, before: Move | None, after: Move, harmless: Sequence[str]
) -> Move:
    """Return `after`, with a record of the texts that `harmless` selects.

    Raises InvalidRequest if it copies other text in doubt that `before` did not.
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
    """Yield a note for each text in doubt that an earlier run has copied."""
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
    """Return the parts of a copy that are not known to be harmless, with their line or word."""
    words, is_command = move.copies().get(key, ()), key in WORD_FIELDS
    service = mapping(resolved.configuration, "services", move.service)
    if is_command and words_of(service, key) is None and key not in move.texts_by_key():
        return {}  # the image's
    inserted = [
        resolved.inputs.get(name, "")
        for name in resolved.inserted_names(move.service, key)
        if not _SETTING_NAME.search(name)
    ]
    outline = "\0".join(
        "".join(part if isinstance(part, str) else _VALUE for part in word) for word in words
    )
    judge = _Judge(
        outline, {*resolved.names.splitlines()}, "\n".join(inserted), is_command=is_command
    )
    separator = "\0" if is_command else "\n"
    return {found[0]: outline.count(separator, 0, found.start()) + 1 for found in judge.run()}


class _Judge:
    """Judges one outline. `names`: those of the project. `inserted`: text from `.env`."""

    def __init__(self, outline: str, names: set[str], inserted: str, *, is_command: bool) -> None:
        self._outline, self._names, self._is_command = outline, names, is_command
        self._inserted = {found[0] for found in _LEXEME.finditer(inserted)}

    def run(self) -> Iterator[re.Match[str]]:
        """Yield the lexemes in doubt."""
        option, earlier, end = "", "", 0
        for found in _LEXEME.finditer(self._outline):
            gap, lexeme = self._outline[end : found.start()], found[0]
            if "\n" in gap and self._is_option(found):
                option = ""
            elif self._is_command and option[:1] == "$" and "=" not in gap:
                option = ""  # a shell's variable has no value after it
            elif gap == ":" and earlier in {"-u", "--user"}:
                option = "password"
            elif not self._is_command and option[:1] != "-" and not _ASSIGNS.search(gap):
                option = option if _SECRET_NAME.search(option) else ""
            if lexeme != _VALUE and not self._is_harmless(found, option, gap):
                yield found
            earlier, option, end = option, "" if found["address"] else lexeme, found.end()

    def _is_harmless(self, found: re.Match[str], option: str, gap: str) -> bool:
        lexeme = found[0]
        if found["address"]:
            return _is_harmless_address(lexeme, found["host"], found["path"] or "")
        if _SWITCH.fullmatch(lexeme) or lexeme in {"CMD", "CMD-SHELL"}:
            return True
        if lexeme.startswith(("/", "./")) and _is_path(lexeme):
            return lexeme.islower() or not _SECRET_NAME.search(option)
        if lexeme.startswith("-") and _is_name(lexeme) and not re.match(r"-p(?!ass)\w{5}", lexeme):
            return True
        if self._is_command and re.fullmatch(
            r"\$(?:[A-Z_][A-Z0-9_]*|[a-z_]+)(?:/[\w./-]*)?", lexeme
        ):
            return True
        if _SECRET_NAME.search(option):
            return option == "-p" and bool(_NUMBER.fullmatch(lexeme))
        return self._is_harmless_value(found, option, gap)

    def _is_harmless_value(self, found: re.Match[str], option: str, gap: str) -> bool:
        lexeme = found[0].rstrip("/")
        if len(lexeme) <= _SHORT or _NUMBER.fullmatch(lexeme) or lexeme in self._names:
            return True
        if _SETTING_NAME.search(option):
            is_login = "/" in lexeme and "user" in option.lower()
            return not (is_login or looks_secret("", lexeme) or _PASSPHRASE.search(lexeme))
        if self._is_option(found):
            return _is_name(lexeme)
        is_assigned = gap.strip("\"'") == "=" or (option[:2] == "--" and not gap.strip("\0 \"'"))
        if is_assigned and option != "--" and re.fullmatch(r"[A-Za-z-]{6,}", lexeme):
            return lexeme == "localhost"  # any other word may be a password
        is_ordinary = self._is_command and found[0] not in self._inserted
        return is_ordinary and _is_name(lexeme) and bool(_WORD.fullmatch(lexeme))

    def _is_option(self, found: re.Match[str]) -> bool:
        """Return whether a lexeme names an option, a section, a tag or the user of a password."""
        before = self._outline[max(0, found.start() - 2) : found.start()]
        after = self._outline[found.end() : found.end() + 40]
        if before.strip("\n") == "[":
            return after.startswith("]\n")
        return before.endswith("<") or bool(
            re.match(r"""["']?[ \t]*:|[ \t]+=|=[^=\s]""", after)
            or (before[-1:] in {"", ";"} and re.match(r"(?: [A-Z]\w+){1,2}=", after))
            or (found[0].endswith("/") and after.startswith(_VALUE))
        )


def _is_harmless_address(url: str, host: str, path: str) -> bool:
    """Notification URLs have a token in the host's place, and webhooks have one in the path."""
    if "." not in host and looks_secret("", host):
        return False
    is_database = not url.startswith(("http", "ws")) and path.count("/") == 1
    return not looks_secret("", path) if is_database else _is_path(path)


def _is_name(lexeme: str) -> bool:
    parts = re.split(r"[\W_]+", lexeme)
    is_pronounceable = not re.search(r"[b-df-hj-np-tv-xz]{7}", lexeme)
    return all(map(_PART.fullmatch, parts)) and is_pronounceable and not looks_secret("", lexeme)


def _is_path(path: str) -> bool:
    return (
        _is_name(path) and not _PASSPHRASE.search(path) and not re.search(r"@|(?:-[a-z]+){3}", path)
    )
