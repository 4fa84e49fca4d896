"""Strongroom must not depend on private names of Python or libraries, which may change any time."""

import ast
import inspect
import pkgutil

from tests.rules.imports import list_imported_modules

DOCUMENTED = {"_asdict", "_exit", "_fields", "_replace"}
"""Names in `os` and in named tuples that are public despite their underscore."""

FALLS_BACK = {
    # place: what happens without the name. tests/unit/cli/test_main_private_names.py runs that.
    "agent/cli/verbs.py: _actions": "no flag is suggested",
    "cluster/cli/shared/arguments.py: _actions": "no flag is suggested, and no name completed",
    "cluster/cli/shared/arguments.py: _check_value": "argparse refuses it; `error` omits the word",
    "cluster/cli/shared/help_pages.py: _action_groups": "the flags stay in argparse's order",
    "cluster/cli/shared/help_pages.py: _group_actions": "the flags stay in argparse's order",
}
REQUIRED = {"agent/workload/call.py: _socket"}
"""`get` needs this name, because importing `socket` would take longer than its request."""


def is_private(name):
    return name.startswith("_") and not name.endswith("_") and name not in DOCUMENTED


def list_defined(nodes):
    """Yield the functions, classes, variables and attributes of `self` that the code defines."""
    for node in nodes:
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                yield name
            case ast.Name(name, ast.Store()) | ast.Attribute(ast.Name("self"), name, ast.Store()):
                yield name


def list_used(nodes):
    """Yield the attributes that the code reads or sets, also through a string."""
    for node in nodes:
        match node:
            case (
                ast.Attribute(attr=name)
                | ast.Call(ast.Name("getattr" | "setattr"), [_, ast.Constant(str(name)), *_])
                | ast.Subscript(ast.Call(ast.Name("vars")), ast.Constant(str(name)))
            ):
                yield name


def list_ancestors(node, module, classes):
    """Yield a class's ancestors: Strongroom's as AST nodes, and others as class objects."""
    imported = {name.rpartition(".")[2]: name for name in list_imported_modules(module)}
    for base in node.bases:
        first, dot, rest = ast.unparse(base).partition("[")[0].partition(".")
        name = imported.get(first, "strongroom") + dot + rest
        if not name.startswith("strongroom"):
            yield from getattr(pkgutil.resolve_name(name), "__mro__", ())
            continue
        for parent, its_module in classes.get(rest or first, ()):
            if parent is not node:
                yield parent
                yield from list_ancestors(parent, its_module, classes)


def list_members(foreign):
    """Yield the members of a class, and the names that its methods use."""
    for name, member in vars(foreign).items():
        yield name
        if inspect.isfunction(member):
            yield from member.__code__.co_names


def find_foreign_names(modules):
    """Return the private names of other packages that `modules` use or override."""
    nodes = {path: list(ast.walk(module)) for path, module in modules.items()}
    classes, found = {}, set()
    for path, module in modules.items():
        for node in nodes[path]:
            if isinstance(node, ast.ClassDef):
                classes.setdefault(node.name, []).append((node, module))
    for path, module in modules.items():
        used = set(list_used(nodes[path])) - set(list_defined(nodes[path]))
        imported = [
            name for name in list_imported_modules(module) if not name.startswith("strongroom")
        ]
        names = {word for name in imported for word in name.split(".")}
        for node in (node for node in nodes[path] if isinstance(node, ast.ClassDef)):
            defined = set(list_defined(ast.walk(node)))
            for ancestor in list_ancestors(node, module, classes):
                if isinstance(ancestor, ast.ClassDef):
                    used -= set(list_defined(ast.walk(ancestor)))
                else:
                    names |= defined.intersection(list_members(ancestor))
        found |= {f"{path}: {name}" for name in names | used if is_private(name)}
    return found


def test_private_apis_of_other_packages_are_used_only_if_allowlisted(root, modules):
    lab = {
        path.relative_to(root).as_posix(): ast.parse(path.read_text())
        for path in (root / "lab").rglob("*.py")
    }
    found = find_foreign_names({**modules, **lab})
    listed = {*FALLS_BACK, *REQUIRED}
    assert found - listed == set(), "use a public name, or fall back and list it"
    assert listed - found == set(), "no longer used: take it off the list"


def test_every_form_of_private_name_access_is_detected():
    source = """
import argparse, _ssl
from asyncio.base_events import _run_until_complete_cb
class Ours(argparse.ArgumentParser):
    def _own(self): return self._own, self._read, getattr(self, "_by_string")
class Below(Ours):
    def _get_value(self): self._defaults = {}
argparse._patched = vars(argparse)["_by_key"]
"""
    found = {name.partition(": ")[2] for name in find_foreign_names({"a": ast.parse(source)})}
    assert found == {
        "_ssl", "_run_until_complete_cb", "_read", "_by_string", "_get_value", "_defaults",
        "_patched", "_by_key",
    }  # fmt: skip
