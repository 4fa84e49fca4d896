"""Shows which containers would lose their files, and asks the operator for confirmation.

It is used before an image signature is withdrawn or a signing policy is changed.
"""

import sys
from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from strongroom.cluster.client.cluster_flag import add_flag
from strongroom.cluster.client.output import cell, print_json, say
from strongroom.cluster.protocol.api import signing as api
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.printable import printable, quote_as_text

NO_IMPACT: Final = "by the nodes' last reports, no running container has an affected image"


def name_services(preview: api.Impact) -> str:
    """Return the comma-separated names of the services in `preview` that run on some node."""
    placed = (service for service in preview["services"] if service.get("nodes"))
    return ", ".join(service["name"] for service in placed)


def describe_impact(preview: api.Impact) -> list[str]:
    """Return lines that name the containers and nodes that may lose files through a change.

    If the operator is not allowed to see a service, it is counted but not named.
    """
    lines = [line for service in preview["services"] for line in _describe_service(service)]
    if hidden := preview["hidden_services"]:
        lines.append(f"services that you may not view are affected too: {hidden}")
    return lines


def _describe_service(service: api.AffectedService) -> Iterator[str]:
    name = service["name"]
    for container in service["containers"]:
        outcome = "loses its files" if container.get("loses_files") else "may lose its files"
        reason = "" if container.get("loses_files") else " (its node did not report the image)"
        yield quote_as_text(
            f"service {name}: container {cell(container.get('container'))} "
            f"on {cell(container.get('node'))} "
            f"{outcome} in volume {cell(container.get('volume'))}{reason}"
        )
    if service.get("unsupported_nodes"):
        yield (
            f"service {name} leaves these nodes, whose agents cannot check images: "
            f"{cell(service['unsupported_nodes'])}"
        )


def print_preview(args: Namespace, preview: Mapping[str, object], lines: Sequence[str]) -> None:
    """Print the result of `--dry-run`."""
    if args.format == "json":
        print_json(preview)
        return
    for line in (*lines, "nothing was changed (--dry-run)"):
        say(line)


def confirm(args: Namespace, lines: Sequence[str], question: str) -> None:
    """Print `lines` on standard error and ask `question`, unless `--yes` gives the answer.

    Raises InvalidRequest if the operator does not agree.
    """
    sys.stderr.write("".join(f"{printable(add_flag(line))}\n" for line in lines))
    if args.yes:
        return
    if not sys.stdin.isatty():
        raise InvalidRequest("nothing was changed; to agree without a terminal, add --yes")
    sys.stderr.write(f"{question} [y/N] ")
    sys.stderr.flush()
    if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
        raise InvalidRequest("nothing was changed; to agree, run the command again and type y")
