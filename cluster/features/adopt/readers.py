"""Finds the user's scripts that may break when `compose adopt` moves a password.

A script on the host breaks if it reads the password from `.env`, because the value is removed
there. A script in a container breaks if it is started separately, as by `docker compose exec`. It
then bypasses the wrapper that exports the secret variables. Any text file may be such a script.
"""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from strongroom.cluster.features.adopt import places
from strongroom.cluster.features.adopt.credentials import Resolved
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Move
from strongroom.cluster.features.adopt.project import (
    Project,
    mapping,
    sequence,
    services_of,
    walk_texts,
)
from strongroom.cluster.features.adopt.removal import plan_removal
from strongroom.cluster.features.imports.dotenv import read_assignments
from strongroom.cluster.features.imports.patterns import PLACEHOLDER, is_credential_name
from strongroom.cluster.protocol.text import decode_text
from strongroom.cluster.protocol.wrapper_files import EXEC_FILE

_NO_SCRIPT: Final = re.compile(
    r"(?i)\.(?:md|rst|adoc|log|example|sample|dist)$|(?:^|/)(?:node_modules|site-packages)/"
)
_HOOKS: Final = ("pre_start", "post_start", "pre_stop")
_LINES_SHOWN: Final = 10
_READERS_SHOWN: Final = 40


class Reader(NamedTuple):
    """A script that may still read a password from its old location.

    An example is a backup script that uses `$DB_PASSWORD`. `where` says where the script is, which
    may be inside the compose file. `names` lists the moved variables and files that it may use.
    """

    where: str
    names: tuple[str, ...]
    lines: tuple[int, ...] = ()
    prefix: str = ""
    """The text that the user must put before the command, so that the command gets the secrets.

    It is set only for compose lifecycle hooks, such as `post_start`.
    """


def find_readers(project: Project, resolved: Resolved, moves: Sequence[Move]) -> list[Reader]:
    """Return the scripts that may still read a moved password from its old location.

    The search is by name, so it also works after the passwords have been removed from the project's
    files.
    """
    names = sorted(_find_names(project, resolved, moves), key=len, reverse=True)
    if not names:
        return []
    # `-p$NAME` and `${NAME}` count, `OTHER_NAME` does not.
    pattern = re.compile(rf"(?<!\w)(?:{'|'.join(map(re.escape, names))})(?!\w)")
    own = (*project.files, project.override, *places.variable_files(project, resolved))
    skipped = {path.resolve() for path in own}
    fields = (*_search_fields(resolved, pattern), *_find_hooks(resolved, moves))
    readers = list({reader.where: reader for reader in fields}.values())
    for found in places.read_files(project, ()):
        if isinstance(found, places.Place):
            continue  # `find_places` reports what was not searched
        path, text = found
        where = project.display_path(path)
        if "\0" in text or _NO_SCRIPT.search(where) or not any(name in text for name in names):
            continue
        if path.resolve() not in skipped and (uses := list(pattern.finditer(text))):
            lines = {text.count("\n", 0, use.start()) + 1 for use in uses[:_LINES_SHOWN]}
            used = sorted({use[0] for use in uses})
            readers.append(Reader(where, tuple(used), tuple(sorted(lines))))
    return readers


def list_reader_lines(readers: Sequence[Reader]) -> list[str]:
    """Return a report line for each script or field in `readers`, followed by advice."""
    lines = []
    for where, names, numbers, prefix in readers[:_READERS_SHOWN]:
        place = f"{where}, line {', '.join(map(str, numbers))}" if numbers else where
        use = f"may use {', '.join(names)}; its command must begin with `{prefix}`"
        lines.append(f"{place}: {use}" if prefix else f"{place}: uses {', '.join(names)}")
    if more := readers[_READERS_SHOWN:]:
        lines.append(f"{len(more)} more files; --format json lists them")
    advice = (
        "check each: a script gets no value by `exec` after the move, or from your files after "
        "--remove-originals; one that a container's own command starts, or that uses with-secrets, "
        "needs no change; see docs/how-to/adopt.md#run-a-command-with-the-variables"
    )
    return [*lines, advice] if readers else []


def _find_names(project: Project, resolved: Resolved, moves: Sequence[Move]) -> set[str]:
    names: set[str] = set()
    inserted: set[str] = set()
    for move in moves:
        names.update(variable.name for variable in move.variables)
        for key in move.texts_by_key():
            inserted.update(resolved.inserted_names(move.service, key))
        for file in move.files:
            entry = mapping(resolved.configuration, "secrets", file.key)
            inserted.add(str(entry.get("environment")))
            if path := places.secret_file_of(resolved.configuration, file.key):
                names.add(_name_in_scripts(project, path))
    edited = plan_removal(project, resolved, moves).edited if moves else {}
    for path in places.variable_files(project, resolved):
        before, after = (
            {
                assignment.name: assignment.value
                for assignment in read_assignments(decode_text(content, path))
            }
            for content in (path.read_bytes(), edited.get(path) or path.read_bytes())
        )
        for name, value in after.items():
            was_emptied = not value and (name in inserted or is_credential_name(name))
            if value != before.get(name) or PLACEHOLDER in value or was_emptied:
                names.add(name)
    return names


def _name_in_scripts(project: Project, path: Path) -> str:
    """Return the name by which to recognise the file `path` in a script.

    This is usually the file name. A name such as `db` would match unrelated words, so its directory
    is included.
    """
    return path.name if re.search(r"[._-]", path.name) else project.display_path(path)


def _find_hooks(resolved: Resolved, moves: Sequence[Move]) -> Iterator[Reader]:
    """Yield the compose lifecycle hooks, such as `post_start`, of the adopted services.

    Their commands bypass the wrapper script, and so do not get the secret variables.
    """
    for move in moves:
        service = mapping(resolved.configuration, "services", move.service)
        hooks = [field for field in _HOOKS if service.get(field)]
        watches = sequence(mapping(service, "develop").get("watch"))
        if any(mapping(watch, "exec").get("command") for watch in watches):
            hooks.append("develop")
        if names := tuple(sorted(variable.name for variable in move.variables)):
            prefix = f"sh {move.directory}/{EXEC_FILE}"
            for field in hooks:
                yield Reader(f"`{field}` of service {move.service}", names, prefix=prefix)


def _search_fields(resolved: Resolved, pattern: re.Pattern[str]) -> Iterator[Reader]:
    """Yield the service fields and configs that contain `$NAME`, where NAME matches `pattern`.

    Examples are lifecycle hooks, and labels that define the jobs of a scheduler.
    """
    fields = {
        f"`{field}` of service {name}": value
        for name, service in services_of(resolved.configuration).items()
        for field, value in service.items()
        if field not in {"environment", *WORD_FIELDS}
    }
    configs = mapping(resolved.configuration, "configs")
    fields |= {f"config {name}": config for name, config in configs.items()}
    for where, value in fields.items():
        names = {name for _, text in walk_texts(value) for name in re.findall(r"\$\{?(\w+)", text)}
        if used := sorted(filter(pattern.fullmatch, names)):
            yield Reader(where, tuple(used))
