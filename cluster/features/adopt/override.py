"""Writes and reads the compose override file that `compose adopt` generates. Pure.

The file's last line is a comment with the `Adoption` as JSON, which later runs read back.
"""

import json
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
import yaml

from strongroom.cluster.features.adopt import moves, yaml_text
from strongroom.cluster.features.adopt.scripts import SHELL, started_words
from strongroom.cluster.protocol.errors import InvalidRequest

HEADER: Final = "# Written by `strongroom compose adopt`."
_RECORD: Final = "# strongroom: "


def render_override(adoption: moves.Adoption) -> str:
    """Return the text of the compose override file for an adopted project."""
    lines = [f"{HEADER} It has no values, and the services need it.", "services:"]
    for move in adoption.moves:
        lines.append(f"  {_yaml(move.service)}:")
        lines += (f"    {line}" for line in _service_lines(move))
        if networks := adoption.networks.get(move.service):
            lines.append(f"    networks: {_yaml(networks)}")
    if adoption.networks:
        lines += ["networks:", f"  {moves.HOOK_NETWORK}: {{external: true}}"]
    lines.append("volumes:")
    for move in adoption.moves:
        options = {"service": move.name, **move.volume_options}
        if move.restarts:
            options[moves.RESTART_OPTION] = "true"
        lines += [f"  {_yaml(move.volume)}:", "    driver: strongroom"]
        lines.append(f"    driver_opts: {_yaml(options)}")
    lines += ["", "# The next line tells later runs what was moved.", _record_line(adoption)]
    return "\n".join(lines) + "\n"


def patch_override(text: str, before: moves.Adoption, after: moves.Adoption) -> str:
    """Return the override file `text` with `*_FILE` variables replaced by wrapper scripts.

    `before` is the old plan, and `after` is the new plan. The user's edits are preserved. Raises
    InvalidRequest if the user has rewritten a part that must change.
    """
    if text == render_override(before):
        return render_override(after)
    with yaml_text.refusing_bad_yaml():
        for old, new in zip(before.moves, after.moves, strict=True):
            if old != new:
                text = _patch_words(_patch_environment(text, old, new), old, new)
    return set_record(text, after)


def set_record(text: str, adoption: moves.Adoption) -> str:
    """Return the override file `text` with `adoption` stored in its `# strongroom:` comment."""
    start, _, rest = text.rpartition(f"\n{_RECORD}")
    return "\n".join([start, _record_line(adoption), rest.partition("\n")[2]])


def _patch_environment(text: str, old: moves.Move, new: moves.Move) -> str:
    wanted = overridden_environment(new)
    for name, value in overridden_environment(old).items():
        if wanted.get(name) != value:
            node = yaml_text.entries_of(_find_service(text, old)).get("environment")
            if not isinstance(node, yaml.MappingNode):
                raise InvalidRequest("write its `environment` in the override as a mapping again")
            text = yaml_text.set_entry(text, node, name, _yaml(wanted.get(name)))
    return text


def _patch_words(text: str, old: moves.Move, new: moves.Move) -> str:
    for field, words in overridden_words(new).items():
        if getattr(old, field) is None:
            text = set_words(text, old, field, words)
        elif field == "entrypoint":
            text = _patch_exports(
                text, yaml_text.entries_of(_find_service(text, old)).get(field), old, new
            )
    return text


def set_words(text: str, move: moves.Move, field: str, words: Sequence[str]) -> str:
    """Return the override file `text` with a service's `field` set to `words`.

    `field` is `entrypoint`, `command` or `healthcheck`.
    """
    with yaml_text.refusing_bad_yaml():
        service = _find_service(text, move)
    node = yaml_text.entries_of(service).get(field)
    if field != "healthcheck":
        return yaml_text.set_entry(text, service, field, _yaml(words))
    if isinstance(node, yaml.MappingNode):
        # Compose refuses an empty test.
        return yaml_text.set_entry(text, node, "test", _yaml(words) if words else "!reset null")
    return yaml_text.set_entry(text, service, field, _yaml({"test": words}))


