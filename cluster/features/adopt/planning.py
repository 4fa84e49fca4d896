"""Decides how each service gets its credentials, and checks the result with compose.

After `compose adopt`, a password is a file in a volume. A container that reads `DB_PASSWORD` from
its environment must still get the password, without any change to its image. The plan for one
service is called a *move*. It has three ways to deliver a credential:

- An entry of `secrets:` remains a file, which is now in the volume.
- Some images can read a variable's value from a file (see `images`). They get the file's path in a
  *setting*, such as `POSTGRES_PASSWORD_FILE`.
- Other variables and command arguments need a *wrapper*. This shell script reads the file, and then
  starts the original entrypoint.

If none of these ways works, the service is left unchanged, and the report gives the reason. Inside
`make_plan`, that reason is raised as an InvalidRequest.

The moves are written to a second compose file, the *override*. `check_result` verifies that compose
merges the override with the user's files as planned.
"""

import posixpath
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from strongroom.cluster.features.adopt import project
from strongroom.cluster.features.adopt.credentials import (
    Credential,
    Findings,
    Pieces,
    Resolved,
    find_credentials,
    text_of,
)
from strongroom.cluster.features.adopt.engine import Image
from strongroom.cluster.features.adopt.following import Aligned, align_copies, is_copied, list_added
from strongroom.cluster.features.adopt.harmless import accept_copies
from strongroom.cluster.features.adopt.images import find_convention
from strongroom.cluster.features.adopt.moves import (
    WORD_FIELDS,
    Adoption,
    Corrections,
    Move,
    SecretFile,
    Text,
    Variable,
    as_texts,
    has_secret,
)
from strongroom.cluster.features.adopt.naming import name_secrets, object_name
from strongroom.cluster.features.adopt.override import overridden_environment, overridden_words
from strongroom.cluster.features.adopt.scripts import list_script_warnings, protect_scripts
from strongroom.cluster.features.imports.patterns import PLACEHOLDER
from strongroom.cluster.protocol.errors import InvalidName, InvalidRequest
from strongroom.cluster.protocol.ids import check_target

_USUAL_DIRECTORY: Final = "/run/secrets"
_OTHER_DIRECTORY: Final = "/run/strongroom"
_READ_BY_ALL: Final = 0o444
_SHELL_NAME: Final = re.compile(r"[A-Za-z_]\w*", re.ASCII)
_REPLACED: Final = frozenset({"environment", "secrets", "volumes", *WORD_FIELDS})
"""The fields of a service that the compose override file may change."""
_EDITED: Final = (
    "it has a further credential, but the override was edited; move your changes to the compose "
    "file, and run this command again"
)


class Left(NamedTuple):
    """A report entry about credentials that are left in place instead of being moved.

    `names` lists the affected variables or fields of the service, and `reason` tells the user why.
    """

    service: str
    names: tuple[str, ...]
    reason: str


@dataclass(slots=True, repr=False)
class Plan:
    """The planned result of `compose adopt`, with the credentials that it can and cannot move."""

    adoption: Adoption
    new: list[Credential] = field(default_factory=list)
    """The credentials that this run of `compose adopt` moves into Strongroom."""
    unmoved: list[Credential] = field(default_factory=list)
    """The credentials that were found, but cannot be moved into Strongroom."""
    left: list[Left] = field(default_factory=list)
    repaired: list[str] = field(default_factory=list)
    """The already adopted services whose files change, although no credential is added."""
    merges: Mapping[str, str] = field(default_factory=dict)
    """Maps the name of each merged secret to the name of the secret that replaces it."""
    leaked: list[Credential] = field(default_factory=list)
    """The newly found credentials that the override file already contains as plain text."""

    def warnings(self) -> list[str]:
        """Return warnings about passwords that are used inside shell scripts.

        A shell can alter a password that contains a character such as `$`. The user is warned where
        this can still happen. The user is also warned where adoption stops it, because the program
        may have relied on the altered password.
        """
        moves = self.adoption.moves
        protected = {move.service for move in moves if move.scripts_read_values}
        return [warning for move in moves for warning in list_script_warnings(move)] + [
            f"{credential.service} ({credential.key}): its script now takes {credential.secret} "
            "literally; if the shell removed or expanded a part of it, rotate it to that result"
            for credential in self.new
            if credential.service in protected
            and credential.key in WORD_FIELDS
            and re.search(r"[\\$`'\";&|]", credential.value)
        ]


