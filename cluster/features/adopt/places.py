"""Finds the files and containers in which a compose project's passwords remain on disk."""

import os
import stat
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from strongroom.cluster.features.adopt.credentials import Resolved
from strongroom.cluster.features.adopt.engine import container_name, list_containers
from strongroom.cluster.features.adopt.images import find_copy
from strongroom.cluster.features.adopt.originals import Original
from strongroom.cluster.features.adopt.project import (
    Project,
    Tree,
    env_files_of,
    mapping,
    services_of,
    walk_texts,
)
from strongroom.cluster.features.imports.patterns import Needle, is_credential_name

_FILE_LIMIT: Final = 1024 * 1024
_FILES_LIMIT: Final = 20_000
"""The maximum number of files to search for passwords.

A project's directory often contains application data, such as a photo library.
"""
_LINES_SHOWN: Final = 10

Needles = Sequence[tuple[str, Needle]]
"""Pairs of a secret's name and the search pattern for its value."""


class Place(NamedTuple):
    """A location that may still contain secret values, such as a file or a container."""

    kind: str
    where: str
    secrets: tuple[str, ...] = ()
    lines: tuple[int, ...] = ()
    advice: str = ""


def find_places(
    project: Project, resolved: Resolved, values: Mapping[str, Sequence[Original]]
) -> list[Place]:
    """Return the files, containers and other places that still contain adopted passwords.

    `values` maps each service name to the passwords to search for.
    """
    originals = {original for found in values.values() for original in found}
    needles = [
        (original.secret, resolved.narrow_needle(original.value.strip())) for original in originals
    ]
    if not needles:
        return []
    places = [*_search_files(project, resolved, needles), *_search_engine(resolved, needles)]
    for name, value in resolved.inputs.items():
        if os.environ.get(name) == value and (found := _secrets_in(needles, value, name)):
            advice = "remove it from your shell's start files and history"
            places.append(Place("shell variable", name, found, advice=advice))
    for name, found_there in values.items():
        image = str(mapping(resolved.configuration, "services", name).get("image"))
        if found_there and (copy := find_copy(image)):
            secrets = tuple(sorted({original.secret for original in found_there}))
            places.append(Place("image's copy", name, secrets, advice=f"it writes them to {copy}"))
    if any(
        (folder / ".git").exists() for folder in (project.directory, *project.directory.parents)
    ):
        advice = (
            "if a value was ever committed, change it as in "
            "docs/how-to/adopt.md#change-a-credential"
        )
        places.append(Place("not searched", "git's history", advice=advice))
    return places


def secret_file_of(configuration: Tree, key: str) -> Path | None:
    """Return the `file:` path of the compose secret named `key`, or None if it has no file."""
    file = mapping(configuration, "secrets", key).get("file")
    return None if file is None else Path(str(file))


def variable_files(project: Project, resolved: Resolved) -> list[Path]:
    """Return `.env` and every `env_file`."""
    services = services_of(resolved.written).values()
    listed = [path for service in services for path in env_files_of(service, project.directory)]
    return list(dict.fromkeys([*project.env_files, *listed]))


def _search_files(project: Project, resolved: Resolved, needles: Needles) -> Iterator[Place]:
    kinds = dict.fromkeys(project.files, "compose file")
    kinds |= dict.fromkeys(variable_files(project, resolved), "env file")
    for key in mapping(resolved.configuration, "secrets"):
        if path := secret_file_of(resolved.configuration, key):
            kinds[path] = "secret file"
    # In the project's own files, a placeholder counts wherever removal would take it out.
    wide = [(secret, resolved.needle(needle.value)) for secret, needle in needles]
    for found in read_files(project, kinds):
        if isinstance(found, Place):
            yield found
            continue
        path, text = found
        secrets, lines = _search_text(text, wide if path in kinds else needles)
        if secrets:
            yield Place(kinds.get(path, "other file"), project.display_path(path), secrets, lines)


