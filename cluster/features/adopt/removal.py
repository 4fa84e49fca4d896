"""Removes passwords from a compose project's files once they are stored in Strongroom.

A password stays if a service that was not adopted still uses it.
"""

import codecs
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO, NamedTuple

from strongroom.cluster.features.adopt import editing
from strongroom.cluster.features.adopt.credentials import Resolved
from strongroom.cluster.features.adopt.guard import add_guards, guard_of
from strongroom.cluster.features.adopt.moves import Move
from strongroom.cluster.features.adopt.originals import find_originals
from strongroom.cluster.features.adopt.override import parse_override
from strongroom.cluster.features.adopt.places import secret_file_of, variable_files
from strongroom.cluster.features.adopt.project import (
    Project,
    Tree,
    env_files_of,
    environment_of,
    find_guarded,
    mapping,
    read_text,
    referenced_names,
    sequence,
    services_of,
    walk_texts,
    without_guards,
)
from strongroom.cluster.features.imports.dotenv import read_assignments
from strongroom.cluster.features.imports.patterns import Needles
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.text import decode_text


class Removal(NamedTuple):
    """The planned file changes that remove the passwords from a compose project.

    `edited` maps each file to its new content, and `deleted` lists the files to delete.
    """

    edited: Mapping[Path, bytes]
    deleted: Sequence[Path]

    def __repr__(self) -> str:
        return "Removal(<redacted>)"


def plan_removal(project: Project, resolved: Resolved, moved: Sequence[Move]) -> Removal:
    """Return the file changes that remove the plaintext passwords of the services in `moved`.

    Files outside the project's directory are not changed, because other projects may use them.
    """
    moves = {move.service: move for move in moved}
    values = {original.value for move in moved for original in find_originals(resolved, move)}
    needles = Needles(map(resolved.needle, sorted(values)))
    variables = {path: read_text(path) for path in variable_files(project, resolved)}
    users = _Users(project, resolved, moves, variables)
    sources = {
        name for move in moved for variable in move.variables for name in (variable.source,) if name
    }
    sources |= users.moved_secret_variables
    written = [text for _, text in walk_texts(resolved.written)] + [*variables.values()]
    required = set(re.findall(r"\$\{(\w+):[-?+]", "\n".join(written)))
    texts = {
        path: editing.edit_compose_file(read_text(path), moves, needles) for path in project.files
    }
    for path, text in variables.items():
        texts[path] = editing.edit_variables_file(
            text, needles, users.editable_in(path), sources, required
        )
    edited = {
        path: _encode_like(path, text)
        for path, text in texts.items()
        if text != read_text(path) and _is_inside(path, project)
    }
    deleted = [path for path in users.unused_secret_files() if _is_inside(path, project)]
    return Removal(edited, deleted)


def find_mounted_files(project: Project, resolved: Resolved, moved: Sequence[Move]) -> list[Path]:
    """Return the files that must not be changed, because a container mounts them."""
    users = _Users(project, resolved, {move.service: move for move in moved}, {})
    files = {*variable_files(project, resolved), *users.moved_secret_files()}
    return sorted(filter(users.is_mounted, files))


def carry_out(
    project: Project, removal: Removal, overrides: Sequence[str], moved: Sequence[Move]
) -> list[Path]:
    """Edit and delete the project's files as planned in `removal`; return the edited paths.

    This also adds the guard mounts, which stop services from starting without the override file.

    The edits are then tested, and undone if a test fails. That raises InvalidRequest.

    - The output of `compose config` must be the same as before. This is tested with each override
      file text in `overrides`. The first text must be the project's real override file.
    - No service in `moved` can start without an override file.

    Files are written in place. That preserves their owner, mode and links, and avoids copying the
    remaining passwords to a temporary file.
    """
    expected = _resolve_each(project, overrides)
    edited = _with_guards(project, removal, parse_override(overrides[0]).moves)
    if stuck := [path for path in removal.deleted if not os.access(path.parent, os.W_OK)]:
        raise InvalidRequest(f"you may not delete {stuck[0]}; nothing was changed")
    with ExitStack() as stack:
        files = {path: stack.enter_context(path.open("r+b")) for path in edited}
        with ExitStack() as undo:
            for path, file in files.items():
                undo.callback(_overwrite, file, file.read())
                _overwrite(file, edited[path])
            if not _resolves_to(project, overrides, expected):
                raise InvalidRequest(
                    "without the values, the project would resolve to another configuration, so "
                    "nothing was changed; remove them by hand, and compare `docker compose config`"
                )
            _require_guards(project, overrides[0], moved)
            undo.pop_all()
    for path in removal.deleted:
        path.resolve().unlink()
        path.unlink(missing_ok=True)  # it was a link
    return list(edited)


