"""Finds the commands that the product's messages mention, and checks them with the real parsers.

A command may be written as a string or as a list of words. A part that is only known at run time
becomes a placeholder (`HOLE`), which may be a value, a command's name, or empty.
"""

import argparse
import ast
import fnmatch
import functools
import io
import itertools
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import NamedTuple

import jinja2

from tools.docs_commands import agent_parsers, operator_parsers

HOLE = "\N{WHITE SQUARE}"
PROGRAMS = ("strongroom", "strongroom-agent")

_SHIPPED = (
    *("agent", "cluster", "lab", "packaging/small-cluster", "packaging/systemd"),
    *("docker-compose.yml", "Dockerfile"),
)
_PROGRAM = r"strongroom(?:-agent)?"
_QUOTED = re.compile(r"(?:`|<code>)(?:sudo )?([^`]+?)\\?(?:`|</code>)")
_UNQUOTED = re.compile(
    rf"(?:^[ \t]*|[:|$!] +|\b(?:sudo|if|run|with|then) |\$\(|bin/|\")({_PROGRAM} +(?:[^`\n])+)",
    re.MULTILINE,
)
_END = re.compile(r" \d?[<|&#(]| ?\d?>|[;)]|[,.:](?: |$)|  |\"(?:,|$)")
"""Where a command ends: shell syntax, punctuation, or the next column."""
_INSERTION = re.compile(r"\{\{.*?\}\}|\"?\$\(.*?\)\"?|\$\{.*?\}|\$[\w@]+|\{\w*\}|%\(\w+\)s|\.\.\.")
_PLACEHOLDER = re.compile(rf"{HOLE}|\b[A-Z][A-Z_]*\b")
_ORDER = re.compile(r"\b(?:run|type|use)\s+$", re.IGNORECASE)


class MentionedCommand(NamedTuple):
    """A Strongroom command that a file mentions.

    `is_to_type` means that users should run it as written, so it must have all required arguments.
    """

    place: str
    words: tuple[str, ...]
    is_to_type: bool


def list_shipped_files(root: Path) -> Iterator[Path]:
    """Yield the code, templates, texts and scripts of the product."""
    for top in _SHIPPED:
        for file in (root / top, *(root / top).rglob("*")):
            if file.is_file() and "__pycache__" not in file.parts:
                yield file


def split_command(text: str) -> tuple[str, ...]:
    """Return the words of a command; the brackets around optional words are dropped."""
    text = re.sub(r"\[(--[^\]]*)\]", r"\1", text)
    try:
        return tuple(shlex.split(text))
    except ValueError:  # the quote of the surrounding text
        return tuple(text.replace('"', "").replace("'", "").split())


@functools.cache
def list_operator_commands() -> dict[tuple[str, ...], argparse.ArgumentParser]:
    """Return the parser of each command of `strongroom` that runs something, by its words."""
    verbs = (verb for top, _ in operator_parsers() for verb in (top, *_walk_subparsers(top)))
    return {tuple(verb.prog.split()[1:]): verb for verb in verbs if verb.get_default("run")}


def find_parser(words: Sequence[str]) -> argparse.ArgumentParser | None:
    """Return the parser of the command whose arguments are `words`, or None if there is none."""
    found = (list_operator_commands().get(tuple(words[:length])) for length in (3, 2, 1))
    return next(filter(None, found), None)


def needs_cluster(words: Sequence[str]) -> bool:
    """Return whether the command whose arguments are `words` connects through a context."""
    parser = find_parser(words)
    action = parser and parser._option_string_actions.get("--context")
    return bool(action) and "to use" in action.help  # others create the context that they name


