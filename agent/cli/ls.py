"""`strongroom-agent ls`: lists the secrets that the calling service may read."""

import argparse
import json

from strongroom.agent.cli.get import add_socket_argument
from strongroom.agent.cli.workload import CallFailed, ask
from strongroom.agent.output import print_result


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the flags of `ls`."""
    parser.add_argument(
        "--format",
        choices=("table", "json"),
        default="table",
        help="output format (default: table)",
    )
    parser.add_argument("-q", "--quiet", action="store_true", help="print names only")
    add_socket_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    """Print the name, file name and version of each of the service's secrets, but no values."""
    try:
        rows = json.loads(ask(arguments.socket, "ls"))
    except CallFailed as failure:
        return failure.exit_code
    if arguments.format == "json":
        return print_result(json.dumps(rows) + "\n")
    if arguments.quiet:
        return print_result("\n".join(str(row["name"]) for row in rows) + "\n")
    return print_result(format_table(rows) + "\n")


def format_table(rows: list[dict[str, object]]) -> str:
    """Format `rows` as a text table with aligned columns. The `name` column comes first."""
    columns = list(dict.fromkeys(["name", *(key for row in rows for key in row)]))
    lines = [[column.upper() for column in columns]]
    lines += [[str(row.get(column, "")) for column in columns] for row in rows]
    widths = [max(len(line[i]) for line in lines) for i in range(len(columns))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()
        for line in lines
    )
