"""`strongroom compose`: lets `docker compose up` declare a service and wait for its files.

Compose 2.36 or later runs this command for services with `provider: {type: strongroom}`. It first
calls `metadata`, and then `up` or `down` with the compose file's options as flags. Compose discards
standard error, and reads one JSON object from each line of standard output. So all messages for the
user are written to standard output as JSON. Source: the page "extension" in the docs of
docker/compose.

The command uses the operator's saved context on this machine. A compose file may choose the secrets
of its containers, but must not control what runs on nodes. So there is no option to set a service's
commands or Unix account.

The label `compose` records which compose project created a service. Any operator can set that
label, so it does not prove ownership. Only the service's other labels show which team owns it.
"""

import io
import json
import socket
import sys
from argparse import ArgumentTypeError, Namespace
from collections.abc import Callable, Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout
from typing import Final, TextIO

from strongroom.cluster.cli.services.service_spec import config_reference, reference
from strongroom.cluster.cli.services.service_volume import require_sources
from strongroom.cluster.cli.shared.arguments import (
    DEFAULT_TIMEOUT_S,
    Parser,
    Verbs,
    duration,
    label,
)
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.output import ExitCode, cell, complain, say
from strongroom.cluster.client.service_changes import update_request
from strongroom.cluster.features.adopt.waiting import await_files
from strongroom.cluster.features.imports import ownership
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import services as api
from strongroom.cluster.protocol.api.nodes import inspect_node
from strongroom.cluster.protocol.api.service_specs import ServiceDraft
from strongroom.cluster.protocol.ids import check_service_name

LABEL: Final = "compose"
"""The key of the label on services created by `compose up`. The label's value is PROJECT@NODE."""

_SERVICE: Final = ("service", "the service's name in Strongroom, as in `driver_opts` of the volume")
_NODE: Final = ("node", "this machine's name in Strongroom (default: its host name)")
_LABELS: Final = ("label", "KEY=VALUE, such as your team's; may be a list")
_UP: Final = (
    _SERVICE,
    _NODE,
    ("secret", "NAME or source=NAME,target=FILE; may be a list"),
    ("config", "NAME or source=NAME,target=FILE; may be a list"),
    _LABELS,
    ("timeout", "how long to wait for the files (default: 30s)"),
)
_DOWN: Final = (_SERVICE, _NODE, _LABELS)


def add_commands(parser: Parser) -> None:
    """Add the subcommands of `strongroom compose`: `adopt`, `metadata`, `up` and `down`."""
    from strongroom.cluster.features.adopt.flags import add_adopt

    parser.add_argument(
        "--project-name", default="", metavar="NAME", help="the name of the compose project"
    )
    verbs = Verbs(parser)
    add_adopt(verbs)
    metadata = verbs.add_parser("metadata", help="print the options that a compose file may set")
    metadata.set_defaults(run=_print_metadata)
    for name, help_text, options, act in (
        ("up", "create or update the service, and wait until its files are on this node", _UP, _up),
        ("down", "remove the service if `up` created it", _DOWN, _down),
    ):
        verb = verbs.add_parser(
            name,
            help=help_text,
            description="Docker Compose runs this command for a `provider` of type strongroom, "
            "and passes its options as flags: a list becomes a repeated flag. --service is "
            "required. See docs/how-to/compose.md.",
        )
        for option, description in options:
            # Read by `act`: nobody sees an error of argparse.
            verb.add_repeatable(f"--{option}", metavar="VALUE", help=description)
        verb.add_argument(
            "compose_service", metavar="SERVICE", help="the service's name in the compose file"
        )
        verb.set_defaults(run=_run_with_compose_messages, act=act)


def _print_metadata(_args: Namespace) -> None:
    def describe_options(options: Sequence[tuple[str, str]]) -> dict[str, object]:
        parameters = [
            {"name": name, "description": text, "required": name == "service", "type": "string"}
            for name, text in options
        ]
        return {"parameters": parameters}

    description = "Gives containers the secrets of a Strongroom service"
    content = {
        "description": description,
        "up": describe_options(_UP),
        "down": describe_options(_DOWN),
    }
    sys.stdout.write(f"{json.dumps(content)}\n")


class _Messages(io.TextIOBase):
    """A text stream that converts each line into a JSON message for docker compose.

    Compose stops reading after the first message of type "error".
    """

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._begun = ""

    def write(self, text: str) -> int:
        *lines, self._begun = f"{self._begun}{text}".split("\n")
        for line in lines:
            error = line.removeprefix("strongroom: error: ")
            kind = "info" if error == line else "error"
            message = error.removeprefix("strongroom: ")
            self._out.write(f"{json.dumps({'type': kind, 'message': message})}\n")
            self._out.flush()
        return len(text)


def _run_with_compose_messages(args: Namespace) -> int:
    """Run the subcommand in `args`, and print its output and errors as compose's JSON messages."""
    act: Callable[[Namespace], int] = args.act
    messages = _Messages(sys.stdout)
    with redirect_stdout(messages), redirect_stderr(messages):
        try:
            return act(args)
        except ArgumentTypeError as error:
            return complain(f"an option of the provider {error}", ExitCode.USAGE)
        except Exception as error:  # noqa: BLE001  # the top level: compose shows messages alone
            from strongroom.cluster.client.failures import explain

            return explain(error)