class CommandChecker:
    """Finds commands in files, and checks them with the real parsers, allowing placeholders."""

    def __init__(self) -> None:
        parsers = [parser for parser, _ in (*operator_parsers(), *agent_parsers())]
        self._parsers = {tuple(parser.prog.split()): parser for parser in parsers}
        verbs = [verb for parser in parsers for verb in (*_walk_subparsers(parser), parser)]
        self._names = {tuple(verb.prog.split()): [*verb._option_string_actions] for verb in verbs}
        actions = [action for verb in verbs for action in verb._actions]
        groups = [group for verb in verbs for group in verb._mutually_exclusive_groups]
        self._required = [part for part in (*actions, *groups) if part.required]
        for action in actions:
            if not isinstance(action, argparse._SubParsersAction) and (
                action.type or action.choices
            ):
                action.type = _allow_placeholders(action.type or str, action.choices)

    def find(self, file: Path) -> Iterator[MentionedCommand]:
        """Yield the Strongroom commands that a file mentions."""
        source = file.read_text(errors="replace")
        if file.suffix == ".py":
            yield from self._find_in_code(file, source)
            return
        if file.suffix == ".html":
            for call in (
                jinja2.Environment(autoescape=True).parse(source).find_all(jinja2.nodes.Call)
            ):
                if getattr(call.node, "name", "") == "command":
                    words = [str(getattr(word, "value", HOLE)) for word in call.args]
                    yield MentionedCommand(
                        f"{file}:{call.lineno}", ("strongroom", *words), is_to_type=True
                    )
        yield from self._find_in_text(str(file), re.sub(r" *\\\n *", " ", source))

    def _find_in_code(self, file: Path, source: str) -> Iterator[MentionedCommand]:
        pending: list[ast.AST] = [ast.parse(source)]
        while pending:
            node = pending.pop()
            if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
                continue  # a docstring
            if "strongroom" in (text := _render(node)) or "`" in text:
                yield from self._find_in_text(f"{file}:{node.lineno}", text)
                pending += _list_insertions(node)
                continue
            pending += ast.iter_child_nodes(node)
            if isinstance(node, ast.Call | ast.List | ast.Tuple):
                parts = node.args if isinstance(node, ast.Call) else node.elts
                # What follows `*flags` may be the value of the last of them.
                known = itertools.takewhile(lambda part: type(part) is not ast.Starred, parts)
                if words := self._find_in_words([_render(part) for part in known] + [HOLE]):
                    yield MentionedCommand(f"{file}:{node.lineno}", words, is_to_type=False)

    def _find_in_text(self, place: str, text: str) -> Iterator[MentionedCommand]:
        text = _INSERTION.sub(HOLE, text)
        for found in _QUOTED.finditer(text):
            words = split_command(re.split(r" \d?[<>|&]", found[1])[0])
            if len(words) > 1 and words[0] in PROGRAMS:
                yield MentionedCommand(
                    place, words, _ORDER.search(text[: found.start()]) is not None
                )
            elif words := self._find_in_words(words):
                yield MentionedCommand(place, words, is_to_type=False)
        for found in _UNQUOTED.finditer(_QUOTED.sub("", text)):
            if len(words := split_command(_END.split(found[1])[0])) > 1:
                yield MentionedCommand(place, words, is_to_type=True)

    def _find_in_words(self, words: Sequence[str]) -> tuple[str, ...]:
        """Return `words` from the first known Strongroom command on, or () if there is none."""
        for at in range(len(words) - 1):
            if tuple(words[at : at + 2]) in self._names:
                return tuple(words[at:])
            if ("strongroom", *words[at : at + 2]) in self._names:
                return ("strongroom", *words[at:])
        return ()

    def check(self, command: MentionedCommand) -> str:
        """Return a command's parse error, or "" if its placeholders can be filled validly."""
        # A command without values, as in "use `strongroom secret update --overlap`", is no line.
        is_line = command.words not in self._names and not command.words[-1].startswith("--")
        for part in self._required:
            part.required = is_line and command.is_to_type
        reasons = []
        for words in self._fill_holes(command.words if is_line else (*command.words, HOLE)):
            if not (reason := self._parse(words)):
                return ""
            reasons.append(reason)
        return reasons[0] if reasons else "unknown command"

    def _fill_holes(self, words: Sequence[str]) -> Iterator[list[str]]:
        # `unlock{flags}` ends with more words, or with none.
        words = [re.sub(rf"^([a-z-]*[a-z]|{HOLE}){HOLE}+$", r"\1", word) for word in words]
        for name, flags in self._names.items():
            pairs = zip(words, name, strict=False)
            if len(words) >= len(name) and all(word in {own, HOLE} for word, own in pairs):
                if name[1] == "dev" != words[1]:
                    continue  # it takes any words
                options = [_list_fillings(word, flags) for word in words[len(name) :]]
                for rest in itertools.product(*options):
                    yield [*name, *filter(None, rest)]
        if words[1] in {"help", "--help", "--version"}:
            yield ["strongroom", "status", "--help"]

    def _parse(self, words: Sequence[str]) -> str:
        parser, errors = self._parsers[words[0], words[1]], io.StringIO()
        for subparser in (parser, *_walk_subparsers(parser)):
            subparser._again = False
        try:
            with redirect_stderr(errors), redirect_stdout(io.StringIO()):
                _, extra = parser.parse_known_args(words[2:])
        except SystemExit as ending:
            return errors.getvalue().strip().splitlines()[-1] if ending.code else ""
        return f"does not take {extra[0]}" if extra else ""


def _list_fillings(word: str, flags: Sequence[str]) -> list[str]:
    if word.startswith("--") and HOLE in word.partition("=")[0]:
        return fnmatch.filter(flags, word.replace(HOLE, "*")) or [word]
    return [word, ""] if word == HOLE else [word]


def _walk_subparsers(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for verb in action.choices.values():
                yield verb
                yield from _walk_subparsers(verb)


def _allow_placeholders(read: Callable[[str], object], choices) -> Callable[[str], object]:
    def read_unless_placeholder(text: str) -> object:
        if not _PLACEHOLDER.search(text):
            return read(text)
        return next(iter(choices)) if choices else (text, text)  # also serves as a label

    return read_unless_placeholder


def _render(node: ast.AST) -> str:
    """Return the text of a string expression, with `HOLE` for each part that is not a literal."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts):
            return "".join(map(_render, parts))
        case ast.BinOp(left=left, op=ast.Add(), right=right):
            return _render(left) + _render(right)
    return HOLE


def _list_insertions(node: ast.AST) -> list[ast.AST]:
    """Return the non-literal parts of a string expression, which may mention commands too."""
    if isinstance(node, ast.JoinedStr) or isinstance(getattr(node, "op", None), ast.Add):
        return [inner for part in ast.iter_child_nodes(node) for inner in _list_insertions(part)]
    return [] if isinstance(node, ast.Constant) else [node]
