"""Shows that the originals are no longer needed: by the bytes in a backup and in the containers."""

from argparse import Namespace
from collections.abc import Mapping, Sequence
from pathlib import Path

from strongroom.cluster.backup.keys import OpeningKey
from strongroom.cluster.backup.secret_values import read_verified_values
from strongroom.cluster.cli.backups.backup_create import create_backup
from strongroom.cluster.client.output import warn
from strongroom.cluster.features.adopt import engine
from strongroom.cluster.features.adopt.moves import Move, fill
from strongroom.cluster.features.adopt.originals import Original
from strongroom.cluster.features.adopt.override import overridden_environment, overridden_words
from strongroom.cluster.features.adopt.project import Tree, mapping, sequence
from strongroom.cluster.protocol.api.secrets import Secret
from strongroom.cluster.protocol.errors import InvalidRequest


def find_backup(args: Namespace) -> list[Path]:
    """Return the files of `--backup`; for a directory, create a new backup in it."""
    paths = [*map(Path, args.backup)]
    if len(paths) > 1 or not paths[0].is_dir():
        return paths
    flags = vars(args) | {"file": str(paths[0]), "since": None, "admin_socket": None}
    name = create_backup(Namespace(**flags)).name
    warn(f"created the backup {name}; copy it to another disk")
    return [Path(name)]


def read_backup(
    paths: Sequence[Path], key: OpeningKey, names: Sequence[str], secrets: Mapping[str, Secret]
) -> dict[str, bytes]:
    """Verify a backup, and return from it the value that each of these secrets has now."""
    wanted = {name: (secrets[name]["id"], _primary_version(secrets[name])) for name in names}
    found = read_verified_values(paths, key, wanted.values())
    if missing := [name for name, version in wanted.items() if version not in found]:
        raise InvalidRequest(
            f"the backup lacks the current version of {', '.join(missing)}; run `strongroom "
            "backup create`, and name the new file"
        )
    return {name: found[version].reveal() for name, version in wanted.items()}


def require_originals_stored(
    originals: Sequence[Original], values: Mapping[str, bytes], secrets: Mapping[str, Secret]
) -> None:
    """Raise InvalidRequest if a file has another value than a secret that was never rotated."""
    for one in originals:
        is_same = values[one.secret] == one.value.encode(errors="surrogateescape")
        if not is_same and _primary_version(secrets[one.secret]) == 1:
            raise InvalidRequest(
                f"the value of {one.secret} was changed in the project's files after it was "
                "stored; undo that or, if the application already accepts the new value, store it "
                f"with `strongroom secret rotate {one.secret}`"
            )


def _primary_version(secret: Secret) -> int:
    versions = secret["versions"]
    return next(one["number"] for one in versions if one.get("state") == "primary")


def containers_of(move: Move, containers: Sequence[Tree]) -> list[Tree]:
    """Return a service's containers, without those of `compose run`."""
    return [
        one
        for one in containers
        if engine.compose_label(one, "service") == move.service
        and engine.compose_label(one, "oneoff") != "True"
    ]


def require_same_bytes(move: Move, container: Tree, values: Mapping[str, bytes], up: str) -> None:
    """Raise InvalidRequest unless the container has the override, runs, and holds the values."""
    name, state = engine.container_name(container), mapping(container, "State")
    if not _has_override(move, container):
        raise InvalidRequest(f"container {name} was not recreated with the override; run `{up}`")
    is_running = state.get("Status") == "running"
    has_finished = state.get("Status") == "exited" and state.get("ExitCode") == 0
    health = mapping(state, "Health").get("Status", "healthy")
    if not (is_running and health == "healthy") and not has_finished:
        shown = health if is_running else state.get("Status")
        raise InvalidRequest(f"container {name} is {shown}; wait, or see `docker logs {name}`")
    expected = {target: values[secret] for target, secret in move.secret_files().items()}
    expected |= {one.file: fill(one.text, values) for one in move.variables if one.setting}
    for target, value in expected.items():
        if engine.read_container_file(container, f"{move.directory}/{target}") != value:
            raise InvalidRequest(
                f"{move.directory}/{target} in container {name} is missing or has other bytes "
                f"than the secret; see `strongroom service ps {move.name}`"
            )
    if is_running and move.entrypoint is not None and not _wrapper_reads(move, container, values):
        raise InvalidRequest(
            f"the shell of container {name} does not get the values; see `strongroom service ps "
            f"{move.name}`"
        )


def _has_override(move: Move, container: Tree) -> bool:
    config = mapping(container, "Config")
    pairs = (str(entry).partition("=") for entry in sequence(config.get("Env")))
    environment = {name: value for name, _, value in pairs}
    mounts = [mapping(one) for one in sequence(container.get("Mounts"))]
    inside = [
        one for one in mounts if f"{one.get('Destination')}/".startswith(f"{move.directory}/")
    ]
    entrypoint = config.get("Entrypoint")
    return (
        [one.get("Driver") for one in inside] == ["strongroom"]
        and overridden_words(move).get("entrypoint", entrypoint) == entrypoint
        and all(
            environment.get(name, "") == (value or "")
            for name, value in overridden_environment(move).items()
        )
    )


def _wrapper_reads(move: Move, container: Tree, values: Mapping[str, bytes]) -> bool:
    texts = [(insert,) for insert in move.inserts()]
    words = " ".join(map(move.shell_word, texts))
    printed = engine.run_in_container(container, f"{move.shell_start()}; printf '%s\\n' {words}")
    return printed == b"".join(fill(one, values) + b"\n" for one in texts)
