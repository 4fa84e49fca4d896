"""Inspects images and containers by running the `docker` command.

The command's error output is never shown, because it may quote secret values.
"""

import io
import tarfile
from functools import cache
from typing import NamedTuple

from strongroom.cluster.features.adopt.project import (
    Tree,
    mapping,
    parse_json,
    run_program,
    sequence,
)


class Image(NamedTuple):
    """A Docker image's default commands, and whether the image has a shell."""

    entrypoint: tuple[str, ...]
    command: tuple[str, ...]
    healthcheck: tuple[str, ...]
    has_shell: bool


@cache
def inspect_image(name: str) -> Image | None:
    """Return the details of a local Docker image, or None if the image is not available.

    To find out whether the image has a shell, this runs `/bin/sh` once in a container without a
    network.
    """
    found = _inspect("image", [name])
    if not found:
        return None
    config = mapping(found[0], "Config")
    isolated = ["--rm", "--pull=never", "--network=none", "--read-only", "--cap-drop=ALL"]
    shell = run_program(["docker", "run", *isolated, "--entrypoint=/bin/sh", "--", name, "-c", ":"])
    parts = config.get("Entrypoint"), config.get("Cmd"), mapping(config, "Healthcheck").get("Test")
    entrypoint, command, healthcheck = (tuple(map(str, sequence(part))) for part in parts)
    return Image(entrypoint, command, healthcheck, has_shell=shell is not None)


def list_containers(project: str) -> list[Tree] | None:
    """Return the `docker inspect` data of each container of a compose project.

    Returns None if the Docker Engine does not respond.
    """
    label = f"label=com.docker.compose.project={project}"
    listed = run_program(["docker", "ps", "--all", "--quiet", "--filter", label])
    if listed is None:
        return None
    return _inspect("container", listed.decode().split()) if listed.strip() else []


def container_name(container: Tree) -> str:
    """Return the name that `docker ps` shows."""
    return str(container.get("Name")).removeprefix("/")


def compose_label(container: Tree, key: str) -> str:
    """Return the container's label `com.docker.compose.<key>`, or "" if it is not set."""
    return str(mapping(container, "Config", "Labels").get(f"com.docker.compose.{key}", ""))


def read_container_file(container: Tree, path: str) -> bytes | None:
    """Return the content of a file in a container, or None if the file cannot be read.

    This uses `docker cp`, so it also works for an image without a shell.
    """
    archive = run_program(["docker", "cp", "--follow-link", f"{container.get('Id')}:{path}", "-"])
    if not archive:
        return None
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        member = files.next()
        file = files.extractfile(member) if member is not None and member.isfile() else None
        return None if file is None else file.read()


def run_in_container(container: Tree, script: str) -> bytes | None:
    """Run a shell script with `docker exec`, and return its output, or None if it fails."""
    return run_program(["docker", "exec", str(container.get("Id")), "/bin/sh", "-c", script])


def _inspect(kind: str, names: list[str]) -> list[Tree] | None:
    output = run_program(["docker", kind, "inspect", "--", *names])
    return None if output is None else [mapping(item) for item in sequence(parse_json(output))]
