"""The report of `strongroom compose adopt`, as JSON and as text.

The command finds credentials by heuristics, and cannot move all of them into Strongroom. So the
report also lists the credentials that were not moved, the places where passwords remain on disk,
and what the user should check or decide. Each `list_` function yields one kind of row or note, and
the `command` module collects them into a `Report`.

Reports end up in terminals and logs, so they never contain a secret value.
"""

from argparse import Namespace
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from operator import itemgetter
from typing import Final, NamedTuple

from strongroom.cluster.client.layouts import Columns, print_rows
from strongroom.cluster.client.output import is_for_people, print_json, say
from strongroom.cluster.features.adopt.credentials import Credential, Resolved
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Insert, Move, secrets_of
from strongroom.cluster.features.adopt.naming import object_name
from strongroom.cluster.features.adopt.next_steps import NextSteps, print_commands
from strongroom.cluster.features.adopt.originals import Original
from strongroom.cluster.features.adopt.places import Place
from strongroom.cluster.features.adopt.planning import Left
from strongroom.cluster.features.adopt.readers import Reader, list_reader_lines
from strongroom.cluster.features.adopt.rotation import Rotation, list_rotations
from strongroom.cluster.features.imports.patterns import is_credential_name
from strongroom.cluster.protocol import read_once
from strongroom.cluster.protocol.wrapper_files import EXEC_FILE

_COLUMNS: Final[Columns[Mapping[str, object]]] = (
    ("SERVICE", itemgetter("service")),
    ("CREDENTIAL", itemgetter("name")),
    ("SECRET", itemgetter("secrets")),
    ("DELIVERED AS", itemgetter("detail")),
)


class Row(NamedTuple):
    """A report row for one credential that a compose service gets from Strongroom."""

    service: str
    name: str
    """The name of the setting that has the credential, such as `DB_PASSWORD` or `command`."""
    secrets: tuple[str, ...]
    way: str
    """How the credential is delivered: `file`, `wrapper`, `secrets` or `healthcheck`."""
    detail: str
    """A readable description of how the credential is delivered."""
    new: bool
    """Whether the credential is moved by this run of `compose adopt`, not by an earlier run."""


class Report(NamedTuple):
    """What `compose adopt` found and did. The field names are the keys of the JSON output."""

    project: str
    node: str
    override: str
    result: str
    """The outcome of the command: `planned`, `applied`, `removed` or `unchanged`."""
    services: Mapping[str, str]
    """Maps each service's name in the compose file to its name in Strongroom."""
    moved: Sequence[Row]
    left: Sequence[Left]
    notes: Sequence[str]
    changed_files: Sequence[str]
    on_disk: Sequence[Place]
    next_steps: Sequence[str]
    rotations: Sequence[Rotation]
    scripts: Sequence[Reader]


def list_rows(moves: Sequence[Move], new: set[tuple[str, str]]) -> Iterator[Row]:
    """Yield a report row for each credential in `moves`.

    `new` contains a (service, credential name) pair for each credential that no earlier run moved.
    """
    for move in moves:
        for name, secrets, way, detail in _describe_credentials(move):
            yield Row(move.service, name, secrets, way, detail, (move.service, name) in new)


def _describe_credentials(move: Move) -> Iterator[tuple[str, tuple[str, ...], str, str]]:
    """Yield a tuple for each credential of a service, with the values for its report row.

    The values are the `Row` fields `name`, `secrets`, `way` and `detail`.
    """
    for variable in move.variables:
        way = (
            ("file", f"file, by {variable.setting}") if variable.setting else ("wrapper", "wrapper")
        )
        yield variable.name, secrets_of([variable.text]), *way
    for file in move.files:
        yield file.key, (file.secret,), "secrets", f"file {move.directory}/{file.target}"
    for key in WORD_FIELDS:
        if secrets := secrets_of(move.words(key)):
            yield key, secrets, "healthcheck" if key == "healthcheck" else "wrapper", "argument"


