"""Finds adopted services that could start without their real passwords, and plans the repair.

Release 0.3.0 could leave a compose project with either of two defects:

- The passwords were removed from the project's files, but nothing stops a service from starting
  without the override file.
- A service gets a `*_FILE` variable that its image is not known to support.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from msgspec import structs

from strongroom.cluster.features.adopt.credentials import Resolved, find_credentials
from strongroom.cluster.features.adopt.engine import Image
from strongroom.cluster.features.adopt.images import find_convention
from strongroom.cluster.features.adopt.moves import (
    WORD_FIELDS,
    Adoption,
    Corrections,
    Move,
    Variable,
    inserts_of,
)
from strongroom.cluster.features.adopt.originals import find_removed
from strongroom.cluster.features.adopt.override import overridden_environment, patch_override
from strongroom.cluster.features.adopt.planning import wrap_variables
from strongroom.cluster.features.adopt.project import (
    Project,
    Tree,
    environment_of,
    mapping,
    services_of,
    words_of,
)
from strongroom.cluster.features.imports.patterns import PLACEHOLDER
from strongroom.cluster.protocol.errors import InvalidRequest


@dataclass(slots=True, repr=False)
class Repair:
    """A project's `Adoption` and override file after a repair, with findings for the user."""

    adoption: Adoption
    override: str
    unguarded: list[Move] = field(default_factory=list)
    wrapped: list[str] = field(default_factory=list)
    """The services that get a wrapper script in place of a `*_FILE` variable."""
    findings: list[str] = field(default_factory=list)
    obstacles: list[str] = field(default_factory=list)


def plan_repair(
    project: Project,
    resolved: Resolved,
    adoption: Adoption,
    override: str,
    inspect: Callable[[str], Image | None],
    harmless: Sequence[str] = (),
) -> Repair:
    """Plan repairs for adopted services that could start without their real passwords.

    `override` is the current text of the override file. `inspect` looks up an image by name, and
    `harmless` has the values of the `--harmless` flag. No file is written.
    """
    repair = Repair(adoption, override)
    present = find_credentials(resolved, Corrections(include=adoption.corrections.include))
    for move in adoption.moves:
        removed = find_removed(resolved, move, present[move.service])
        if removed and move.service not in resolved.guarded:
            repair.unguarded.append(move)
            repair.findings.append(
                f"{move.service}: without the override, it could start with no password or with "
                f"`{PLACEHOLDER}`; if it ever did, change at the application: {', '.join(removed)}"
            )
    if not any(variable.setting for move in adoption.moves for variable in move.variables):
        return repair
    # The user's edits of the override count: they may name another image, or a command.
    effective = replace(resolved, configuration=project.resolve(override, ignore_guards=True))
    for move in adoption.moves:
        if unread := _find_unread(mapping(effective.configuration, "services", move.service), move):
            repair.findings += [_describe_unread(move, variable) for variable in unread]
            try:
                wrapped = wrap_variables(effective, move, unread, inspect, harmless)
                own_fields = _find_own_fields(resolved, effective, move)
                _replace_move(
                    repair, project, move, structs.replace(wrapped, own_fields=own_fields)
                )
            except InvalidRequest as error:
                repair.obstacles.append(f"{move.service} cannot be repaired: {error.message}")
    return repair


def _find_own_fields(resolved: Resolved, effective: Resolved, move: Move) -> tuple[str, ...]:
    """Return the fields, such as `command`, that the user added to the override file by hand.

    `resolved` is the project without the override file, and `effective` is the project with it.
    """
    plain = mapping(resolved.configuration, "services", move.service)
    edited = mapping(effective.configuration, "services", move.service)
    uncopied = [key for key in WORD_FIELDS if getattr(move, key) is None]
    added = [key for key in uncopied if words_of(edited, key) != words_of(plain, key)]
    return (*move.own_fields, *added)


def _find_unread(service: Tree, move: Move) -> Sequence[Variable]:
    environment, written = environment_of(service), overridden_environment(move)
    return [
        variable
        for variable in move.variables
        if variable.setting
        and environment.get(variable.setting) == written[variable.setting]
        and find_convention(str(service.get("image")), variable.name) is None
    ]


def _describe_unread(move: Move, variable: Variable) -> str:
    used = "the file's path as the value" if variable.prefix else "no value, or a default"
    secrets = ", ".join(insert.secret for insert in inserts_of(variable.text))
    return (
        f"{move.service}: its image is not known to read {variable.name} from a file, and may have "
        f"used {used}; change at the application: {secrets}"
    )


def _replace_move(repair: Repair, project: Project, old: Move, new: Move) -> None:
    moves = tuple(new if move == old else move for move in repair.adoption.moves)
    adoption = structs.replace(repair.adoption, moves=moves)
    override = patch_override(repair.override, repair.adoption, adoption)
    before, after = (
        services_of(project.resolve(text, ignore_guards=True))
        for text in (repair.override, override)
    )
    repaired = after[old.service]
    if _find_unread(repaired, old) or after != before | {old.service: repaired}:
        raise InvalidRequest("its part of the override has YAML anchors; write them out")
    repair.adoption, repair.override = adoption, override
    repair.wrapped.append(old.service)
