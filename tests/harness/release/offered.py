"""What today's programs offer to those written against them, read from the code.

Each thing has a place (command, body or program), and says whether it has to be given.
"""

import argparse
import dataclasses
from collections.abc import Iterator
from typing import Final, NamedTuple

from strongroom.agent.config import AgentConfig
from strongroom.cluster.api.openapi import openapi_document
from strongroom.cluster.config import Config
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.wire import EnvelopeKey
from tests.harness.components.applications import unconnected_applications
from tools.docs_commands import actions_of, agent_parsers, leaves, operator_parsers

_EARLIER_NAMES: Final = {"NodeJoinRequest": "JoinRequest"}
"""The names of bodies in the references of earlier releases; no request contains them."""


class Offered(NamedTuple):
    """One thing that a program may use."""

    place: str
    name: str


Found = Iterator[tuple[Offered, bool]]
"""With whether it has to be given."""


def flags() -> Found:
    """Yield each flag of each command, and each value that it takes one of."""
    for parser, summary in (*operator_parsers(), *agent_parsers()):
        for leaf, _ in leaves(parser, summary):
            for action in actions_of(leaf):
                yield from _of_flag(leaf.prog, action)


def _of_flag(place: str, action: argparse.Action) -> Found:
    for flag in action.option_strings:
        yield Offered(place, flag), action.required
        for choice in action.choices or ():
            yield Offered(place, f"{flag} {choice}"), False


def interface() -> Found:
    """Yield each route, and each field of a body or of a line of progress on the admin socket."""
    for application in unconnected_applications().values():
        for route in application.routes:
            for method in getattr(route, "methods", None) or ["WebSocket"]:
                yield Offered("", f"{method} {route.path}"), False
    for name, schema in openapi_document()["components"]["schemas"].items():
        if "additionalProperties" in schema or name == "Step":
            for field in schema["properties"]:
                yield Offered(_EARLIER_NAMES.get(name, name), field), field in schema["required"]
    for field in EnvelopeKey.__struct_fields__:  # a pair in JSON, so the schema has no names
        yield Offered(EnvelopeKey.__name__, field), True


def settings() -> Found:
    """Yield each setting, with its flag if it has one."""
    parsers = {leaf.prog: leaf for one in operator_parsers() for leaf, _ in leaves(*one)}
    parsers |= {parser.prog: parser for parser, _ in agent_parsers()}
    for place, config, program in (
        ("Manager", Config, "strongroom manager run"),
        ("Agent", AgentConfig, "strongroom-agent run"),
    ):
        known = {flag for action in actions_of(parsers[program]) for flag in action.option_strings}
        for field in dataclasses.fields(config):
            flag = f"--{field.name.replace('_', '-')}"
            mark = next((f"`{one}`" for one in (flag, flag.removesuffix("s")) if one in known), "")
            yield Offered(place, f"`{field.name}` | {mark}"), field.default is dataclasses.MISSING


def errors(cls: type[ClusterError] = ClusterError) -> Found:
    """Yield the code of each error with its HTTP status, and whether it may go away by itself."""
    for child in cls.__subclasses__():
        retryable = "yes" if child.retryable else "no"
        yield Offered("", f"`{child.code}` | {child.status} | {retryable}"), False
        yield from errors(child)


OFFERED: Final = {
    "cli.md": flags, "api.md": interface, "config.md": settings, "errors.md": errors,
}  # fmt: skip
"""By the page of the reference of 0.1.0 that lists the same."""
