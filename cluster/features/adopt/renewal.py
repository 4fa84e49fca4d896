"""Updates the override file of an adopted compose project after an image update.

A service's wrapper script contains copies of the image's entrypoint, command and healthcheck. A
newer image makes these copies stale, and the user may have edited them too. A three-way merge
combines both changes. In a conflict, the user's edit wins.

Three other kinds of change are merged in the same way:

- the user's edits of the compose file (module `following`);
- the user's edits of variables in the wrapper script (module `exports`);
- fixes for unsafe shell scripts (module `scripts`).
"""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from strongroom.cluster.features.adopt import credentials
from strongroom.cluster.features.adopt.engine import Image
from strongroom.cluster.features.adopt.exports import follow_edits, read_export
from strongroom.cluster.features.adopt.following import align_copies, list_added
from strongroom.cluster.features.adopt.harmless import accept_copies
from strongroom.cluster.features.adopt.moves import (
    WORD_FIELDS,
    Adoption,
    Move,
    as_texts,
    has_secret,
)
from strongroom.cluster.features.adopt.override import (
    overridden_words,
    render_override,
    set_record,
    set_words,
)
from strongroom.cluster.features.adopt.project import Project, Tree, mapping, services_of, words_of
from strongroom.cluster.features.adopt.scripts import protect_scripts
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.wrapper_files import EXEC_FILE


@dataclass(slots=True, repr=False)
class Renewal:
    """A project's `Adoption` and override file after an update, with notes for the user."""

    adoption: Adoption
    override: str
    notes: list[str] = field(default_factory=list)
    rewritten: list[str] = field(default_factory=list)
    """The services that need a restart, because the update changes a file that they read.

    This concerns files whose path is passed in a `*_FILE` variable.
    """


def plan_renewal(
    project: Project,
    resolved: credentials.Resolved,
    adoption: Adoption,
    override: str,
    inspect: Callable[[str], Image | None],
    harmless: Sequence[str] = (),
) -> Renewal:
    """Plan how to bring the override file up to date with newer images and the user's edits.

    No file is written.

    - `adoption` records what earlier runs have moved.
    - `override` is the current text of the override file.
    - `inspect` looks up an image by name.
    - `harmless` lists the settings that the user approved with `--harmless`.
    """
    renewal = Renewal(adoption, override)
    wrapped = [move for move in adoption.moves if overridden_words(move)]
    running = services_of(project.resolve(override, ignore_guards=True)) if wrapped else {}
    findings = (
        credentials.find_credentials(resolved, adoption.corrections) if adoption.moves else {}
    )
    for move in adoption.moves:
        service = running.get(move.service, {})
        plain = mapping(resolved.configuration, "services", move.service)
        current = followed = _apply_user_edits(
            renewal, resolved, move, findings[move.service], service, harmless
        )
        if move.entrypoint is not None:
            name = str(service.get("image") or f"{adoption.project}-{move.service}")
            if (image := inspect(name)) and image.has_shell:
                current = _copy_image(current, plain, image)
            else:
                renewal.notes.append(
                    f"{move.service}: its wrapper cannot be checked, since {name} is not on this "
                    "machine or has no /bin/sh; pull or build an image that has one"
                )
        current = protect_scripts(current)
        if current != move:
            stale = [key for key in WORD_FIELDS if getattr(followed, key) != getattr(current, key)]
            _renew(renewal, move, current, service, stale)
    after = running
    if renewal.adoption != adoption:
        renewed = {move.service for move in wrapped if move not in renewal.adoption.moves}
        after = services_of(project.resolve(renewal.override, ignore_guards=True))
        if any(after[name] != running[name] for name in running.keys() - renewed):
            raise InvalidRequest("a stale wrapper in the override has YAML anchors; write them out")
    for move in renewal.adoption.moves:
        if overridden_words(move):
            renewal.notes += _list_harmful_edits(move, after[move.service])
    return renewal


def _apply_user_edits(
    renewal: Renewal,
    resolved: credentials.Resolved,
    move: Move,
    found: credentials.Findings,
    running: Tree,
    harmless: Sequence[str],
) -> Move:
    """Return `move` updated with the user's edits of variables and commands since adoption.

    An edit of the compose file is skipped if the override file has a conflicting edit. An edit is
    also skipped if its text may contain a secret. Notes for the user are added to `renewal`.

    `found` has the service's current credentials. `running` is the service's definition with the
    override file applied.
    """
    plain = mapping(resolved.configuration, "services", move.service)
    agreed, current = follow_edits(move, plain, running).copies(), move
    aligned = align_copies(resolved, move, found)
    for key, copy in move.copies().items():
        if agreed[key] != copy:
            edited = current.with_copy(key, agreed[key])
        elif key in aligned and not list_added(aligned[key]):
            edited = current.with_copy(key, [*map(credentials.text_of, aligned[key])])
            if not _can_merge(move, edited, running):
                continue
        else:
            continue
        try:
            current = accept_copies(resolved, current, edited, harmless)
        except InvalidRequest as error:
            renewal.notes.append(f"{move.service}: your edit has no effect, since {error.message}")
            continue
        renewal.notes.append(f"{move.service} ({key}): changed since the move; --apply renews it")
        if any(variable.name == key and variable.setting for variable in move.variables):
            renewal.rewritten.append(move.service)
    return accept_copies(resolved, current, current, harmless)


