"""Where tests lie: in a folder that a tier runs, and a unit test under the name of its module.

The tests of `cluster/store/view.py` are `tests/unit/store/test_view.py`, and for one aspect of it
`tests/unit/store/test_view_<aspect>.py`. `tests/servers` mirrors the source in the same way.
"""

import re
from pathlib import Path

OUTSIDE_CLUSTER = {"agent": "agent", "lab": "lab", "tools": "tools"}
WITHOUT_A_MODULE = {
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


def test_every_folder_of_tests_is_run_by_a_tier(root: Path) -> None:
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


def test_tests_marked_long_are_in_folders_that_long_mk_runs(root: Path) -> None:
    """`make test` skips tests marked `long`, so in any other folder they would never run."""
    commands = re.findall(r"-m long (.*)", (root / "tests/long.mk").read_text())
    folders = [root / name for name in " ".join(commands).split()]
    assert [
        path.relative_to(root).as_posix()
        for path in (root / "tests").rglob("test_*.py")
        if re.search(r"mark\.long\b", path.read_text())
        and not any(path.is_relative_to(folder) for folder in folders)
    ] == [], "move the test to a folder that tests/long.mk runs with `-m long`"


def find_imports(root, folders, module_pattern):
    """List the imports of a matching module, also those in a script that is held in a string."""
    statement = re.compile(rf"^ *(?:from|import) {module_pattern}", re.MULTILINE)
    return [
        f"{path.relative_to(root)}: {line}"
        for folder in folders
        for path in (root / folder).rglob("*.py")
        for line in statement.findall(path.read_text())
        if not line.endswith(f"{path.parent.name}.{path.stem}")  # its own subprocess
    ]


def test_nothing_imports_from_a_test_file_or_a_conftest(root: Path) -> None:
    """Otherwise such a file cannot be moved or deleted without breaking others."""
    module = r"tests[\w.]*(?:\.| import )(?:test_\w+|conftest)"
    found = find_imports(root, ("bench", "tests", "tools"), module)
    assert found == [], "move what is shared into a module beside the tests"


def test_tools_and_harness_import_nothing_from_the_folder_of_a_tier(root: Path) -> None:
    found = find_imports(root, ("tools", "tests/harness"), r"tests(?:\.| import )(?!harness)[\w.]+")
    assert found == [], "move what is shared into tests/harness"
