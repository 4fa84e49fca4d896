"""Writes an adoption as a compose file, and reads it back from that file's last line. Pure."""

import json
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from strongroom.cluster.cli.adopt.moves import Adoption, Move, Text, Variable, inserts_of
from strongroom.cluster.protocol.errors import InvalidRequest

HEADER: Final = "# Written by `strongroom compose adopt`."
_RECORD: Final = "# strongroom: "
_SHELL: Final = ("/bin/sh", "-c")


def render_override(adoption: Adoption) -> str:
    """Return the override file."""
    lines = [f"{HEADER} It has no values, and the services need it.", "services:"]
    for move in adoption.moves:
        lines.append(f"  {_yaml(move.service)}:")
        lines += (f"    {line}" for line in _service_lines(move))
    lines.append("volumes:")
    for move in adoption.moves:
        options = {"service": move.name, **move.volume_options}
        lines += [f"  {_yaml(move.volume)}:", "    driver: strongroom"]
        lines.append(f"    driver_opts: {_yaml(options)}")
    record = json.dumps(msgspec.to_builtins(adoption))
    lines += ["", "# The next line tells later runs what was moved.", f"{_RECORD}{record}"]
    return "\n".join(lines) + "\n"


def parse_override(text: str) -> Adoption:
    """Return the adoption that an override records. Raises InvalidRequest."""
    record = text.rpartition(f"\n{_RECORD}")[2].partition("\n")[0]
    try:
        return msgspec.json.decode(record, type=Adoption)
    except (msgspec.MsgspecError, UnicodeError, RecursionError):
        raise InvalidRequest(
            f"the line `{_RECORD}...` at the end of the override is missing or damaged; restore it "
            "from a copy of that file"
        ) from None


def overridden_environment(move: Move) -> dict[str, str | None]:
    """Return the variables that the override sets; None removes one.

    `!reset` has no effect on an `environment` that is a list.
    """
    found: dict[str, str | None] = {}
    for variable in move.variables:
        found[variable.name] = "" if variable.emptied else None
        if variable.setting:
            found[variable.setting] = f"{variable.prefix}{move.directory}/{variable.file}"
    return found


def overridden_words(move: Move) -> dict[str, list[str]]:
    """Return the entrypoint, command and healthcheck that the override sets."""
    found = {}
    if move.entrypoint is not None:
        exported = [variable for variable in move.variables if not variable.setting]
        words = [*move.entrypoint, *(move.command or ())]
        if any(any(inserts_of(word)) for word in words):
            found["entrypoint"] = [*_SHELL, f'{_script(move, exported, words)} "$@"', "sh"]
            command: list[str] = []
        else:
            script = f'{_script(move, exported, ())} "$@"'
            found["entrypoint"] = [*_SHELL, script, "sh", *map(_plain, move.entrypoint)]
            command = [*map(_plain, move.command or ())]
        if move.command is not None:
            found["command"] = command
    if move.healthcheck:
        kind, *words = move.healthcheck
        shell: list[Text] = [(word,) for word in _SHELL] if kind == ("CMD-SHELL",) else []
        found["healthcheck"] = ["CMD", *_SHELL, _script(move, move.variables, [*shell, *words])]
    return found


def _service_lines(move: Move) -> Iterator[str]:
    if environment := overridden_environment(move):
        yield "environment:"
        yield from (f"  {_yaml(name)}: {_yaml(value)}" for name, value in environment.items())
    for field, words in overridden_words(move).items():
        yield f"{field}: {_yaml({'test': words} if field == 'healthcheck' else words)}"
    if move.files:
        # A file that compose mounts would cover the volume's.
        tag = "!override" if move.other_secrets else "!reset"
        yield f"secrets: {tag} {_yaml(move.other_secrets)}"
    yield f"volumes: {_yaml([f'{move.volume}:{move.directory}'])}"


def _script(move: Move, variables: Sequence[Variable], words: Sequence[Text]) -> str:
    exports = [f"export {one.name}={move.shell_word(one.text)}" for one in variables]
    start = " ".join(["exec", *map(move.shell_word, words)])
    return "; ".join([move.shell_start(), *exports, start])


def _plain(text: Text) -> str:
    return "".join(map(str, text))


def _yaml(value: object) -> str:
    """Return JSON, which is YAML, with `$` protected from compose."""
    return json.dumps(value, ensure_ascii=False).replace("$", "$$")