def _can_merge(old: Move, new: Move, running: Tree) -> bool:
    before, after = overridden_words(old), overridden_words(new)
    return all(
        merge_words(before.get(key, []), words_of(running, key) or [], words) is not None
        for key, words in after.items()
    )


def _list_harmful_edits(move: Move, running: Tree) -> Iterator[str]:
    for variable in move.variables:
        if not variable.setting and read_export(move, variable, running) != variable.text:
            yield (
                f"{move.service}: {EXEC_FILE} lacks your edit of {variable.name} in the wrapper; "
                "give it the same text there (in single quotes) and in the compose file, with no "
                "further credential, and run --apply"
            )
    start = move.shell_start()
    for key, words in overridden_words(move).items():
        edited = " ".join(words_of(running, key) or ())
        # A protected script reads the shell file a second time.
        if 0 < edited.count(start) < " ".join(words).count(start):
            yield (
                f"{move.service} ({key}): a rotated value may run as shell code in your edit of "
                f"the override; repeat the edit on {json.dumps(words).replace('$', '$$')}"
            )


def _copy_image(move: Move, service: Tree, image: Image) -> Move:
    """Return `move` with the current entrypoint, command and healthcheck of `image`.

    Fields that the user has set are not changed.
    """
    inherited = {
        key
        for key in WORD_FIELDS
        if words_of(service, key) is None
        and key not in move.own_fields
        and not has_secret(move.words(key))
    }
    if "entrypoint" in inherited:
        move = replace(move, entrypoint=as_texts(image.entrypoint))
        if "command" in inherited:
            move = replace(move, command=as_texts(image.command))
    exports = any(not variable.setting for variable in move.variables)
    is_used = exports and not mapping(service, "healthcheck").get("disable")
    if "healthcheck" in inherited and (is_used or move.healthcheck):
        has_test = image.healthcheck[:1] not in {(), ("NONE",)}
        move = replace(move, healthcheck=as_texts(image.healthcheck) if has_test else None)
    return move


def _renew(renewal: Renewal, old: Move, new: Move, running: Tree, stale: Sequence[str]) -> None:
    if stale:
        renewal.notes.append(
            f"{old.service}: its image has another {' and '.join(stale)} than the wrapper copied; "
            "--apply renews the stale wrapper"
        )
    if old.scripts_read_values != new.scripts_read_values:
        renewal.notes.append(
            f"{old.service}: its script reads a value as shell code; --apply makes it literal. "
            "If the shell removed or expanded a part of it, rotate it to that result before `up`"
        )
    is_edited = renewal.override != render_override(renewal.adoption)
    moves = tuple(new if move == old else move for move in renewal.adoption.moves)
    renewal.adoption = replace(renewal.adoption, moves=moves)
    if not is_edited:
        renewal.override = render_override(renewal.adoption)
        return
    for key in WORD_FIELDS:
        before, after = (overridden_words(move).get(key, []) for move in (old, new))
        edited = words_of(running, key) or []
        merged = merge_words(before, edited, after)
        if merged is None:
            advice = "; compare it with `docker image inspect`" if stale else ""
            renewal.notes.append(f"{old.service}: your own `{key}` in the override stays{advice}")
        elif merged != edited:
            renewal.override = set_words(renewal.override, old, key, merged)
    renewal.override = set_record(renewal.override, renewal.adoption)


def merge_words(old: list[str], edited: list[str], new: list[str]) -> list[str] | None:
    """Merge `edited` and `new`, two changed versions of the command `old`.

    Returns None if the changes conflict.
    """
    if edited in (old, new):
        return new
    if old == new:
        return edited
    if old and new and edited[: len(new)] == new and old[: len(new)] != new:
        return edited  # the user has already renewed it
    if old and new and edited[: len(old)] == old:
        return new + edited[len(old) :]
    if old and new and edited[:1] == old[:1] and old[1:] == new[1:]:
        return new[:1] + edited[1:]
    if old and edited and old[:1] == new[:1]:
        rest = merge_words(old[1:], edited[1:], new[1:])
        return None if rest is None else [edited[0], *rest]
    return None
