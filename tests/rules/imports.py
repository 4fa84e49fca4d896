"""Finds the imports of a parsed module, including those inside functions."""

import ast
import functools
from collections import defaultdict
from collections.abc import Iterator


def list_imported_modules(module: ast.Module, *, for_types_too: bool = True) -> Iterator[str]:
    """Yield the dotted names that `module` imports.

    `from a import b` yields `a.b`, since b may be a module. `for_types_too=False` leaves out what
    only a type checker imports.
    """
    skipped = set() if for_types_too else _type_checking_nodes(module)
    for node in find_nodes(module, ast.Import, ast.ImportFrom):
        if node in skipped:
            continue
        match node:
            case ast.Import(names=names):
                yield from (alias.name for alias in names)
            case ast.ImportFrom(module=str(source), names=names):
                yield from (f"{source}.{alias.name}" for alias in names)
            case _:
                pass


def is_within(name: str, package: str) -> bool:
    """Return whether the dotted `name` is `package` or lies below it."""
    return name == package or name.startswith(package + ".")


def find_nodes(module: ast.Module, *kinds: type[ast.AST]) -> list[ast.AST]:
    """Return the AST nodes of the given types in `module`. Each module is traversed only once."""
    return [node for kind in kinds for node in _nodes_by_kind(module)[kind]]


@functools.cache
def _nodes_by_kind(module: ast.Module) -> dict[type[ast.AST], list[ast.AST]]:
    found = defaultdict(list)
    for node in ast.walk(module):
        found[type(node)].append(node)
    return found


@functools.cache
def _type_checking_nodes(module: ast.Module) -> set[ast.AST]:
    return {
        inner
        for node in find_nodes(module, ast.If)
        if ast.unparse(node.test).endswith("TYPE_CHECKING")
        for statement in node.body
        for inner in ast.walk(statement)
    }
