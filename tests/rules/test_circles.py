"""The manager and its commands have no import cycle, not even for types or inside a function."""

import ast
import re
from collections.abc import Mapping
from graphlib import CycleError, TopologicalSorter

import pytest

from tests.rules.imports import list_imported_modules


def find_cycle(modules: Mapping[str, ast.Module]) -> list[str]:
    """Return the paths of one import cycle, each imported by the next, or [] if there is none."""
    paths = {
        "strongroom." + path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): path
        for path in modules
    }
    graph = TopologicalSorter()
    for path, module in modules.items():
        for name in list_imported_modules(module):
            if imported := paths.get(name) or paths.get(name.rpartition(".")[0]):
                graph.add(path, imported)
    try:
        graph.prepare()
    except CycleError as error:
        return error.args[1]
    return []


def test_manager_and_cli_modules_have_no_import_cycle(modules):
    """Lower layers need no check, because import-linter forbids them to import these modules."""
    checked = re.compile("cluster/(cli|client|features|manager)/")
    cycle = find_cycle({path: modules[path] for path in modules if checked.match(path)})
    assert not cycle, " <- ".join(cycle)


@pytest.mark.parametrize(
    "source",
    [
        "import strongroom.cluster.a",
        "if TYPE_CHECKING:\n    from strongroom.cluster.a import A",
        "def late():\n    from strongroom.cluster import a",
    ],
)
def test_cycle_search_detects_each_form_of_import(source):
    modules = {
        "cluster/a.py": ast.parse("from strongroom.cluster.b import B"),
        "cluster/b/__init__.py": ast.parse(source),
    }
    assert set(find_cycle(modules)) == set(modules)