def _with_guards(project: Project, removal: Removal, moves: Sequence[Move]) -> dict[Path, bytes]:
    """Return the new content of each file to edit, with guards added to the compose files.

    A guard is a mount that stops a service from starting without its passwords. The compose files
    come first in the result, so they are written first. Even if the process is killed, the guards
    then exist before `.env` loses its passwords.
    """
    edited = {}
    for path in project.files:
        before = path.read_bytes()
        text = decode_text(removal.edited.get(path, before), path)
        content = _encode_like(path, add_guards(text, moves))
        if content != before and _is_inside(path, project):
            edited[path] = content
    return edited | {path: new for path, new in removal.edited.items() if path not in edited}


def _require_guards(project: Project, override: str, moved: Sequence[Move]) -> None:
    if stopped := sorted(find_guarded(project.resolve(override, ignore_guards=True))):
        raise InvalidRequest(
            f"the guard against a start without the override would always stop {stopped[0]}, so "
            "nothing was changed; it must not extend a moved service, or lose its volume in the "
            "override"
        )
    guarded = find_guarded(project.resolve(ignore_guards=True))
    if lacking := [move for move in moved if move.service not in guarded]:
        items = ", ".join(f"`{guard_of(move)}` for {move.service}" for move in lacking)
        raise InvalidRequest(
            "the guard against a start without the override cannot be written, so nothing was "
            f"changed; add by hand, to `volumes:` that no other service shares: {items}"
        )


def _resolve_each(project: Project, overrides: Sequence[str]) -> list[Tree]:
    """Run `compose config` with each override text in `overrides`, and return the results.

    The results are compared before and after the passwords are removed. To hide irrelevant
    differences, guard mounts and `x-` sections are dropped, and the other mounts are sorted.
    """
    results: list[Tree] = []
    for override in overrides:
        configuration = without_guards(project.resolve(override, ignore_guards=True))
        services = {
            name: {**service, "volumes": sorted(sequence(service.get("volumes")), key=str)}
            for name, service in services_of(configuration).items()
        }
        results.append({**_without_extensions(configuration), "services": services})
    return results


def _resolves_to(project: Project, overrides: Sequence[str], expected: Sequence[Tree]) -> bool:
    try:
        return _resolve_each(project, overrides) == expected
    except InvalidRequest:
        return False


def _without_extensions(configuration: Tree) -> Tree:
    """Return the configuration without its `x-` sections, which only hold YAML anchors."""
    return {key: value for key, value in configuration.items() if not key.startswith("x-")}


def _overwrite(file: BinaryIO, content: bytes) -> None:
    file.seek(0)
    file.write(content)
    file.truncate()
    file.flush()
    os.fsync(file.fileno())


def _encode_like(path: Path, text: str) -> bytes:
    """Return `text` as the new content of `path`, which keeps its byte-order mark if it has one."""
    has_mark = path.read_bytes().startswith(codecs.BOM_UTF8)
    return (codecs.BOM_UTF8 if has_mark else b"") + text.encode()


def _is_inside(path: Path, project: Project) -> bool:
    return path.resolve().is_relative_to(project.directory.resolve())


