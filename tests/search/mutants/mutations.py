"""Lists the mutants of a source file: copies with one small change in one line.

Only the program's logic is changed, such as conditions, operators, numbers and whole statements.
Annotations and decorators stay as they are. Strings stay too, so that tests need not check the
exact wording of messages.
"""

import ast
import copy
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

OPERATORS: Final[dict[type[ast.AST], tuple[type[ast.AST], ...]]] = {
    ast.Eq: (ast.NotEq,), ast.NotEq: (ast.Eq,),
    ast.Is: (ast.IsNot,), ast.IsNot: (ast.Is,),
    ast.In: (ast.NotIn,), ast.NotIn: (ast.In,),
    ast.Lt: (ast.LtE, ast.GtE), ast.LtE: (ast.Lt, ast.Gt),
    ast.Gt: (ast.GtE, ast.LtE), ast.GtE: (ast.Gt, ast.Lt),
    ast.Add: (ast.Sub,), ast.Sub: (ast.Add,), ast.Mult: (ast.FloorDiv,),
    ast.BitAnd: (ast.BitOr,), ast.BitOr: (ast.BitAnd,),
}  # fmt: skip
OPPOSITES: Final = {"min": "max", "max": "min", "any": "all", "all": "any"}
UNCHANGED_FIELDS: Final = {"annotation", "returns", "decorator_list", "bases"}
_CLASS: Final = re.compile(r"(^|\.)[A-Z]\w*[a-z]\w*$")

Change = tuple[ast.AST, str]
"""An AST node, and the source text that replaces it in a mutant."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """A small change to one line of a source file, which the tests should detect."""

    file: str
    scope: str
    """The function or class that contains the change; empty at module level."""
    change: str
    """A description of the mutation, in the form `old => new`.

    A suffix such as `#2` distinguishes identical mutations within one function or class.
    """
    line: int
    text: str
    """The changed line."""

    @property
    def name(self) -> str:
        """The mutant's name. It has no line number, so unrelated edits do not change it."""
        return f"{self.file}::{self.scope}: {self.change}"

    def apply(self, source: str) -> str:
        """Return the file's source with the change."""
        lines = source.split("\n")
        lines[self.line - 1] = self.text
        return "\n".join(lines)


def list_mutants(file: str, source: str) -> list[Mutant]:
    """Return every mutant of a file."""
    lines = source.encode().split(b"\n")  # columns count bytes
    seen: Counter[tuple[str, str]] = Counter()
    mutants: dict[tuple[int, str], Mutant] = {}
    for scope, parent, node in _walk(ast.parse(source), ""):
        for old, new in _list_changes(node):
            if old.lineno != old.end_lineno:
                continue
            line = lines[old.lineno - 1]
            text = line[: old.col_offset] + new.encode() + line[old.end_col_offset :]
            if text == line or (old.lineno, text.decode()) in mutants:
                continue
            # A number alone would not tell a reader which one is meant.
            is_bare = isinstance(node, ast.Constant) and _is_one_line(parent)
            shown = parent if is_bare else old
            start, end = shown.col_offset, shown.end_col_offset
            after = text[start : end + len(text) - len(line)]
            change = f"{line[start:end].decode()} => {after.decode()}"
            seen[scope, change] += 1
            if seen[scope, change] > 1:
                change += f" #{seen[scope, change]}"
            mutants[old.lineno, text.decode()] = Mutant(
                file, scope, change, old.lineno, text.decode()
            )
    return list(mutants.values())


def _is_one_line(node: ast.AST) -> bool:
    return hasattr(node, "lineno") and node.lineno == node.end_lineno


def _walk(parent: ast.AST, scope: str) -> Iterator[tuple[str, ast.AST, ast.AST]]:
    """Yield (scope, parent, node) for each AST node that may be mutated."""
    if isinstance(parent, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        scope = f"{scope}.{parent.name}".lstrip(".")
    for field, value in ast.iter_fields(parent):
        if field in UNCHANGED_FIELDS or (field == "keywords" and isinstance(parent, ast.ClassDef)):
            continue
        for node in value if isinstance(value, list) else [value]:
            if isinstance(node, ast.AST) and not _is_left_alone(node):
                yield scope, parent, node
                yield from _walk(node, scope)


def _is_left_alone(node: ast.AST) -> bool:
    match node:
        case ast.JoinedStr() | ast.pattern() | ast.If(test=ast.Name(id="TYPE_CHECKING")):
            return True
        case ast.Assign(targets=[ast.Name(id="__slots__")]) | ast.Expr(value=ast.Constant()):
            return True
        case ast.BinOp(op=ast.BitOr(), right=right):  # a union of types ends in a class or None
            return _CLASS.search(ast.unparse(right)) is not None
    return False


def _list_changes(node: ast.AST) -> Iterator[Change]:
    yield from _change_condition(node)
    yield from _change_operator(node)
    yield from _change_value(node)
    yield from _remove_statement(node)


def _change_condition(node: ast.AST) -> Iterator[Change]:
    match node:
        case ast.If(test=test):
            yield test, "False"
        case ast.IfExp(test=test):
            yield from ((test, "True"), (test, "False"))
        case ast.comprehension(ifs=tests):
            yield from ((test, "True") for test in tests)
        case ast.match_case(guard=ast.expr() as guard):
            yield guard, "True"
        case ast.BoolOp(op=operator, values=operands):
            yield from ((term, str(isinstance(operator, ast.And))) for term in operands)
        case ast.UnaryOp(op=ast.Not(), operand=operand):
            yield node, f"bool({ast.unparse(operand)})"


def _change_operator(node: ast.AST) -> Iterator[Change]:
    match node:
        case ast.Compare(ops=operators):
            for at, operator in enumerate(operators):
                for other in OPERATORS[type(operator)]:
                    changed = copy.copy(node)
                    changed.ops = [*operators[:at], other(), *operators[at + 1 :]]
                    yield node, ast.unparse(changed)
        case ast.BinOp(op=operator) | ast.AugAssign(op=operator):
            for other in OPERATORS.get(type(operator), ()):
                changed = copy.copy(node)
                changed.op = other()
                yield node, ast.unparse(changed)
        case ast.Call(func=ast.Name(id=name) as function) if name in OPPOSITES:
            yield function, OPPOSITES[name]


def _change_value(node: ast.AST) -> Iterator[Change]:
    match node:
        case ast.Constant(value=bool(value)):
            yield node, str(not value)
        case ast.Constant(value=int(value) | float(value)):
            yield node, str(value + 1)
        case ast.Set(elts=[_, _, *_]) | ast.Assign(value=ast.Tuple(), targets=[ast.Name()]):
            table = node.value if isinstance(node, ast.Assign) else node
            for entry in table.elts:
                if isinstance(entry, ast.Name | ast.Attribute):
                    changed = copy.copy(table)
                    changed.elts = [other for other in table.elts if other is not entry]
                    yield table, ast.unparse(changed)


def _remove_statement(node: ast.AST) -> Iterator[Change]:
    match node:
        case ast.Expr() | ast.Raise() | ast.AugAssign() | ast.Delete():
            yield node, "pass"
        case ast.Assign(targets=[ast.Attribute() | ast.Subscript()]):
            yield node, "pass"
