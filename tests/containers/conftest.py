"""The lab in containers, brought up once: `make test-containers` starts an engine for it.

Elsewhere nothing here is collected: an engine is not a thing that a test starts by the way.

That target needs root and mmdebstrap. It runs Docker 20.10, and then 28.5 for the tests marked
`new_docker`. With `ARGS` it runs only the first, and with `ENGINE_SUITE=forky` only the second.
`make test-all PARTS=rootless` runs test_rootless.py, on a rootless engine.
"""

import os
from pathlib import Path

import pytest

from strongroom.lab.compose.containers import Engine
from strongroom.lab.compose.driver import ContainerLab, make_lab
from strongroom.lab.compose.story import play
from strongroom.lab.narrator import Narrator
from tests.containers.machine import Machine, engine_version

REPOSITORY = Path(__file__).resolve().parents[2]
ONE_OF_EACH = ("m1", "bootstrap", "node1", "red")
"""The services that build the images."""
ENGINE_ROOT = os.environ.get("STRONGROOM_ENGINE_ROOT", "")

collect_ignore_glob = [] if ENGINE_ROOT else ["test_*.py"]
collect_ignore = ["test_rootless.py"] if os.environ.get("STRONGROOM_ENGINE") == "rootful" else []


@pytest.fixture(scope="session")
def images() -> None:
    """Build the images of the lab's services."""
    Engine(os.environ, REPOSITORY).build(*ONE_OF_EACH)


@pytest.fixture(scope="session")
def lab(images: None) -> ContainerLab:
    """Return the lab after its story: every part runs, three secrets are in place."""
    disk = Path(ENGINE_ROOT) / "var" / "lib" / "docker"
    made = make_lab(REPOSITORY, disk, Path(os.environ["STRONGROOM_MEMORY"]), Narrator())
    play(made)
    made.narrator.summary()
    # Nothing is taken down: the engine ends with all that is in it.
    return made


@pytest.fixture(scope="module")
def without_lab() -> None:
    """Free the name of the lab's project. The files that use `lab` have run by now."""
    words = ("down", "--volumes", "--remove-orphans", "--timeout", "0")
    Engine(os.environ, REPOSITORY).run("docker-compose", *words)


@pytest.fixture(scope="module")
def machine() -> Machine:
    """Return the engine's machine with a new cluster on it, and no container."""
    made = Machine()
    made.install()
    return made


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """An older engine fails to boot with these tests' flags, which fails all later tests."""
    if item.get_closest_marker("new_docker") and engine_version() < 26:
        pytest.skip("needs Docker 26 or later; set ENGINE_SUITE=forky")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Order the files: those that use the lab, the one that ends it by a restart of the engine, the
    others, and last those that use `machine`, which removes every container.
    """
    used: dict[Path, set[str]] = {}
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent):
            used.setdefault(item.path, set()).update(getattr(item, "fixturenames", ()))

    def rank(item: pytest.Item) -> tuple[bool, bool, bool]:
        fixtures = used.get(item.path, set())
        return "machine" in fixtures, "lab" not in fixtures, "engine_restart" in fixtures

    items.sort(key=rank)
