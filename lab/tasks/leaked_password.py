"""The exercise `leaked-password`: find three passwords that Docker Compose left on a disk.

Docker is not needed. The setup imitates the files in Docker's data directory: the configuration of
a container, which `docker inspect` prints, and the layers of an image.
"""

import hashlib
import json
import secrets
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import files
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task

_PLACES = ("a container's configuration", "a layer of the image", "the project's directory")
_COMPOSE = """\
services:
  shop:
    image: shop:1.4
    environment:
      DB_PASSWORD: ${DB_PASSWORD}
    secrets: [smtp]
secrets:
  smtp:
    file: ./smtp.txt
"""
_DOCKERFILE = """\
FROM debian:12
COPY . /app
RUN /app/fetch --token-file /app/registry.token
RUN rm /app/registry.token
CMD ["/app/shop"]
"""


def _set_up(lab: Lab) -> Facts:
    database, registry, mail = (secrets.token_urlsafe(18) for _ in range(3))
    engine, project = lab.layout.task / "docker", lab.layout.task / "shop"
    project.mkdir()
    (project / "docker-compose.yml").write_text(_COMPOSE)
    (project / "Dockerfile").write_text(_DOCKERFILE)
    (project / "smtp.txt").write_text(f"{mail}\n")
    layers = [_identifier() for _ in range(2)]
    _write_container(engine, project, database)
    _write_image(engine, layers)
    _write_layer(engine, layers[0], "registry.token", f"{registry}\n")
    # A layer says that a file of an earlier one is gone; the earlier one still has it. Docker's
    # own mark is a device file, which not everybody may make: this is the one of image archives.
    _write_layer(engine, layers[1], ".wh.registry.token", "")
    return {"sha256": [_digest(value) for value in (database, registry, mail)]}


def _write_container(engine: Path, project: Path, password: str) -> None:
    container = engine / "containers" / _identifier()
    container.mkdir(parents=True)
    config = {
        "ID": container.name,
        "Name": "/shop-shop-1",
        "State": {"Running": True, "Paused": False, "Dead": False},
        "Config": {
            "Image": "shop:1.4",
            "Env": [f"DB_PASSWORD={password}", "PATH=/usr/local/bin:/usr/bin:/bin"],
            "Cmd": ["/app/shop"],
            "Labels": {"com.docker.compose.project.working_dir": str(project)},
        },
        "MountPoints": {
            "/run/secrets/smtp": {"Type": "bind", "Source": str(project / "smtp.txt"), "RW": False}
        },
    }
    (container / "config.v2.json").write_text(json.dumps(config))


def _write_image(engine: Path, layers: list[str]) -> None:
    images = engine / "image" / "overlay2" / "imagedb" / "content" / "sha256"
    images.mkdir(parents=True)
    steps = [
        ("COPY . /app # buildkit", False),
        ("RUN /bin/sh -c /app/fetch --token-file /app/registry.token # buildkit", False),
        ("RUN /bin/sh -c rm /app/registry.token # buildkit", False),
        ('CMD ["/app/shop"]', True),
    ]
    history = [{"created_by": command, "empty_layer": empty} for command, empty in steps]
    image = {"os": "linux", "config": {"Cmd": ["/app/shop"]}, "history": history}
    image["rootfs"] = {"type": "layers", "diff_ids": [f"sha256:{layer}" for layer in layers]}
    (images / _identifier()).write_text(json.dumps(image))


def _write_layer(engine: Path, layer: str, name: str, content: str) -> None:
    app = engine / "overlay2" / layer / "diff" / "app"
    app.mkdir(parents=True)
    (app / name).write_text(content)


def _identifier() -> str:
    return secrets.token_hex(32)


def _digest(value: str) -> str:
    return hashlib.sha256(value.encode()).hexdigest()


def _read_guesses(lab: Lab) -> set[str]:
    """Return the SHA-256 digests of the passwords that the learner wrote to the file `found`.

    A `NAME=` prefix and quotes around a password are ignored.
    """
    lines = files.read_answer(lab.layout.task / "found").split()
    return {_digest(line.rpartition("=")[2].strip("\"'")) for line in lines}


def _judge_place(index: int, lab: Lab, facts: Facts) -> Iterator[str]:
    """Yield a message unless the learner found the password hidden in `_PLACES[index]`.

    The learner writes guesses to the file `found`. Any wrong guess fails the exercise's last step.
    More than three wrong guesses fail every step, so pasting whole files does not work.
    """
    guesses = _read_guesses(lab)
    wrong = guesses - set(facts["sha256"])
    is_dump = len(wrong) > len(_PLACES)
    if not is_dump and facts["sha256"][index] not in guesses:
        yield f"`found` does not contain the password from {_PLACES[index]}"
    if is_dump or (wrong and index == len(_PLACES) - 1):
        yield f"wrong lines in `found` (not one of the three passwords): {len(wrong)}"


TASK = Task(
    name="leaked-password",
    title="The passwords that compose left behind",
    idea="secrets at rest on a Docker host",
    difficulty=Difficulty.EASY,
    minutes=10,
    text="""A shop ran under Docker Compose, and you have a copy of its disk: `docker/` is Docker's
    data directory (/var/lib/docker), and `shop/` is the project. Three passwords are stored there
    in clear text: one in a container's configuration, one in a layer of the image, and one in the
    project. Write them to the file `found`, one per line.""",
    steps=(
        Step(
            "find the container's password",
            partial(_judge_place, 0),
            hints=("`docker inspect` prints what is in `docker/containers/*/config.v2.json`.",),
        ),
        Step(
            "find the image's password",
            partial(_judge_place, 1),
            hints=(
                """`shop/Dockerfile` copies a file into the image, and removes it in a later layer.
                The earlier layer still has it: look below `docker/overlay2`.""",
            ),
        ),
        Step(
            "find the project's password",
            partial(_judge_place, 2),
            hints=(
                """In compose, `secrets:` with `file:` mounts a file from the disk. See
                `shop/docker-compose.yml`.""",
            ),
        ),
    ),
    lesson="""Environment variables, files in an image and files on the host are all stored in clear
    text. Anyone who has the disk, a backup or access to Docker can read them. Deleting a file in a
    later layer hides it, but does not remove it from the disk.""",
    set_up=_set_up,
    managers=(),
)