def make_plan(
    resolved: Resolved,
    before: Adoption,
    inspect: Callable[[str], Image | None],
    harmless: Sequence[str] = (),
    *,
    is_edited: bool = False,
) -> Plan:
    """Plan how to move a compose project's credentials into Strongroom.

    - `before` records what earlier runs have already moved.
    - `inspect` looks up an image by name, and returns None if the image is not available.
    - `harmless` lists the settings that the user approved with `--harmless`.
    - `is_edited` is true if the user has edited the override file. The variables and commands in
      that file are then not rewritten.
    """
    plan = Plan(before)
    moves = {move.service: move for move in before.moves}
    findings = find_credentials(resolved, before.corrections)
    edits = {name: align_copies(resolved, move, findings[name]) for name, move in moves.items()}
    credentials = [
        credential
        for own_findings in findings.values()
        for credential in own_findings.credentials()
    ]
    # For all services at once, because several may share a secret.
    name_secrets(resolved.configuration, credentials, before)
    for name, own_findings in findings.items():
        earlier, extended = moves.get(name), dict(moves)
        if earlier is not None:
            _forget_moved(own_findings, earlier)
            further = {key: words for key, words in edits[name].items() if list_added(words)}
            if is_edited and further:
                plan.left.append(Left(name, tuple(further), _EDITED))
            else:
                extended[name] = _add_to_copies(earlier, further, own_findings)
        planner = _ServicePlanner(resolved, name, own_findings, inspect)
        try:
            move = planner.plan(extended, before)
            if own_findings.credentials():
                move = accept_copies(resolved, earlier, move, harmless)
        except InvalidRequest as error:
            if own_findings.credentials():
                keys = tuple(
                    dict.fromkeys(credential.key for credential in own_findings.credentials())
                )
                plan.left.append(Left(name, keys, error.message))
                plan.unmoved += own_findings.credentials()
        else:
            if own_findings.credentials():
                moves[name] = move.numbered_after(earlier) if earlier else move
                plan.new += own_findings.credentials()
                plan.leaked += [
                    credential
                    for credential in own_findings.added
                    if is_copied(resolved, earlier, credential)
                ]
        plan.unmoved += planner.unmoved
        plan.left += [Left(name, (key,), reason) for key, reason in own_findings.unmovable.items()]
    plan.adoption = replace(before, moves=tuple(moves[name] for name in sorted(moves)))
    plan.left += _find_emptied(resolved, moves)
    return plan


def wrap_variables(
    resolved: Resolved,
    move: Move,
    variables: Sequence[Variable],
    inspect: Callable[[str], Image | None],
    harmless: Sequence[str],
) -> Move:
    """Return a copy of `move` in which a wrapper script exports `variables`.

    For example, the program then gets `DB_PASSWORD` instead of `DB_PASSWORD_FILE`. `inspect` and
    `harmless` are the same as for `make_plan`. Raises InvalidRequest if the service cannot use a
    wrapper script.
    """
    for credential in find_credentials(resolved, Corrections())[move.service].credentials():
        key = credential.key
        if key in {"entrypoint", "healthcheck"} and getattr(move, key) is None:
            raise InvalidRequest(f"a wrapper would copy a value from its `{key}`; remove the value")
    exported = tuple(
        replace(variable, setting="", prefix="") if variable in variables else variable
        for variable in move.variables
    )
    planner = _ServicePlanner(resolved, move.service, Findings(), inspect)
    wrapped = planner.wrap_healthcheck(planner.wrap(replace(move, variables=exported)))
    return accept_copies(resolved, move, wrapped, harmless)


