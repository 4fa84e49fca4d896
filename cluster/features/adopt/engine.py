"""Inspects images and containers with the user's `docker`, whose errors are never shown."""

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
    """How an image starts its program."""

    entrypoint: tuple[str, ...]
    command: tuple[str, ...]
    healthcheck: tuple[str, ...]
    has_shell: bool


@cache
def inspect_image(name: str) -> Image | None:
    """Return an image that the engine has, or None. Runs its shell once, without a network."""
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
    """Return `docker inspect` of a project's containers; None if the engine does not respond."""
    label = f"label=com.docker.compose.project={project}"
    listed = run_program(["docker", "ps", "--all", "--quiet", "--filter", label])
    if listed is None:
        return None
    return _inspect("container", listed.decode().split()) if listed.strip() else []


def container_name(container: Tree) -> str:
    """Return the name that `docker ps` shows."""
    return str(container.get("Name")).removeprefix("/")


def compose_label(container: Tree, key: str) -> str:
    """Return one of the labels that compose gives its containers."""
    return str(mapping(container, "Config", "Labels").get(f"com.docker.compose.{key}", ""))


def read_container_file(container: Tree, path: str) -> bytes | None:
    """Return a file as the container sees it, or None. Needs no program in the image."""
    archive = run_program(["docker", "cp", "--follow-link", f"{container.get('Id')}:{path}", "-"])
    if not archive:
        return None
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        member = files.next()
        file = files.extractfile(member) if member is not None and member.isfile() else None
        return None if file is None else file.read()


def run_in_container(container: Tree, script: str) -> bytes | None:
    """Return the output of a shell script that runs as the container's user, or None."""
    return run_program(["docker", "exec", str(container.get("Id")), "/bin/sh", "-c", script])


def _inspect(kind: str, names: list[str]) -> list[Tree] | None:
    output = run_program(["docker", kind, "inspect", "--", *names])
    return None if output is None else [mapping(item) for item in sequence(parse_json(output))]