def list_notes(
    resolved: Resolved, moves: Sequence[Move], originals: Sequence[Original]
) -> Iterator[str]:
    """Yield notes about wrapper scripts, weak passwords, and secrets within other secrets."""
    rotations = list_rotations(resolved.configuration, moves)
    keys = {rotation.secret for rotation in rotations if rotation.kind == read_once.KEY}
    if wrapped := [move.service for move in moves if move.entrypoint is not None]:
        yield (
            f"{', '.join(wrapped)}: a shell as a wrapper puts the values into the program's "
            "environment or arguments; they are no longer on disk or in `docker inspect`, but are "
            "in /proc, and in programs that it starts; after an image update, run this command "
            "again, since the wrapper has a copy of the image's command"
        )
    for value, secrets in _group_by_value(originals).items():
        names = ", ".join(sorted(secrets))
        if resolved.narrow_needle(value).is_word:
            step = "change it as in docs/how-to/adopt.md#change-a-credential"
            if keys.intersection(secrets):
                step = (
                    f"to change it, {read_once.ENCRYPT_FIRST}, see "
                    "docs/how-to/secrets.md#encryption-keys"
                )
            yield f"{names}: easy to guess, and searched for only where a password stands; {step}"
            continue
        needle = resolved.needle(value)
        outer = {
            original.secret
            for original in originals
            if original.value != value and needle.is_in(original.value)
        }
        for secret in sorted(outer):
            yield f"{secret} contains the value of {names}, and does not follow its rotation"


def list_guessed_words(resolved: Resolved, new: Sequence[Credential]) -> Iterator[str]:
    """Yield a note for each command argument that may have been mistaken for a password.

    Suppose that a password is `postgres`, and a command contains `-a postgres`. `compose adopt`
    treats that argument as the password, although it could be a user name. Only the credentials in
    `new`, which this run moves, are checked.
    """

    def names_in(credential: Credential) -> list[str]:
        return resolved.inserted_names(credential.service, credential.key)

    guessed = (
        credential
        for credential in new
        if credential.is_repetition and credential.key in WORD_FIELDS
        if resolved.needle(credential.value).is_word
        if credential.value not in map(resolved.inputs.get, names_in(credential))
    )
    for service, key, secret in dict.fromkeys(
        (guess.service, guess.key, guess.secret) for guess in guessed
    ):
        yield (
            f"{service} ({key}): a word after an option such as -p or -a is taken for the value of "
            f"{secret}, and follows its rotation; if it is a name, add "
            f"--exclude {service}.{key} --harmless {service}.{key}"
        )


def list_leaks(before: Sequence[Move], leaked: Sequence[Credential], file: str) -> Iterator[str]:
    """Yield notes about passwords that an earlier run copied into the override file by mistake.

    `leaked` lists these passwords, and `file` is the override file's name. A password that was also
    copied into a config gets a second note. The configs are taken from `before`, the earlier run's
    plans.
    """
    moves = {move.service: move for move in before}
    for credential in leaked:
        move = moves[credential.service]
        yield (
            f"{move.service} ({credential.key}): an earlier run copied the value of "
            f"{credential.secret} into {file}; --apply takes it out; then change it as in "
            "docs/how-to/adopt.md#change-a-credential"
        )
        for template in move.templates().values():
            if credential.value in template:
                yield (
                    f"{move.service}: a config may have that value too; after --apply, run "
                    f"`strongroom config rm {move.config_name(template)} --drop-rollback`"
                )


def list_exec_notes(moves: Sequence[Move], compose: str) -> Iterator[str]:
    """Yield notes on how a command run by `docker compose exec` can get the moved variables.

    `compose` is the project's `docker compose` command line, which the notes quote.
    """
    for directory in sorted({move.directory for move in moves if move.variables}):
        services = [
            move.service for move in moves if move.variables and move.directory == directory
        ]
        yield (
            f"{', '.join(services)}: a command gets the moved variables with `{compose} exec "
            f"SERVICE sh {directory}/{EXEC_FILE} COMMAND`"
        )


def list_equal_secrets(moves: Sequence[Move], originals: Sequence[Original]) -> Iterator[str]:
    """Yield a note for each group of secrets with the same value, saying how to merge them."""
    selectors = {row.secrets: f"{row.service}.{row.name}" for row in list_rows(moves, set())}
    for secrets in _group_by_value(originals).values():
        first, *others = sorted(secrets)
        if others:
            yield (
                f"{', '.join(sorted(secrets))} have the same value, and are separate secrets; if "
                "they are one credential, give them one name, as with --secret-name "
                f"{selectors.get((others[0],), 'SERVICE.NAME')}={first}"
            )