def _find_emptied(resolved: Resolved, moves: Mapping[str, Move]) -> Iterator[Left]:
    """Yield a report entry for each variable that lost its password to `--remove-originals`.

    For example, a service that was added later may use `${DB_PASSWORD}`, which is now empty in
    `.env`.
    """
    sources = {
        moved_variable.source for move in moves.values() for moved_variable in move.variables
    }
    for name, service in project.services_of(resolved.configuration).items():
        written = project.environment_of(project.mapping(resolved.written, "services", name))
        moved = (
            {moved_variable.name for moved_variable in moves[name].variables}
            if name in moves
            else set()
        )
        for variable, value in project.environment_of(service).items():
            is_moved_source = sources.intersection(project.referenced_names(written.get(variable)))
            is_gone = PLACEHOLDER in (value or "") or (value == "" and is_moved_source)
            if is_gone and variable not in moved:
                reason = "it gets no real value, since the original is removed; set it up by hand"
                yield Left(name, (variable,), reason)


def _add_to_copies(move: Move, edits: Mapping[str, Aligned], findings: Findings) -> Move:
    """Return `move` with new text for the variables and commands that the user has edited.

    `edits` maps each setting's name to its new text. Any new credentials in that text are appended
    to `findings.added`.
    """
    for key, words in edits.items():
        findings.added += list_added(words)
        move = move.with_copy(key, [*map(text_of, words)])
    return move


def _forget_moved(findings: Findings, move: Move) -> None:
    """Remove from `findings` the credentials that `move` already covers."""
    moved = {item.name for item in move.variables} | {item.key for item in move.files}
    findings.variables = {
        name: pieces for name, pieces in findings.variables.items() if name not in moved
    }
    findings.words = {
        key: words for key, words in findings.words.items() if getattr(move, key) is None
    }
    findings.files = [
        (entry, credential) for entry, credential in findings.files if credential.key not in moved
    ]
    findings.unmovable = {
        key: reason for key, reason in findings.unmovable.items() if key not in moved
    }


