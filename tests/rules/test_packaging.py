"""The wheel, the source archive and the images contain all required files, and no key."""

import ast
import re
import shutil
import sys
import tarfile
import zipfile
from collections.abc import Iterator, Mapping
from importlib import metadata
from pathlib import Path

import pytest
from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.harness.security.stray_keys import CANARY, plant_keys
from tools.check_files import known_files

SHIPPED = ("agent", "cluster", "docs", "lab", "packaging")
CHECKOUT_ONLY = ("lab/README.md", "lab/compose/", "lab/raftos/requirements.in")


@pytest.mark.usefixtures("git_clone")
def test_wheel_and_sdist_include_all_source_files_but_no_key_files_left_in_the_checkout(
    root: Path, tmp_path: Path
):
    """The build must not rely on .gitignore to exclude keys: releases and Docker builds lack it."""
    tree = tmp_path / "tree"
    ours = {path.as_posix() for path in known_files(root) if path.parts[0] in SHIPPED}
    ours = {name for name in ours if not name.startswith(CHECKOUT_ONLY)}
    loose = ("pyproject.toml", "README.md", "CHANGELOG.md", "LICENSE", "strongroom/__init__.py")
    for name in (*ours, *loose):
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(root / name, tree / name)
    plant_keys(tree)
    options = {"directory": str(tmp_path), "versions": ["standard"]}
    with zipfile.ZipFile(next(WheelBuilder(str(tree)).build(**options))) as wheel:
        assert [name for name in wheel.namelist() if CANARY in wheel.read(name)] == []
        in_wheel = {name.removeprefix("strongroom/") for name in wheel.namelist()}
    with tarfile.open(next(SdistBuilder(str(tree)).build(**options))) as archive:
        in_archive = {
            member.name.partition("/")[2]: archive.extractfile(member).read() for member in archive
        }
    assert [name for name, content in in_archive.items() if CANARY in content] == []
    advice = "allow it in `exclude` of [tool.hatch.build]"
    assert ours - set(in_archive) == set(), advice
    code = {name for name in ours if name.startswith(("agent", "cluster", "lab"))}
    assert code <= in_wheel, advice


def test_shipped_manual_links_to_shipped_files_only(root: Path) -> None:
    shipped = (root / "docs", root / "CHANGELOG.md")
    strays = [
        f"{page.name}: {target}"
        for page in (*(root / "docs").rglob("*.md"), root / "CHANGELOG.md")
        for target in re.findall(r"\]\((?![a-z]+:)([^)#\s]+)", page.read_text())
        if not any((page.parent / target).resolve().is_relative_to(path) for path in shipped)
    ]
    assert strays == [], (
        "the package has docs/ and the changelog only; name the file without a link"
    )


def test_docker_build_context_includes_every_python_package(
    root: Path, modules: Mapping[str, ast.Module]
):
    needed = {f"!{Path(name).parent}/*.py" for name in modules}
    missing = needed - set((root / ".dockerignore").read_text().splitlines())
    assert missing == set(), "add these lines to .dockerignore"


def imported_names(tree: ast.Module) -> Iterator[str]:
    """Yield what a module imports, also inside functions."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


def with_requirements(distribution: str) -> Iterator[str]:
    yield canonicalize_name(distribution)
    for requirement in map(Requirement, metadata.requires(distribution) or ()):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            yield from with_requirements(requirement.name)


def test_agent_container_image_includes_every_module_that_the_agent_imports(root: Path) -> None:
    script = (root / "lab/compose/install_pinned.sh").read_text()
    (installed,) = re.findall(r'^shared="(.*)"$', script, re.MULTILINE)
    shared = [root / "cluster" / name for name in re.findall(r"! -name (\w[\w.]*)", script)]
    names = {
        name
        for place in (root / "agent", *shared)
        for path in ([place] if place.suffix == ".py" else place.rglob("*.py"))
        for name in imported_names(ast.parse(path.read_text()))
    }
    providers = metadata.packages_distributions()
    locked = re.findall(r"^([\w-]+)==", (root / "requirements.lock").read_text(), re.MULTILINE)
    needed = {
        required
        for package in {name.partition(".")[0] for name in names} - sys.stdlib_module_names
        for distribution in providers.get(package, ())
        if canonicalize_name(distribution) in locked
        for required in with_requirements(distribution)
    }
    assert needed - set(installed.split()) == set(), "add them to `shared` in install_pinned.sh"
    parts = {name.split(".")[2] for name in names if name.startswith("strongroom.cluster.")}
    assert parts <= {place.stem for place in shared}, "keep them in install_pinned.sh"
