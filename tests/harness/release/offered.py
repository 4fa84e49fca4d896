"""Lists the public interface from the code: flags, routes, fields, settings and error codes.

Compatibility tests compare these lists between releases.
"""

import dataclasses
from collections.abc import Iterator
from typing import Final, NamedTuple

from strongroom.agent.config import AgentConfig
from strongroom.cluster.api.openapi import openapi_document
from strongroom.cluster.config import Config
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.wire import EnvelopeKey
from tests.harness.components.applications import build_mocked_applications
from tools.docs_commands import actions_of, agent_parsers, leaves, operator_parsers

_EARLIER_NAMES: Final = {"NodeJoinRequest": "JoinRequest"}
"""The former names of renamed request schemas. These names are never sent over the wire."""


class InterfaceItem(NamedTuple):
    """A public flag, route, field, setting or error; `place` is its command, schema or program."""

    place: str
    name: str


InterfaceItems = Iterator[tuple[InterfaceItem, bool]]
"""Pairs of an interface item and whether that item is required."""


def list_flags() -> InterfaceItems:
    """Yield each flag of each command, and each of the flag's choices."""
    for parser, summary in (*operator_parsers(), *agent_parsers()):
        for leaf, _ in leaves(parser, summary):
            for flag, action in leaf._option_string_actions.items():  # also the hidden spellings
                yield InterfaceItem(leaf.prog, flag), action.required
                for choice in action.choices or ():
                    yield InterfaceItem(leaf.prog, f"{flag} {choice}"), False


def list_api_items() -> InterfaceItems:
    """Yield each API route, and each field of its bodies or of admin socket progress messages."""
    for application in build_mocked_applications().values():
        for route in application.routes:
            for method in getattr(route, "methods", None) or ["WebSocket"]:
                yield InterfaceItem("", f"{method} {route.path}"), False
    for name, schema in openapi_document()["components"]["schemas"].items():
        if "additionalProperties" in schema or name == "Step":
            for field in schema["properties"]:
                yield (
                    InterfaceItem(_EARLIER_NAMES.get(name, name), field),
                    field in schema["required"],
                )
    for field in EnvelopeKey.__struct_fields__:  # a pair in JSON, so the schema has no names
        yield InterfaceItem(EnvelopeKey.__name__, field), True


def list_settings() -> InterfaceItems:
    """Yield each setting, with its flag if it has one."""
    parsers = {leaf.prog: leaf for entry in operator_parsers() for leaf, _ in leaves(*entry)}
    parsers |= {parser.prog: parser for parser, _ in agent_parsers()}
    for place, config, program in (
        ("Manager", Config, "strongroom manager run"),
        ("Agent", AgentConfig, "strongroom-agent run"),
    ):
        known = {flag for action in actions_of(parsers[program]) for flag in action.option_strings}
        for field in dataclasses.fields(config):
            flag = f"--{field.name.replace('_', '-')}"
            mark = next(
                (f"`{entry}`" for entry in (flag, flag.removesuffix("s")) if entry in known), ""
            )
            yield (
                InterfaceItem(place, f"`{field.name}` | {mark}"),
                field.default is dataclasses.MISSING,
            )


def list_errors(cls: type[ClusterError] = ClusterError) -> InterfaceItems:
    """Yield each error's code, its HTTP status, and whether it is retryable."""
    for child in cls.__subclasses__():
        retryable = "yes" if child.retryable else "no"
        yield InterfaceItem("", f"`{child.code}` | {child.status} | {retryable}"), False
        yield from list_errors(child)


OFFERED: Final = {
    "cli.md": list_flags,
    "api.md": list_api_items,
    "config.md": list_settings,
    "errors.md": list_errors,
}
"""Maps each reference page to the function that lists its items."""