def list_chance_sharing(
    resolved: Resolved, moves: Sequence[Move], originals: Sequence[Original]
) -> Iterator[str]:
    """Yield a note for each variable that may share a secret with another variable by mistake.

    An earlier `compose adopt` may have given two variables the same secret only because both had a
    placeholder value such as `changeme`.
    """
    stand_ins = {original.secret for original in originals if resolved.is_stand_in(original.value)}
    for move in moves:
        for variable in move.variables:
            match variable.text:
                case (Insert(secret, merged_from=""),) if secret in stand_ins:
                    names = (variable.name, *resolved.inserted_names(move.service, variable.name))
                    is_own = any(object_name(name) in secret for name in names)
                    if not is_own and not variable.source and not is_credential_name(variable.name):
                        yield (
                            f"{move.service} ({variable.name}) shares {secret}, perhaps only "
                            "because their placeholders were equal; a rotation changes it too"
                        )


def list_change_steps(originals: Sequence[Original], compose: str) -> Iterator[str]:
    """Yield instructions for changing a credential without locking the application out."""
    yield (
        "to change a password, first change it where it is checked (a database or an admin account "
        "reads its variable only once), then give `strongroom secret rotate` the same value for "
        f"every secret that holds it, and run `{compose} restart`"
    )
    for secrets in _group_by_value(originals).values():
        if len(secrets) > 1:
            yield f"{', '.join(sorted(secrets))} had one value: if it is one password, change all"
    yield (
        "change an encryption key or a salt only by the application's own procedure, or its data "
        "become unreadable; see docs/how-to/adopt.md#change-a-credential"
    )


def _group_by_value(originals: Sequence[Original]) -> dict[str, set[str]]:
    secrets = defaultdict(set)
    for original in originals:
        secrets[original.value].add(original.secret)
    return secrets


def print_report(args: Namespace, report: Report, following: NextSteps | None = None) -> None:
    """Print the report as text or JSON. With `--quiet`, print only the names of the secrets.

    `following` has the commands that the user should run next. They are printed after the text.
    """
    if args.quiet:
        for name in sorted({name for row in report.moved for name in row.secrets}):
            say(name)
    elif args.format == "json":
        objects = {
            "moved": [row._asdict() for row in report.moved],
            "left": [left._asdict() for left in report.left],
            "rotations": [rotation._asdict() for rotation in report.rotations],
            "scripts": [script._asdict() for script in report.scripts],
            "on_disk": [place._asdict() for place in report.on_disk],
        }
        print_json(report._asdict() | objects)
    else:
        following = following or NextSteps()
        if is_for_people(args):
            # Say nothing twice: not as a note and a step, nor as a step and a command.
            steps = [step for step in report.next_steps if step not in following.sentences]
            notes = [note for note in report.notes if note not in steps]
            report = report._replace(notes=notes, next_steps=steps)
        _print_text(args, report)
        print_commands(args, following)


def _print_text(args: Namespace, report: Report) -> None:
    say(f"project {report.project} on node {report.node}: {report.result}")
    if report.moved:
        say("")
        print_rows(args, [row._asdict() for row in report.moved], _COLUMNS, exact=True)
    sections = {
        "to rotate": [f"{rotation.secret}: {rotation.advice}" for rotation in report.rotations],
        "left as it is": [
            f"{left.service} ({', '.join(left.names)}): {left.reason}" for left in report.left
        ],
        "notes": report.notes,
        "scripts that use a moved name": list_reader_lines(report.scripts),
        "changed files": report.changed_files,
        "values on disk": [*map(_describe_place, report.on_disk)],
        "next": report.next_steps,
    }
    for heading, lines in sections.items():
        if lines:
            say("")
            say(f"{heading}:")
        for line in lines:
            say(f"  {line}")


def _describe_place(place: Place) -> str:
    lines = f", line {', '.join(map(str, place.lines))}" if place.lines else ""
    details = "; ".join(filter(None, (", ".join(place.secrets), place.advice)))
    return f"{place.kind}: {place.where}{lines}{f' ({details})' if details else ''}"
