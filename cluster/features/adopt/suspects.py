"""Finds values that look secret but that `compose adopt` does not move, so it can report them."""

from collections.abc import Iterator

from strongroom.cluster.features.adopt.credentials import Resolved, selects
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Move
from strongroom.cluster.features.adopt.originals import find_originals
from strongroom.cluster.features.adopt.places import variable_files
from strongroom.cluster.features.adopt.planning import Left, Plan
from strongroom.cluster.features.adopt.project import (
    Project,
    Tree,
    environment_of,
    mapping,
    read_text,
    services_of,
    walk_texts,
    words_of,
)
from strongroom.cluster.features.imports.dotenv import read_assignments
from strongroom.cluster.features.imports.patterns import PLACEHOLDER, looks_secret


def find_suspects(project: Project, resolved: Resolved, plan: Plan) -> Iterator[Left]:
    """Yield the variables and fields that look secret, but that `plan` does not mention."""
    moves = {move.service: move for move in plan.adoption.moves}
    explained = {(left.service, name) for left in plan.left for name in left.names}
    values = {
        original.value for move in moves.values() for original in find_originals(resolved, move)
    }
    stand_ins = [
        value for value in values if resolved.narrow_needle(value) != resolved.needle(value)
    ]
    used = set(resolved.inputs)
    for name, service in services_of(resolved.configuration).items():
        used.update(environment := environment_of(service))
        for key, text in _remaining_texts(service, moves.get(name)).items():
            # A placeholder that a credential has too may be that credential.
            is_equal = any(value in text for value in stand_ins)
            if (name, key) in explained or not (is_equal or looks_secret(key, text)):
                continue
            if selects(plan.adoption.corrections.exclude, name, key):
                yield Left(name, (key,), "you excluded it")
            elif text == environment.get(key):
                yield Left(name, (key,), f"it looks secret; if it is, add --include {name}.{key}")
            else:
                yield Left(name, (key,), "a part of it looks secret; if it is, move it by hand")
    for name, config in mapping(resolved.configuration, "configs").items():
        if looks_secret("", str(mapping(config).get("content", ""))):
            yield Left("configs", (name,), "a part of it looks secret; if it is, move it by hand")
    yield from _find_unused(project, resolved, used)


def _find_unused(project: Project, resolved: Resolved, used: set[str]) -> Iterator[Left]:
    for path in variable_files(project, resolved):
        for line in read_assignments(read_text(path)):
            # A line of a key that lacks its quotes is read as a name, and must not be printed.
            is_unused = line.name not in used and line.name.isupper() and line.value.strip("=")
            if is_unused and looks_secret(line.name, line.value):
                reason = "it looks secret, but compose gives it to no service"
                yield Left(project.display_path(path), (line.name,), reason)


def _remaining_texts(service: Tree, move: Move | None) -> dict[str, str]:
    """Return the text of each variable and field of a service, with adopted secrets masked."""
    texts = {name: value or "" for name, value in environment_of(service).items()}
    texts |= {key: " ".join(words_of(service, key) or ()) for key in WORD_FIELDS}
    for key in ("labels", "build", "logging"):
        entries = walk_texts(service.get(key), (key,))
        texts[key] = " ".join(f"{at[-1]}={text}" for at, text in entries if at[-1] != "context")
    for key, words in move.texts_by_key().items() if move else ():
        texts[key] = " ".join(
            "".join(part if isinstance(part, str) else PLACEHOLDER for part in word)
            for word in words
        )
    return texts
