"""The fixtures of the tests in containers: `make test-containers` starts an engine for them.

Without it none of them is collected: an engine is not a thing that a test starts by the way.
"""

import os
from pathlib import Path

import pytest

from strongroom.lab.compose.containers import Engine
from strongroom.lab.compose.driver import ContainerLab, make_lab
from strongroom.lab.compose.story import play
from strongroom.lab.terminal.narrator import Narrator
from tests.harness.containers.machine import Machine

REPOSITORY = Path(__file__).resolve().parents[3]
ONE_OF_EACH = ("m1", "bootstrap", "node1", "red")
"""The services that build the images."""
ENGINE_ROOT = os.environ.get("STRONGROOM_ENGINE_ROOT", "")

collect_ignore_glob = [] if ENGINE_ROOT else ["test_*.py"]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Keep a test away from this machine's own Docker: pytest collects a file that is named."""
    if not ENGINE_ROOT:
        path = item.path.relative_to(REPOSITORY)
        pytest.exit(f"this test needs its own engine; run `sudo make test-containers ARGS={path}`")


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


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Order the files: those that use the lab, the one that ends it by a restart of the engine, the
    others, and last those that use `machine`, which removes every container.
    """
    if not ENGINE_ROOT:
        return
    used: dict[Path, set[str]] = {}
    for item in items:
        used.setdefault(item.path, set()).update(getattr(item, "fixturenames", ()))

    def rank(item: pytest.Item) -> tuple[bool, bool, bool]:
        fixtures = used.get(item.path, set())
        return "machine" in fixtures, "lab" not in fixtures, "engine_restart" in fixtures

    items.sort(key=rank)
