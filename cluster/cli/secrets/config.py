"""`strongroom config`: manages configs, the non-secret files that services receive."""

import sys
from argparse import Namespace
from base64 import b64decode
from binascii import Error as NotBase64
from functools import partial

from strongroom.cluster.cli.shared import arguments, bulk, inspecting
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.credentials import read_value
from strongroom.cluster.client.layouts import Columns, print_object, print_rows
from strongroom.cluster.client.output import print_result, say
from strongroom.cluster.protocol.api import configs as api
from strongroom.cluster.protocol.errors import InvalidRequest, MalformedMessage
from strongroom.cluster.protocol.printable import printable
from strongroom.cluster.protocol.text import refuse_nul_bytes

_COLUMNS: Columns[api.Config] = (
    ("NAME", lambda config: config.get("name")),
    ("SIZE", lambda config: config.get("size")),
    ("USED BY", bulk.usage_cell),
    ("LABELS", lambda config: config.get("labels")),
    ("CREATED", lambda config: config.get("created_at")),
    ("UPDATED", lambda config: config.get("updated_at")),
)
_DRIVER = "golang"
"""The only valid value of `--template-driver`.

Docker Swarm's name for its template language, of which Strongroom supports a subset.
"""


def add_commands(parser: arguments.Parser) -> None:
    """Add the verbs of `strongroom config`."""
    verbs = arguments.Verbs(parser)

    create = verbs.add_parser(
        "create",
        help="store a new config",
        description="The content is read from FILE or from standard input. It cannot be changed "
        "later: for new content, create a new config. Put confidential content into a "
        "secret.",
    )
    create.add_argument("name", metavar="NAME", help="a name for the new config")
    create.add_argument(
        "file",
        metavar="FILE",
        nargs="?",
        help="file with the content; - or omitted: standard input",
    )
    arguments.add_labels(create)
    create.add_argument(
        "--template",
        dest="template_driver",
        action="store_const",
        const=_DRIVER,
        help='treat the content as a template: each node replaces {{ secret "NAME" }} with that '
        'secret of the service; {{ secret "NAME" | json }} also escapes the value for a '
        'file format; `| field "KEY"` (of a JSON value), `| base64` and `| base64-decode` can come '
        "before the format",
    )
    create.add_argument(
        "--template-driver",
        choices=(_DRIVER,),
        help="the same as --template, for compatibility with Docker Swarm",
    )
    create.set_defaults(run=_create)

    ls = verbs.add_parser("ls", help="list configs")
    bulk.add_filter(ls, "configs")
    ls.set_defaults(run=_list)

    looked = verbs.add_parser("inspect", help="show a config, optionally with its content")
    looked.add_argument("names", metavar="NAME", nargs="+", help="one or more config names")
    shown = looked.add_mutually_exclusive_group()
    shown.add_argument("--content", action="store_true", help="print only the content, unchanged")
    shown.add_argument("--pretty", action="store_true", help="print the content below the fields")
    looked.set_defaults(run=_inspect)

    label = verbs.add_parser("label", help="set and remove labels")
    label.add_argument("name", metavar="NAME", help="the config's name")
    arguments.add_label_change(label, "config")
    label.set_defaults(run=_label)

    rm = verbs.add_parser("rm", help="remove configs that no service refers to")
    bulk.add_removal(rm, "config")
    rm.set_defaults(run=_remove)
    for verb in (create, ls, looked, label, rm):
        arguments.add_connection(verb)


def _create(args: Namespace) -> None:
    if args.file in {None, "-"} and sys.stdin.isatty():
        raise InvalidRequest("name a file with the content, or pipe it in")
    content = read_value(args.file)
    if args.template_driver:  # the managers check that too, but cannot name the file
        source = "standard input" if args.file in {None, "-"} else args.file
        refuse_nul_bytes(content.reveal(), source)
    labels = [f"{key}={item}" for key, item in args.label]
    request = api.create_config(
        body=content, name=args.name, label=labels, template_driver=args.template_driver
    )
    response = connect(args).send(request)
    print_result(args, response, f"config {args.name} created", name=response.get("name"))


def _list(args: Namespace) -> None:
    configs = [
        config
        for page in connect(args).pages(api.list_configs(label=bulk.label_filters(args.filter)))
        for config in page["configs"]
        if bulk.matches(args.filter, config.get("name"), config.get("labels"))
    ]
    print_rows(args, configs, _COLUMNS, for_people=[("USED BY", bulk.list_users)])


def _inspect(args: Namespace) -> int:
    if not (args.content or args.pretty):
        return inspecting.inspect_each(args, args.names, api.inspect_config)
    connection = connect(args)
    return bulk.for_each(
        connection, args.names, lambda name: _print_content(args, connection, name)
    )


def _print_content(args: Namespace, connection: Connection, name: str) -> None:
    response = connection.send(api.read_config(name))
    content = _content(response)
    if args.content:
        _write(content)
    elif args.format == "json" or args.quiet:
        print_object(args, response, name=response.get("name"))
    else:
        print_object(
            args,
            {key: value for key, value in response.items() if key != "data"},
            name=response.get("name"),
        )
        say("content:")
        _write_lines(content)


def _label(args: Namespace) -> int:
    return bulk.change_labels(args, "config", lambda body: api.label_config(args.name, body=body))


def _remove(args: Namespace) -> int:
    request_for = partial(api.remove_config, drop_rollback=args.drop_rollback)
    return bulk.remove_each(args, "config", request_for)


def _content(response: api.ConfigContent) -> bytes:
    try:
        return b64decode(response["data"], validate=True)
    except NotBase64, ValueError:
        raise MalformedMessage("the manager's answer contains no content") from None


def _write(content: bytes) -> None:
    """Write a config's content to standard output, escaping control characters on a terminal."""
    if sys.stdout.isatty():
        _write_lines(content)
        return
    sys.stdout.flush()
    sys.stdout.buffer.write(content)
    sys.stdout.buffer.flush()


def _write_lines(content: bytes) -> None:
    text = content.decode(errors="backslashreplace").removesuffix("\n")
    for line in text.split("\n"):
        sys.stdout.write(f"{printable(line.expandtabs())}\n")