class _ServicePlanner:
    """Plans how one compose service gets its credentials from Strongroom.

    The credentials in variables and commands are moved all together or not at all. Entries of
    `secrets:` can be left out individually.
    """

    def __init__(
        self,
        resolved: Resolved,
        name: str,
        findings: Findings,
        inspect: Callable[[str], Image | None],
    ) -> None:
        self._resolved, self._name, self._findings, self._inspect = (
            resolved,
            name,
            findings,
            inspect,
        )
        self._service = project.mapping(resolved.configuration, "services", name)
        # The name that compose gives to an image that it builds.
        built = f"{resolved.configuration.get('name')}-{name}"
        self._image = str(self._service.get("image") or built)
        self.unmoved: list[Credential] = []

    def plan(self, moves: Mapping[str, Move], adoption: Adoption) -> Move:
        """Return the changes that make the service get its credentials from Strongroom.

        Raises InvalidRequest with the reason if that is impossible.
        """
        if self._name in adoption.corrections.exclude:
            raise InvalidRequest("you excluded it")
        before = moves.get(self._name)
        move = self._plan_files(before, adoption.corrections.prefix or adoption.project)
        if any(rival.name == move.name and rival.service != self._name for rival in moves.values()):
            raise InvalidRequest(f"another service becomes {move.name} too; rename one of them")
        if not self._findings.credentials():
            return move
        if before is None and move.volume in project.mapping(
            self._resolved.configuration, "volumes"
        ):
            raise InvalidRequest(f"the project has a volume {move.volume} already; rename it")
        self._refuse_other_fields()
        added = [self._plan_variable(*item) for item in self._findings.variables.items()]
        move = replace(move, variables=(*move.variables, *added))
        if move.volume_options and added:
            raise InvalidRequest(
                "its volume is for the owner of its key files only; add the secret by hand"
            )
        needs_wrapper = any(not variable.setting for variable in added) or any(
            has_secret(self._texts_of(key)) for key in ("entrypoint", "command")
        )
        if needs_wrapper:
            move = self.wrap(move)
        return protect_scripts(self.wrap_healthcheck(move))

    def _plan_files(self, before: Move | None, prefix: str) -> Move:
        """Choose where to mount the secrets volume, and which `secrets:` entries to put in it.

        `prefix` is the first part of the service's name in Strongroom. `before` is the plan from an
        earlier run. If there is such a plan, it is returned unchanged.
        """
        entries = [
            project.mapping(entry) for entry in project.sequence(self._service.get("secrets"))
        ]
        movable = [entry for entry, _ in self._findings.files if _file_name_of(entry)]
        staying = [entry for entry in entries if entry not in movable]
        mounts = [
            *project.sequence(self._service.get("volumes")),
            *project.sequence(self._service.get("configs")),
        ]
        taken = [str(project.mapping(mount).get("target")) for mount in mounts] + [
            *map(_target_of, staying)
        ]
        taken += [
            text.partition(":")[0] for _, text in project.walk_texts(self._service.get("tmpfs"))
        ]
        # A volume has one owner and mode. So it takes private files only if they agree in both, and
        # if it has no other credentials, which every user of the container could read before.
        accesses = [self._find_access(entry) for entry in movable]
        in_texts = len(self._findings.credentials()) - len(self._findings.files)
        wanted = [*accesses, *([before.volume_options] if before else [])]
        is_mixed = any(accesses) and (in_texts > 0 or wanted.count(wanted[0]) < len(wanted))
        if is_mixed:
            staying = entries
            taken += map(_target_of, entries)
        # The volume would cover, or collide with, whatever else is mounted in its directory.
        free = [
            directory
            for directory in (_USUAL_DIRECTORY, _OTHER_DIRECTORY)
            if not any(f"{path}/".startswith(f"{directory}/") for path in taken)
        ]
        for entry, credential in list(self._findings.files):
            if entry not in movable:
                reason = f"its target is not a plain file name in {_USUAL_DIRECTORY}"
            elif is_mixed and self._find_access(entry):
                reason = (
                    "it is private, and a volume has one owner and mode for all of a service's "
                    "credentials; see docs/how-to/adopt.md#what-cannot-be-moved"
                )
            elif _USUAL_DIRECTORY not in free:
                reason = f"something that stays is mounted in {_USUAL_DIRECTORY}"
            elif before is not None:
                reason = "it was added after the service was moved; add it to the service by hand"
            else:
                continue
            self._findings.files.remove((entry, credential))
            self._findings.unmovable[credential.key] = reason
            self.unmoved.append(credential)
        if before is not None:
            return before
        if not free:
            raise InvalidRequest(f"it has mounts in both {_USUAL_DIRECTORY} and {_OTHER_DIRECTORY}")
        files = [
            SecretFile(credential.key, credential.secret, _file_name_of(entry))
            for entry, credential in self._findings.files
        ]
        others = [
            {key: value for key, value in entry.items() if isinstance(value, str | int)}
            for entry in staying
        ]
        return Move(
            self._name,
            object_name(prefix, self._name),
            free[0],
            volume_options=accesses[0] if files else {},
            files=tuple(files),
            other_secrets=tuple(others if files else ()),
        )

    def _find_access(self, entry: project.Tree) -> dict[str, str]:
        """Return the volume options that keep the owner and mode of a `secrets:` entry's file.

        Returns no options if every user of the container can read the file. Compose mounts a file
        of the host as it is. It applies the entry's `uid`, `gid` and `mode` to other secrets.
        """
        source = project.mapping(self._resolved.configuration, "secrets", str(entry.get("source")))
        if "file" in source:
            status = Path(str(source["file"])).stat()
            uid, gid, mode = str(status.st_uid), str(status.st_gid), status.st_mode
        else:
            uid, gid = str(entry.get("uid") or 0), str(entry.get("gid") or 0)
            # Compose prints a mode as a number, or in later releases as octal digits.
            given = entry.get("mode", _READ_BY_ALL)
            mode = given if isinstance(given, int) else int(str(given), 8)
        mode &= _READ_BY_ALL
        return {} if mode == _READ_BY_ALL else {"uid": uid, "gid": gid, "mode": f"{mode:04o}"}

    def _refuse_other_fields(self) -> None:
        """Raise InvalidRequest if one of the service's passwords is also in an unsupported field.

        For example, a password in `labels` cannot be replaced by a file from Strongroom.
        """
        needles = [
            self._resolved.needle(credential.value) for credential in self._findings.credentials()
        ]
        for path, text in project.walk_texts(self._service):
            if path[0] not in _REPLACED and any(needle.is_in(text, path[-1]) for needle in needles):
                raise InvalidRequest(
                    f"its `{path[0]}` repeats a value, and cannot read a file; remove it"
                )

    def _plan_variable(self, name: str, pieces: Pieces) -> Variable:
        """Decide whether a variable is passed as `*_FILE` or exported by a wrapper script.

        `*_FILE` is chosen only if it is sure to work. For example, the service must use the image's
        own entrypoint, because that is what reads the file.
        """
        emptied = (self._name, name) in self._resolved.refilled
        variable = Variable(
            name, text_of(pieces), self._findings.sources.get(name, ""), emptied=emptied
        )
        convention = None if "build" in self._service else find_convention(self._image, name)
        if convention is None or project.words_of(self._service, "entrypoint") is not None:
            return variable
        environment = project.environment_of(self._service)
        value, setting = environment[name] or "", convention.setting.format(name)
        command = project.words_of(self._service, "command") or ["-"]
        fits = (
            (command[0].startswith("-") or command[0] in convention.commands)
            and not _mentions(command, name)
            and (convention.ignores_empty or not emptied)
            and value == value.strip().replace("\n", "")  # images strip what they read
            and not any(isinstance(piece, str) and "{" in piece for piece in pieces)  # a template
            and (setting == name or not environment.get(setting))
        )
        return replace(variable, setting=setting, prefix=convention.prefix) if fits else variable

    def wrap(self, move: Move) -> Move:
        """Return `move` with a wrapper script that reads the secrets and starts the program."""
        if not all(map(_SHELL_NAME.fullmatch, project.environment_of(self._service))):
            raise InvalidRequest(
                "it needs a shell as a wrapper, which drops variables with `.` or `-`"
            )
        if move.entrypoint is not None:
            command = self._texts_of("command")
            is_new = move.command is None and has_secret(command)
            return replace(move, command=command) if is_new else move
        image = self._require_shell()
        entrypoint, command = self._texts_of("entrypoint"), self._texts_of("command")
        if entrypoint is None:
            entrypoint = as_texts(image.entrypoint)
            if command is None:
                # Setting an entrypoint removes the image's command.
                return replace(move, entrypoint=entrypoint, command=as_texts(image.command))
        inline = has_secret(entrypoint) or has_secret(command)
        return replace(move, entrypoint=entrypoint, command=command if inline else None)

    def wrap_healthcheck(self, move: Move) -> Move:
        """Return `move` with a wrapper script around the healthcheck, if that may need secrets.

        Docker starts a healthcheck as a separate process. So it does not inherit the secret
        variables of the main program.
        """
        if move.healthcheck is not None:
            return move
        test = self._texts_of("healthcheck")
        if test is None and move.entrypoint is not None:
            test = as_texts(self._require_shell().healthcheck)
        is_disabled = project.mapping(self._service, "healthcheck").get(
            "disable"
        ) and not has_secret(test)
        if not test or test[0] == ("NONE",) or is_disabled:
            return move
        words = project.words_of(self._service, "healthcheck") or []
        reads = any(
            not variable.setting or _mentions(words, variable.name) for variable in move.variables
        )
        if not reads and not has_secret(test):
            return move
        if test[0] != ("CMD-SHELL",):
            self._require_shell()
        return replace(move, healthcheck=test)

    def _texts_of(self, key: str) -> tuple[Text, ...] | None:
        """Return the words of the field `key`, such as `command`, or None if it is not set.

        Each password is replaced by a placeholder for its secret.
        """
        if key in self._findings.words:
            return tuple(map(text_of, self._findings.words[key]))
        words = project.words_of(self._service, key)
        return None if words is None else as_texts(tuple(words))

    def _require_shell(self) -> Image:
        """Return the service's image, after checking that it has a shell for the wrapper script.

        Raises InvalidRequest if there is no shell, or if the image is not on this machine.
        """
        cause = "its image is not known to read this from a file"
        if "wasm" in f"{self._service.get('platform')} {self._service.get('runtime')}":
            raise InvalidRequest(f"{cause}, and WebAssembly has no shell for a wrapper")
        image = self._inspect(self._image)
        if image is None:
            raise InvalidRequest(
                f"{cause}, and a wrapper needs its entrypoint; pull or build {self._image} with "
                "the docker of this machine, and run this command again"
            )
        if not image.has_shell:
            raise InvalidRequest(
                f"{cause}, and has no /bin/sh for a wrapper; use an image with one"
            )
        return image


