"""The safety checks of `compose adopt --remove-originals`.

Before passwords are deleted from a compose project's files, these functions verify that the
passwords are in a backup, and that the containers receive them from Strongroom.
"""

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
    """Return the paths of the backup files that were given with `--backup`.

    If the flag names a directory, create a new backup there, and return the new file's path.
    """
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
    """Verify a backup, and return its copy of the current value of each secret in `names`.

    `paths` are the backup's files, and `key` decrypts them. `secrets` has the cluster's details of
    each secret, including which version is primary. Raises InvalidRequest if the backup lacks that
    version.
    """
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
    """Raise InvalidRequest if a password in the project's files differs from the stored value.

    `values` has the stored values, by secret name. A rotated secret is skipped, because its value
    is expected to differ.
    """
    for original in originals:
        is_same = values[original.secret] == original.value.encode(errors="surrogateescape")
        if not is_same and _primary_version(secrets[original.secret]) == 1:
            raise InvalidRequest(
                f"the value of {original.secret} was changed in the project's files after it was "
                "stored; undo that or, if the application already accepts the new value, store it "
                f"with `strongroom secret rotate {original.secret} --already-set`"
            )


def _primary_version(secret: Secret) -> int:
    versions = secret["versions"]
    return next(version["number"] for version in versions if version.get("state") == "primary")


def containers_of(move: Move, containers: Sequence[Tree]) -> list[Tree]:
    """Return the containers of `move.service`, except one-off `compose run` containers."""
    return [
        container
        for container in containers
        if engine.compose_label(container, "service") == move.service
        and engine.compose_label(container, "oneoff") != "True"
    ]


def require_same_bytes(move: Move, container: Tree, values: Mapping[str, bytes], up: str) -> None:
    """Check that a container runs with the right secrets. Raises InvalidRequest if not.

    `values` has the expected values, by secret name. The container must have been created with the
    compose override file. It must be running and healthy, unless it has exited with status 0. `up`
    is the compose command to suggest in the error message.
    """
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
    expected |= {
        variable.file: fill(variable.text, values)
        for variable in move.variables
        if variable.setting
    }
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
    mounts = [mapping(mount) for mount in sequence(container.get("Mounts"))]
    inside = [
        mount for mount in mounts if f"{mount.get('Destination')}/".startswith(f"{move.directory}/")
    ]
    entrypoint = config.get("Entrypoint")
    return (
        [mount.get("Driver") for mount in inside] == ["strongroom"]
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
    return printed == b"".join(fill(text, values) + b"\n" for text in texts)
