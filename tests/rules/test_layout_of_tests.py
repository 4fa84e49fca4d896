"""Every test is in a folder that a test suite runs, and unit tests are named after their module.

For example, `cluster/store/view.py` is tested in `tests/unit/store/test_view.py` and
`tests/unit/store/test_view_<aspect>.py`. `tests/servers` mirrors the source in the same way.
"""

import re
import subprocess
import tomllib
from pathlib import Path

OUTSIDE_CLUSTER = {"agent": "agent", "lab": "lab", "tools": "tools"}
WITHOUT_A_MODULE = {
    "tests/unit/lab/test_small_cluster_hooks.py": "tests packaging/small-cluster/hook_steps.py",
    "tests/unit/tools/test_workflow.py": "compares the hosted workflow with tests/long.mk",
}


def list_tested_names(root: Path, test: Path) -> set[str]:
    """Return the modules, scripts and packages in the folder that a test's folder mirrors."""
    folders = test.parent.parts[2:]
    top = OUTSIDE_CLUSTER.get(folders[0]) if folders else None
    source = root.joinpath(top, *folders[1:]) if top else root.joinpath("cluster", *folders)
    return {path.stem for path in source.glob("[a-z]*")}


def test_unit_test_files_are_named_after_modules(root: Path) -> None:
    tests = [
        path.relative_to(root)
        for tree in ("unit", "servers")
        for path in (root / "tests" / tree).rglob("test_*.py")
    ]
    misnamed = {
        test.as_posix()
        for test in tests
        if not any(
            f"{test.stem}_".startswith(f"test_{name}_") for name in list_tested_names(root, test)
        )
    }
    assert misnamed == set(WITHOUT_A_MODULE), (
        "name it test_<module>.py or test_<module>_<aspect>.py"
    )


def test_every_test_folder_is_run_by_some_test_suite(root: Path) -> None:
    tiers = "".join(
        (root / name).read_text()
        for name in ("pyproject.toml", "Makefile", ".ci/run", "tests/long.mk")
    )
    named = set(re.findall(r"tests/[\w/]+(?![\w/.*])", re.sub("#.*", "", tiers)))
    folders = {path.parent.relative_to(root) for path in (root / "tests").rglob("test_*.py")}
    assert {
        folder.as_posix()
        for folder in folders
        if named.isdisjoint(ancestor.as_posix() for ancestor in (folder, *folder.parents))
    } == set()


def list_test_files(root: Path, paths: list[str]) -> list[Path]:
    places = [root / path for path in paths]
    found = (place.rglob("test_*.py") if place.is_dir() else [place] for place in places)
    return sorted(file for files in found for file in files)


def test_make_test_and_test_rest_together_run_each_standalone_test_once(root: Path) -> None:
    """The gate runs these two targets, and plain `pytest` runs what pyproject.toml lists."""
    argv = ["make", "--dry-run", "test", "test-rest", "ARGS="]
    commands = subprocess.check_output(argv, cwd=root, text=True, stderr=subprocess.DEVNULL)
    core, rest = re.findall(r'testpaths="(.*?)"', commands)
    settings = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["pytest"]["ini_options"]
    expected = list_test_files(root, settings["testpaths"])
    assert list_test_files(root, [*core.split(), *rest.split()]) == expected


def test_tests_marked_long_are_in_folders_that_the_long_test_suite_runs(root: Path) -> None:
    """`make test` skips tests marked `long`, so they run only if `long.mk` lists their folder."""
    commands = re.findall(r"-m long (.*)", (root / "tests/long.mk").read_text())
    folders = [root / name for name in " ".join(commands).split()]
    assert [
        path.relative_to(root).as_posix()
        for path in (root / "tests").rglob("test_*.py")
        if re.search(r"mark\.long\b", path.read_text())
        and not any(path.is_relative_to(folder) for folder in folders)
    ] == [], "move the test to a folder that tests/long.mk runs with `-m long`"


def find_imports(root, folders, module_pattern):
    """List the imports in `folders` that match `module_pattern`, even in scripts inside strings."""
    statement = re.compile(rf"^ *(?:from|import) {module_pattern}", re.MULTILINE)
    return [
        f"{path.relative_to(root)}: {line}"
        for folder in folders
        for path in (root / folder).rglob("*.py")
        for line in statement.findall(path.read_text())
        if not line.endswith(f"{path.parent.name}.{path.stem}")  # its own subprocess
    ]


def test_nothing_imports_from_a_test_file_or_a_conftest(root: Path) -> None:
    """Moving or deleting a test file or conftest would break any module that imported it."""
    module = r"tests[\w.]*(?:\.| import )(?:test_\w+|conftest)"
    found = find_imports(root, ("bench", "tests", "tools"), module)
    assert found == [], "move what is shared into a module beside the tests"


def test_tools_and_test_harness_import_nothing_from_test_suite_folders(root: Path) -> None:
    found = find_imports(root, ("tools", "tests/harness"), r"tests(?:\.| import )(?!harness)[\w.]+")
    assert found == [], "move what is shared into tests/harness"