class _Users:
    """Finds out whether anything in a compose project still uses a password's original.

    A password must stay if, for example, a service that was not adopted reads it. `variables` has
    the text of `.env` and of each `env_file`, by path.
    """

    def __init__(
        self,
        project: Project,
        resolved: Resolved,
        moves: Mapping[str, Move],
        variables: Mapping[Path, str],
    ) -> None:
        self._project, self._resolved, self._moves = project, resolved, moves
        self._moved_keys = {file.key for move in moves.values() for file in move.files}
        self._moved_keys -= set(self._find_used_secrets())
        self._mounts = self._find_mounts()
        self.moved_secret_variables: set[str] = set()
        self._inserted: set[str] = set()
        """The variables that are still used by a part of the project that is not adopted."""
        for key, entry in mapping(resolved.written, "secrets").items():
            users = self.moved_secret_variables if key in self._moved_keys else self._inserted
            users.add(str(mapping(entry).get("environment")))
        self._inserted.update(self._find_inserted())
        assignments = [
            (path, assignment)
            for path in variables
            for assignment in read_assignments(variables[path])
        ]
        size = -1
        while size != (size := len(self._inserted)):
            for path, assignment in assignments:
                if not assignment.is_literal and not self.editable_in(path)(assignment.name):
                    self._inserted.update(referenced_names(assignment.value))

    def editable_in(self, path: Path) -> Callable[[str], bool]:
        """Return a function that tells whether a variable in the file `path` may be emptied.

        The function takes the variable's name. It returns True if every service that used the
        variable now gets it from Strongroom. It always returns False if a container mounts the
        file, because a program may read the value there.
        """
        if self.is_mounted(path):
            return lambda _: False
        services = services_of(self._resolved.written).items()
        readers = [
            (name, environment_of(service))
            for name, service in services
            if path in env_files_of(service, self._project.directory)
        ]
        return lambda variable: (
            variable not in self._inserted
            and all(
                variable in own
                or editing.is_moved(self._moves, ("services", name, "environment", variable))
                for name, own in readers
            )
        )

    def is_mounted(self, path: Path) -> bool:
        """Return whether a container still mounts `path` or a directory that contains it."""
        return any(map(path.resolve().is_relative_to, self._mounts))

    def moved_secret_files(self) -> list[Path]:
        """Return the files of the `secrets:` entries that Strongroom has completely replaced."""
        files = {secret_file_of(self._resolved.configuration, key) for key in self._moved_keys}
        return sorted(path for path in files if path and path.is_file())

    def unused_secret_files(self) -> list[Path]:
        """Return the files of adopted `secrets:` entries that nothing else mounts or reads."""
        read = (*self._project.files, *variable_files(self._project, self._resolved))
        return [
            path
            for path in self.moved_secret_files()
            if not self.is_mounted(path) and path.resolve() not in map(Path.resolve, read)
        ]

    def _find_mounts(self) -> list[Path]:
        configuration = self._resolved.configuration
        used = [
            secret_file_of(configuration, key)
            for key in mapping(configuration, "secrets")
            if key not in self._moved_keys
        ]
        used += [
            Path(text)
            for keys, text in walk_texts(configuration)
            if keys[2:] in {("volumes", "source"), ("driver_opts", "device")}
            or (keys[0], keys[-1]) == ("configs", "file")
        ]
        # A mount of the whole machine, as monitors have, is no use of a file of the project.
        return [
            path.resolve()
            for path in used
            if path and _is_inside(path, self._project) and path.is_absolute()
        ]

    def _find_used_secrets(self) -> Iterator[str]:
        for name, service in services_of(self._resolved.configuration).items():
            move = self._moves.get(name)
            entries = (
                move.other_secrets if move and move.files else sequence(service.get("secrets"))
            )
            for entry in (*entries, *sequence(mapping(service, "build").get("secrets"))):
                yield str(mapping(entry).get("source"))

    def _find_inserted(self) -> Iterator[str]:
        written = dict(_without_extensions(self._resolved.written))
        services = services_of(written)
        written["services"] = {
            name: {**service, "environment": environment_of(service)}
            for name, service in services.items()
        }
        for keys, text in walk_texts(written):
            if not editing.is_moved(self._moves, keys):
                yield from referenced_names(text)
        for name, service in services.items():
            # A name without a value is passed on from `.env`.
            for variable, value in environment_of(service).items():
                keys = ("services", name, "environment", variable)
                if value is None and not editing.is_moved(self._moves, keys):
                    yield variable