def read_files(project: Project, first: Collection[Path]) -> Iterator[tuple[Path, str] | Place]:
    """Yield (path, text) for each file of the project, starting with the files in `first`.

    The number and size of the files read are limited. If anything was skipped, `Place` items at the
    end say so.
    """
    skipped = 0
    for count, path in enumerate(_walk(first, project)):
        if count >= _FILES_LIMIT:
            yield Place("not searched", f"files after the first {_FILES_LIMIT:,}")
            break
        try:
            if not stat.S_ISREG(path.stat().st_mode):
                continue
            with path.open("rb") as file:
                content = file.read(_FILE_LIMIT + 1)
        except OSError as error:
            skipped += not isinstance(error, FileNotFoundError)
            continue
        skipped += len(content) > _FILE_LIMIT
        yield path, content.decode(errors="surrogateescape")
    if skipped:
        yield Place("not searched", f"{skipped} unreadable or large files, beyond their first MiB")


def _walk(first: Collection[Path], project: Project) -> Iterator[Path]:
    """Yield the paths in `first`, then the project's other files in breadth-first order."""
    yield from first
    directories = [project.directory]
    for directory in directories:
        try:
            entries = sorted(directory.iterdir())
        except OSError:
            yield directory / "*"  # counted as unreadable
            continue
        for path in entries:
            if not path.is_symlink() and path.is_dir():
                directories += [path] if path.name != ".git" else []
            elif path not in first:
                yield path


def _search_text(text: str, needles: Needles) -> tuple[tuple[str, ...], tuple[int, ...]]:
    """Return the secrets whose values are in `text`, and the numbers of their lines."""
    searches = [(secret, needle, text) for secret, needle in needles]
    if "\0" in text:
        # The file may be in UTF-16. Without its NUL bytes, ASCII reads the same as in UTF-8.
        narrow = text.replace("\0", "")
        searches += [
            (secret, form, narrow) for secret, needle in needles for form in _narrow_forms(needle)
        ]
    secrets: set[str] = set()
    lines: set[int] = set()
    for secret, needle, body in searches:
        found = [0] if body.strip() == needle.value else [start for start, _ in needle.find(body)]
        if found:
            secrets.add(secret)
            lines.update(body.count("\n", 0, start) + 1 for start in found[:_LINES_SHOWN])
    return tuple(sorted(secrets)), tuple(sorted(lines))


def _narrow_forms(needle: Needle) -> list[Needle]:
    """Return needles for a value in UTF-16 of either byte order, without the NUL bytes."""
    wide = (needle.value.encode(order, "surrogatepass") for order in ("utf-16-le", "utf-16-be"))
    values = {content.decode(errors="surrogateescape").replace("\0", "") for content in wide}
    return [Needle(value, needle.is_word) for value in values if value]


def _search_engine(resolved: Resolved, needles: Needles) -> Iterator[Place]:
    containers = list_containers(str(resolved.configuration.get("name")))
    if containers is None:
        yield Place("not searched", "the engine's containers", advice="`docker ps` fails")
    for container in containers or ():
        if secrets := secrets_in_container(container, needles):
            advice = "the engine's record has them until the container is recreated or removed"
            yield Place("container", container_name(container), secrets, advice=advice)


def secrets_in_container(container: Tree, needles: Needles) -> tuple[str, ...]:
    """Return the secrets whose values `docker inspect` shows."""
    found: set[str] = set()
    before = ""
    for _, text in walk_texts([container.get("Config"), mapping(container, "State", "Health")]):
        found.update(_secrets_in(needles, text, before))
        before = text if text.startswith("-") else ""
    return tuple(sorted(found))


def _secrets_in(needles: Needles, text: str, before: str) -> tuple[str, ...]:
    before = "password" if is_credential_name(before) else before
    return tuple(sorted({secret for secret, needle in needles if needle.is_in(text, before)}))
