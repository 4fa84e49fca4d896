"""The lock files pin every dependency of pyproject.toml by hash, and contain no URL."""

import re
import tomllib
from pathlib import Path

import pytest

LOCKS = ("requirements.lock", "tools/locks/requirements-dev.lock")
FUZZ_LOCK = "tools/locks/requirements-fuzz.lock"
SITE_LOCK = "tools/locks/requirements-site.lock"
RAFTOS_LOCK = "lab/raftos/requirements.lock"
PEERS_LOCK = "bench/peers/requirements.lock"
_PIN = re.compile(r"^([a-z0-9][a-z0-9._-]*)==(\S+)(.*?)(?=^\S|\Z)", re.MULTILINE | re.DOTALL)


def parse_pins(text: str) -> dict[str, tuple[str, str]]:
    """Parse a lock file into {package name: (version, rest of the entry)}."""
    return {name: (version, rest) for name, version, rest in _PIN.findall(text)}


def parse_names(requirements: list[str]) -> set[str]:
    """Return the normalised names of requirement strings."""
    return {re.split(r"[\[<>=~! ;]", text)[0].lower().replace("_", "-") for text in requirements}


@pytest.mark.parametrize("lock", [*LOCKS, FUZZ_LOCK, SITE_LOCK, PEERS_LOCK])
def test_lock_files_have_a_hash_for_every_dependency_and_contain_no_urls(root: Path, lock: str):
    text = (root / lock).read_text()
    assert [
        name for name, (_, rest) in parse_pins(text).items() if "--hash=sha256:" not in rest
    ] == []
    assert parse_pins(text)
    assert "://" not in text


def test_lock_files_pin_every_declared_dependency(root: Path) -> None:
    project = tomllib.loads((root / "pyproject.toml").read_text())
    runtime, dev = (parse_pins((root / lock).read_text()) for lock in LOCKS)
    assert parse_names(project["project"]["dependencies"]) - set(runtime) == set()
    assert parse_names(project["dependency-groups"]["dev"]) - set(dev) == set()
    assert parse_names(project["project"]["optional-dependencies"]["lab"]) - set(dev) == set()
    fuzz = parse_pins((root / FUZZ_LOCK).read_text())
    assert parse_names(project["dependency-groups"]["fuzz"]) - set(fuzz) == set()
    site = parse_names(project["dependency-groups"]["site"])
    assert site - set(parse_pins((root / SITE_LOCK).read_text())) == set()
    assert site & set(dev) == set(), "`make lab` and `make test` must not install the generator"


def test_development_and_runtime_lock_files_pin_the_same_dependency_versions(root: Path) -> None:
    runtime, dev = (parse_pins((root / lock).read_text()) for lock in LOCKS)
    differing = {name for name, (version, _) in runtime.items() if dev[name][0] != version}
    assert differing == set()
    fuzz = parse_pins((root / FUZZ_LOCK).read_text())
    assert {name for name in runtime if fuzz[name][0] != runtime[name][0]} == set()


def test_generated_code_runs_on_the_oldest_protobuf_that_is_allowed(root: Path) -> None:
    """Generated protobuf code fails to import if the runtime is older than its compiler."""
    project = tomllib.loads((root / "pyproject.toml").read_text())
    (requirement,) = (
        text for text in project["project"]["dependencies"] if text.startswith("protobuf")
    )
    generated = [*root.glob("cluster/**/*_pb2.py"), *root.glob("agent/**/*_pb2.py")]
    stated = re.compile(r"^# Protobuf Python Version: ([0-9.]+)$", re.MULTILINE)
    compilers = {path.name: stated.findall(path.read_text())[0] for path in generated}
    assert compilers
    oldest = _parse_version(requirement.removeprefix("protobuf>="))
    assert {
        name for name, version in compilers.items() if _parse_version(version) > oldest
    } == set()


def _parse_version(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split("."))
