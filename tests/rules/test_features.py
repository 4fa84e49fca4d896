"""Checks module names in string literals against the import rules for feature packages.

import-linter does not see such names.
"""

import ast
import re

import pytest

from tests.systems.features.deletion import LISTS, list_features, load_needs

NAME = re.compile(r"(?:^|(?<=[./]))features(?!\.py$)(?:[./](\w*)|$| import)")


def list_named_features(module):
    """Return the feature packages named in a module's strings; a computed name appears as ""."""
    nodes = list(ast.walk(module))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    return {
        name
        for node in nodes
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings
        for name in NAME.findall(node.value)
    }


def test_no_module_evades_the_import_rules_by_naming_a_feature_package_in_a_string(root, modules):
    allowed = load_needs(root) | {(name, name) for name in list_features(root)}
    strays = [
        f"{path}: features.{name}"
        for path, module in modules.items()
        if path not in LISTS
        for name in list_named_features(module)
        if (path.partition("/features/")[2].partition("/")[0], name) not in allowed
    ]
    assert strays == [], "name it in one of the fixed lists"


@pytest.mark.parametrize(
    ("source", "names"),
    [
        ('import_module("strongroom.cluster.features.ui.command")', {"ui"}),
        ('import_module(f"strongroom.agent.features.{name}")', {""}),
        ('import_module(".ui", "strongroom.cluster.features")', {""}),
        ('run("from strongroom.cluster.features import ui")', {""}),
        ('file = PACKAGE / "features/dev/node.py"', {"dev"}),
        ('file = PACKAGE / "features" / "dev"', {""}),
        ('note("finish the upgrade to get the new features.")', set()),
    ],
)
def test_import_lint_finds_feature_package_names_inside_string_literals(source, names):
    assert list_named_features(ast.parse(source)) == names
