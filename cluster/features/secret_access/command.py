"""`strongroom secret access`: who can get or change a secret, and by which grant."""

from argparse import Namespace

from strongroom.cluster.cli.shared.arguments import Verbs, set_api_handler
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.layouts import Columns, print_rows
from strongroom.cluster.client.output import cell, print_json, say, tell
from strongroom.cluster.protocol.api import access as api


def add_verbs(verbs: Verbs) -> None:
    """Add `secret access`."""
    access = verbs.add_parser(
        "access",
        help="show who can get or change a secret, and by which grant",
        description="Lists the operators and sign-on groups that can get the value or change the "
        "secret, and the services that have it. Whoever can give a secret to a service "
        "can get its value. For admins, auditors and those who control the secret.",
    )
    access.add_argument("name", metavar="NAME", help="the secret's name")
    set_api_handler(access, _show)


def _show(args: Namespace) -> None:
    found = connect(args).send(api.list_secret_access(args.name))
    if args.quiet:
        for name in dict.fromkeys(map(_who, found["access"])):
            say(name)
    elif args.format == "json":
        print_json(found)
    else:
        print_rows(args, found["access"], _COLUMNS)
        for service in found["services"]:
            nodes = ", ".join(service["nodes"]) or "no node"
            tell(args, f"service {service['name']} has it, on {nodes}")
        if found["other_services"]:
            say(f"services outside your labels that have it: {found['other_services']}")


def _who(way: api.Access) -> str:
    return f"group {way['name']}" if way["kind"] == "group" else way["name"]


def _source(way: api.Access) -> str:
    if way["team"]:
        group = f" (group {way['group']})" if way["group"] and way["kind"] != "group" else ""
        right = f"team {way['team']}{group}, grant {cell(way['labels'])}"
    else:
        right = "role admin" if way["by"] == "role" else f"deployer of {cell(way['labels'])}"
    if way["by"] != "service":
        return right
    return f"control of {'service ' + way['service'] if way['service'] else 'a service'}: {right}"


_COLUMNS: Columns[api.Access] = (
    ("WHO", _who),
    ("CAN", lambda way: "get, change" if way["can"] == "change" else "get"),
    ("THROUGH", _source),
    ("WAITS FOR", lambda way: way["waits_for"]),
)