def _up(args: Namespace) -> int:
    name, node, owner = _read_names(args)
    timeout_s = duration(args.timeout[-1]) if args.timeout else DEFAULT_TIMEOUT_S
    # Compose passes lists in random order; sorted, the same file always gives the same spec.
    references = [*map(reference, sorted(args.secret)), *map(config_reference, sorted(args.config))]
    labels = dict(map(label, args.label))
    wanted = ServiceDraft(
        name=name,
        references=references,
        constraints=[f"node.name=={node}"],
        labels={**labels, LABEL: owner},
    )
    try:
        connection = connect(args)
    except errors.NotFound as error:
        flags = " ".join(f"--secret {secret}" for secret in sorted(args.secret))
        raise errors.NotFound(
            f"{error.message}; or leave the provider out, and have an operator run `strongroom "
            f"service create {name} {flags} --constraint node.name=={node} --volume`"
        ) from None
    found = _find_service(connection, name)
    if found is None:
        _require_node(connection, node)
        require_sources(connection, references)
        spec_number = connection.send(api.create_service(body=wanted))["spec_number"]
        say(f"service {name} created")
    elif references or _get_owner(found) == owner:
        if _get_owner(found) != owner:
            raise errors.AlreadyExists(_explain_other_owner(found, owner))
        _refuse_foreign(name, _explain_foreign(connection, found, labels))
        require_sources(connection, references)
        if refusal := ownership.explain_commands(name, found["spec"], references):
            raise errors.AlreadyExists(refusal)
        spec_number = _update(connection, found, wanted)["spec_number"]
    else:
        _refuse_foreign(name, ownership.explain_lacking_labels(found["spec"]["labels"], labels))
        spec_number = found["spec_number"]
    return await_files(connection, name, node, spec_number, timeout_s)


def _down(args: Namespace) -> None:
    name, node, owner = _read_names(args)
    connection = connect(args)
    found = _find_service(connection, name)
    if found is None:
        say(f"there is no service {name}, so nothing is removed")
        return
    if other := _other_node(found, owner):
        say(
            f"service {name} was created by this project on {other}, and stays as it is; "
            f"`strongroom service rm {name}` removes it"
        )
        return
    if _get_owner(found) != owner:
        say(f"service {name} was not created by this project on {node}, and stays as it is")
        return
    if reason := _explain_foreign(connection, found, dict(map(label, args.label))):
        say(
            f"service {name} {reason}, and stays as it is; "
            f"`strongroom service rm {name}` removes it"
        )
        return
    connection.send(api.remove_service(name))
    say(f"service {name} removed")


def _explain_foreign(connection: Connection, service: api.Service, given: Mapping[str, str]) -> str:
    """Explain why `service` might not belong to the user's team, or return "".

    `given` has the labels from the user's compose file. There are two signs of a different owner:

    - A label of the service conflicts with `given`.
    - The service has a label that grants access, and `given` lacks that label.
    """
    present = {key: value for key, value in service["spec"]["labels"].items() if key != LABEL}
    if conflict := ownership.explain_conflicting_labels(present, given):
        return conflict
    others = {key: value for key, value in present.items() if key not in given}
    if others:
        owning = connection.send(api.inspect_service(service["name"]))["owner_labels"]
        others = {key: value for key, value in others.items() if key in owning}
    return f"has the label {cell(others)}, which the compose file does not give" if others else ""


def _refuse_foreign(name: str, reason: str) -> None:
    if reason:
        raise errors.AlreadyExists(
            f"service {name} {reason}, so it may be another team's: choose another name; if it is "
            "yours, give its labels in the option `label`, or change them with `strongroom service "
            f"update {name}`"
        )


def _read_names(args: Namespace) -> tuple[str, str, str]:
    """Return (service name, node name, "PROJECT@NODE") from the command-line arguments."""
    name = check_service_name(args.service[-1] if args.service else "")
    node = args.node[-1] if args.node else socket.gethostname()
    return name, node, f"{args.project_name}@{node}"


def _find_service(connection: Connection, name: str) -> api.Service | None:
    """Return the service with this name, or None if the operator sees no such service."""
    found = [
        service for page in connection.pages(api.list_services()) for service in page["services"]
    ]
    return next((service for service in found if service.get("name") == name), None)


def _get_owner(service: api.Service) -> str | None:
    return service["spec"]["labels"].get(LABEL)


def _other_node(service: api.Service, owner: str) -> str:
    """If the same compose project created `service` on another node, return that node's name.

    `owner` identifies the current project and node, such as `shop@node1`. If `shop@node2` created
    the service, the result is `node2`. In all other cases, the result is "".
    """
    project, at, node = owner.partition("@")
    found_project, found_at, found_node = str(_get_owner(service)).partition("@")
    same = (found_project, found_at) == (project, at)
    return found_node if same and found_node != node else ""


def _explain_other_owner(service: api.Service, owner: str) -> str:
    """Return the error message for a `service` that `owner` (PROJECT@NODE) did not create."""
    name, other = service.get("name"), _other_node(service, owner)
    if other:
        return (
            f"service {name} was created by this project on {other}: choose another name, or run "
            f"`strongroom service rm {name}` first"
        )
    return (
        f"service {name} was not created by this project: choose another name, or leave out "
        "`secret` and `config` to use it as it is"
    )


def _require_node(connection: Connection, node: str) -> None:
    """Raise NodeNotFound if the cluster has no such node.

    The check is skipped for deployers, who are not allowed to inspect nodes.
    """
    try:
        connection.send(inspect_node(node))
    except errors.NotFound:
        raise errors.NodeNotFound(
            f"there is no node {node}: add `node` to the provider's options, with this machine's "
            "name in `strongroom node ls`"
        ) from None
    except errors.PermissionDenied:
        return


def _update(
    connection: Connection, service: api.Service, wanted: ServiceDraft
) -> api.ServiceChanged:
    """Apply the compose file's settings to a service, leaving its other settings unchanged."""
    response = connection.send(update_request(service, wanted))
    if not response.get("unchanged"):
        say(f"service {wanted.name} updated")
    return response
