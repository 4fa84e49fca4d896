"""`strongroom ca`: lists the certificate authorities, and replaces them."""

import time
from argparse import Namespace
from typing import Final

from strongroom.cluster.cli.arguments import Parser, Verbs, set_api_handler
from strongroom.cluster.cli.backup_advice import ask_for_backup
from strongroom.cluster.client import output
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.protocol.api import authorities as api
from strongroom.cluster.protocol.errors import NotFound, Unavailable

_STEPS: Final = {
    "workload": (
        "services learn to trust the new authority",
        "services get certificates of the new authority",
        "services stop trusting the old authority",
    ),
    "control": (
        "managers, nodes and operators learn to trust the new authority",
        "managers, nodes and operators get certificates of the new authority",
        "managers, nodes and operators stop trusting the old authority",
    ),
}
POLL_S: Final = 1.0
NAMED_AFTER_S: Final = 15.0
"""After this time in one step, those that it waits for are named."""
_NAMED: Final = 10


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom ca`."""
    verbs = Verbs(parser)
    ls = verbs.add_parser("ls", help="list the certificate authorities")
    set_api_handler(ls, _list)
    rotate = verbs.add_parser(
        "rotate",
        help="replace a certificate authority, for example after its key may have leaked",
        description="Every certificate is reissued by the new authority, and then the old "
        "authority is no longer trusted. No request fails during the rotation. "
        "Rotating the workload authority takes a few minutes, or up to three times "
        "the --service-ttl of `strongroom init` if a node is down or runs an agent of "
        "an earlier release. Rotating the control authority waits until every node "
        "and operator has renewed its certificate. Operators renew by running any "
        "command. Remove nodes and operators that will not return. If this command is "
        "interrupted, the rotation continues; run the command again to watch its "
        "progress.",
    )
    rotate.add_argument(
        "authority",
        choices=("control", "workload"),
        help="control signs the certificates of managers, nodes and operators; workload signs the "
        "certificates of services",
    )
    rotate.add_switch("--detach", help="do not wait until the rotation has finished")
    set_api_handler(rotate, _rotate)


def _list(args: Namespace) -> None:
    rows = connect(args).send(api.list_authorities())["authorities"]
    output.print_rows(args, rows, _COLUMNS, lambda row: row.get("id"))


def _rotate(args: Namespace) -> int:
    connection = connect(args)
    response = connection.send(api.rotate_authority(args.authority))
    if args.detach:
        output.print_result(
            args,
            response,
            "the managers are replacing the authority; see `strongroom ca ls`",
            name=response.get("id"),
        )
        ask_for_backup(args, connection, is_finished=False)
        return output.ExitCode.DONE
    tells = args.format == "table" and not args.quiet
    if tells and not response.get("started"):
        output.say("it is being replaced already")
    try:
        _follow(connection, args.authority, response["id"], tells=tells)
    except KeyboardInterrupt:
        return output.complain(
            "interrupted; the managers continue, and `strongroom ca ls` shows their progress",
            output.ExitCode.INTERRUPTED,
        )
    done = f"the new {args.authority} authority alone is trusted; the old one's key is deleted"
    output.print_result(args, response, done, name=response.get("id"))
    ask_for_backup(args, connection)
    return output.ExitCode.DONE


def _follow(connection: Connection, role: str, authority: str, *, tells: bool) -> None:
    """Wait until the new authority has replaced the old one, and print the progress."""
    clock, step, since_s, named = connection.clock, None, 0.0, False
    while True:
        try:
            rows = connection.send(api.list_authorities())["authorities"]
        except (Unavailable, TimeoutError):
            connection.report_outage()
            time.sleep(POLL_S)
            continue
        row = next((one for one in rows if one.get("id") == authority), None)
        if row is None:
            raise NotFound("another rotation has replaced this authority; see `strongroom ca ls`")
        if (current := row.get("step")) is None:
            output.clear_progress()
            return
        if current != step:
            step, since_s, named = current, clock.monotonic_s(), False
            if tells:
                output.say(f"step {_step(row)}: {_STEPS[role][current - 1]}")
        waits_for = _waits_for(row)
        if waits_for and not named and clock.monotonic_s() - since_s >= NAMED_AFTER_S:
            named = True
            output.warn(f"waiting for {waits_for}; {_way_on(row)}")
        if tells:
            output.show_progress(f"waiting for {waits_for or 'applications to load their files'}")
        time.sleep(POLL_S)


def _step(row: api.AuthorityState) -> str:
    return "" if row.get("step") is None else f"{row['step']} of {row.get('steps')}"


def _way_on(row: api.AuthorityState) -> str:
    """Return how the rotation continues without those that it waits for."""
    if row.get("waits_for_admission"):
        return (
            "nodes of the restored backup await admission; run `strongroom node admit NAME` or "
            "`node trust NAME`, or remove them with `node rm NAME`"
        )
    if row.get("step_ends_at") is None:
        return (
            "start their agents, or have the operators run any command; the old authority stays "
            "trusted until each of them has renewed or is removed with `strongroom node rm` or "
            "`operator rm`"
        )
    ends_at = output.cell(row["step_ends_at"])
    return f"their old certificates expire by {ends_at}, and then it continues without them"


def _waits_for(row: api.AuthorityState) -> str:
    """Return whom a step waits for, with the services of nodes."""
    waiting = row["waiting"] if row.get("waiting") else []
    named = [
        f"{output.cell(one.get('kind'))} {output.cell(one.get('name'))}"
        + (f" ({output.cell(one['services'])})" if one.get("services") else "")
        for one in waiting
    ]
    more = [f"{len(named) - _NAMED} more"] if len(named) > _NAMED else []
    return ", ".join([*named[:_NAMED], *more])


_COLUMNS: output.Columns[api.AuthorityState] = (
    ("ROLE", lambda row: row.get("role")),
    ("SIGNS", lambda row: row.get("signs")),
    ("EXPIRES", lambda row: row.get("expires_at")),
    ("STEP", _step),
    ("WAITS FOR", _waits_for),
)
