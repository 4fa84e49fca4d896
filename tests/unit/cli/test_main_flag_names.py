"""Checks that each `args.NAME` in the source is a declared flag, which mypy cannot check."""

import argparse
import ast
from pathlib import Path

from tools.docs_commands import agent_parsers, operator_parsers

ROOT = Path(__file__).parents[3]


def list_declared_names(parser):
    yield from parser._defaults
    for action in parser._actions:
        yield action.dest
        if isinstance(action, argparse._SubParsersAction):
            for verb in action.choices.values():
                yield from list_declared_names(verb)


def test_every_flag_that_a_command_reads_is_declared_in_a_parser():
    parsers = (*operator_parsers(), *agent_parsers())
    known = {name for parser, _ in parsers for name in list_declared_names(parser)}
    uses = [
        (path.relative_to(ROOT), node)
        for package in ("cluster", "agent")
        for path in (ROOT / package).rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute) and getattr(node.value, "id", "") == "args"
    ]
    known |= {node.attr for _, node in uses if isinstance(node.ctx, ast.Store)}
    unknown = [f"{path}:{node.lineno} {node.attr}" for path, node in uses if node.attr not in known]
    assert uses
    assert not unknown, " ".join(unknown)