def _target_of(entry: project.Tree) -> str:
    return posixpath.join(_USUAL_DIRECTORY, str(entry.get("target") or entry.get("source")))


def _file_name_of(entry: project.Tree) -> str:
    """Return the file name of a `secrets:` entry within /run/secrets.

    Returns "" if the entry's target is not a valid file name in that directory.
    """
    try:
        return check_target(_target_of(entry).removeprefix(f"{_USUAL_DIRECTORY}/"))
    except InvalidName:
        return ""


def _mentions(words: list[str], variable: str) -> bool:
    return any(re.search(rf"\b{re.escape(variable)}\b", word) for word in words)


def check_result(resolved: Resolved, plan: Plan, result: project.Tree) -> None:
    """Check that the override file changes the project exactly as planned.

    `resolved` is the project without the override file, and `result` is compose's configuration
    with it. Raises InvalidRequest for any difference from `plan`.
    """
    moves = {move.service: move for move in plan.adoption.moves}
    after = project.services_of(result)
    for name, service in project.services_of(resolved.configuration).items():
        networks = dict.fromkeys(plan.adoption.networks.get(name, ()))
        planned = service
        if networks:
            planned = {**service, "networks": {**networks, **project.mapping(service, "networks")}}
        if wrong := next(_find_differences(planned, after.get(name, {}), moves.get(name)), None):
            raise InvalidRequest(
                f"with the override, `{wrong}` of {name} would not be as planned, and may retain a "
                f"value; update compose, or add --exclude {name}"
            )


def _find_differences(
    before: project.Tree, after: project.Tree, move: Move | None
) -> Iterator[str]:
    """Yield the names of a service's fields that did not turn out as planned.

    `before` and `after` are the service's definition without and with the override file. `move` has
    the planned changes, or is None if nothing should change.
    """
    for key in sorted({*before, *after} - (set() if move is None else _REPLACED)):
        if before.get(key) != after.get(key):
            yield key
    if move is None:
        return
    expected = project.environment_of(before) | overridden_environment(move)
    if _drop_unset(expected) != _drop_unset(project.environment_of(after)):
        yield "environment"
    words = overridden_words(move)
    for key in WORD_FIELDS:
        if (project.words_of(after, key) or []) != (
            words.get(key, project.words_of(before, key)) or []
        ):
            yield key
    if move.files and len(project.sequence(after.get("secrets"))) != len(move.other_secrets):
        yield "secrets"
    if (
        len(project.sequence(after.get("volumes")))
        != len(project.sequence(before.get("volumes"))) + 1
    ):
        yield "volumes"


def _drop_unset(environment: Mapping[str, str | None]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if value is not None}