def _patch_exports(
    text: str, entrypoint: yaml.Node | None, old: moves.Move, new: moves.Move
) -> str:
    before, after = (_exports(move, _exported(move)).replace("$", "$$") for move in (old, new))
    for word in yaml_text.items_of(entrypoint):
        if isinstance(word, yaml.ScalarNode) and before in word.value:
            script = word.value.replace(before, after, 1)
            return yaml_text.replace_scalar(text, word, json.dumps(script, ensure_ascii=False))
    raise InvalidRequest(f"begin the script of its `entrypoint` in the override with `{before}`")


def _find_service(text: str, move: moves.Move) -> yaml.MappingNode:
    service = yaml_text.parse_services(text).get(move.service)
    if service is None:
        raise InvalidRequest("the override lacks it; restore it from a copy of that file")
    return service


def _record_line(adoption: moves.Adoption) -> str:
    return f"{_RECORD}{json.dumps(msgspec.to_builtins(adoption))}"


def parse_override(text: str) -> moves.Adoption:
    """Return the `Adoption` stored in an override file's last line. Raises InvalidRequest."""
    record = text.rpartition(f"\n{_RECORD}")[2].partition("\n")[0]
    try:
        return msgspec.json.decode(record, type=moves.Adoption)
    except msgspec.MsgspecError, UnicodeError, RecursionError:
        raise InvalidRequest(
            f"the line `{_RECORD}...` at the end of the override is missing or damaged; restore it "
            "from a copy of that file"
        ) from None


def overridden_environment(move: moves.Move) -> dict[str, str | None]:
    """Return the environment variables that the override file sets for a service.

    A value of None unsets the variable. Compose's `!reset` tag is not used for this, because the
    tag has no effect if `environment` is written as a list.
    """
    found: dict[str, str | None] = {}
    for variable in move.variables:
        found[variable.name] = "" if variable.emptied else None
        if variable.setting:
            found[variable.setting] = f"{variable.prefix}{move.directory}/{variable.file}"
    return found


def overridden_words(move: moves.Move) -> dict[str, list[str]]:
    """Return the entrypoint, command and healthcheck that the override file sets."""
    found, started = {}, started_words(move)
    if move.entrypoint is not None:
        exported = _exported(move)
        words = [*move.entrypoint, *(move.command or ())]
        if any(any(moves.inserts_of(word)) for word in words):
            script = _script(move, exported, started["entrypoint"])
            found["entrypoint"] = [*SHELL, f'{script} "$@"', "sh"]
            command: list[str] = []
        else:
            script = f'{_script(move, exported, ())} "$@"'
            found["entrypoint"] = [*SHELL, script, "sh", *map(_plain, move.entrypoint)]
            command = [*map(_plain, move.command or ())]
        if move.command is not None:
            found["command"] = command
    if move.healthcheck:
        found["healthcheck"] = [
            "CMD",
            *SHELL,
            _script(move, move.variables, started["healthcheck"]),
        ]
    return found


def _service_lines(move: moves.Move) -> Iterator[str]:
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


def _exported(move: moves.Move) -> list[moves.Variable]:
    return [variable for variable in move.variables if not variable.setting]


def _exports(move: moves.Move, variables: Sequence[moves.Variable]) -> str:
    return "; ".join([move.shell_start(), *map(move.export, variables)])


def _script(
    move: moves.Move, variables: Sequence[moves.Variable], words: Sequence[moves.Text]
) -> str:
    start = " ".join(["exec", *map(move.shell_word, words)])
    return f"{_exports(move, variables)}; {start}"


def _plain(text: moves.Text) -> str:
    return "".join(map(str, text))


def _yaml(value: object) -> str:
    """Encode a value as JSON, which is valid YAML, and escape `$` for compose."""
    return json.dumps(value, ensure_ascii=False).replace("$", "$$")
