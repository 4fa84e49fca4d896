"""`strongroom config`: files for services that are not secret and can be read back."""

import sys
from argparse import Namespace
from base64 import b64decode
from binascii import Error as NotBase64

from strongroom.cluster.cli.arguments import (
    Parser,
    add_connection,
    add_label_change,
    add_labels,
    verbs_of,
)
from strongroom.cluster.cli.bulk import add_filter, for_each, inspect, labels_query, matching
from strongroom.cluster.client.connection import Connection, connect, path_of
from strongroom.cluster.client.credentials import read_value
from strongroom.cluster.client.output import (
    ExitCode,
    print_object,
    print_result,
    print_rows,
    say,
)
from strongroom.cluster.protocol import answers
from strongroom.cluster.protocol.errors import InvalidRequest, MalformedMessage
from strongroom.cluster.protocol.printable import printable

_COLUMNS = (
    ("NAME", "name"),
    ("SIZE", "size"),
    ("USED BY", "used_by"),
    ("LABELS", "labels"),
    ("CREATED", "created_at"),
    ("UPDATED", "updated_at"),
)
_DRIVER = "golang"
"""Docker Swarm's name for its templates, of which these are a part."""


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom config`."""
    verbs = verbs_of(parser)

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
    add_labels(create)
    create.add_argument(
        "--template",
        dest="template_driver",
        action="store_const",
        const=_DRIVER,
        help='treat the content as a template: each node replaces {{ secret "NAME" }} with that '
        'secret of the service; {{ secret "NAME" | json }} also escapes the value for a '
        "file format",
    )
    create.add_argument(
        "--template-driver",
        choices=(_DRIVER,),
        help="the same as --template, for compatibility with Docker Swarm",
    )
    create.set_defaults(run=_create)

    ls = verbs.add_parser("ls", help="list configs")
    add_filter(ls, "configs")
    ls.set_defaults(run=_list)

    looked = verbs.add_parser("inspect", help="show a config, optionally with its content")
    looked.add_argument("names", metavar="NAME", nargs="+", help="one or more config names")
    shown = looked.add_mutually_exclusive_group()
    shown.add_argument("--content", action="store_true", help="print only the content, unchanged")
    shown.add_argument("--pretty", action="store_true", help="print the content below the fields")
    looked.set_defaults(run=_inspect)

    label = verbs.add_parser("label", help="set and remove labels")
    label.add_argument("name", metavar="NAME", help="the config's name")
    add_label_change(label, "config")
    label.set_defaults(run=_label)

    rm = verbs.add_parser("rm", help="remove configs that no service refers to")
    rm.add_argument("names", metavar="NAME", nargs="+", help="one or more config names")
    rm.set_defaults(run=_remove)
    for verb in (create, ls, looked, label, rm):
        add_connection(verb)


def _create(args: Namespace) -> int:
    if args.file in {None, "-"} and sys.stdin.isatty():
        raise InvalidRequest("name a file with the content, or pipe it in")
    content = read_value(args.file)
    labels = [("label", f"{key}={item}") for key, item in args.label]
    query = [("name", args.name), *labels]
    if args.template_driver:
        query.append(("template_driver", args.template_driver))
    answer = connect(args).write("POST", "/v1/configs", query=query, value=content)
    print_result(args, answer, f"config {args.name} created", "name")
    return ExitCode.DONE


def _list(args: Namespace) -> int:
    configs = matching(
        args.filter, connect(args).rows("/v1/configs", "configs", labels_query(args.filter))
    )
    if args.format != "json":
        configs = [{**one, **answers.counted(one, "used_by")} for one in configs]
    print_rows(args, configs, _COLUMNS)
    return ExitCode.DONE


def _inspect(args: Namespace) -> int:
    connection = connect(args)
    if not (args.content or args.pretty):
        return inspect(args, connection, args.names, lambda name: path_of("configs", name))
    return for_each(args.names, lambda name: _print_content(args, connection, name))


def _print_content(args: Namespace, connection: Connection, name: str) -> None:
    answer = connection.get(path_of("configs", name, "content"))
    content = _content(answer)
    if args.content:
        _write(content)
    elif args.format == "json" or args.quiet:
        print_object(args, answer)
    else:
        print_object(args, {key: value for key, value in answer.items() if key != "data"})
        say("content:")
        _write_lines(content)


def _label(args: Namespace) -> int:
    from strongroom.cluster.cli.bulk import change_labels

    return change_labels(args, "config")


def _remove(args: Namespace) -> int:
    from strongroom.cluster.cli.bulk import remove_each

    return remove_each(args, "config")


def _content(answer: answers.Answer) -> bytes:
    try:
        return b64decode(answers.text(answer, "data"), validate=True)
    except (NotBase64, ValueError):
        raise MalformedMessage("the manager's answer contains no content") from None


def _write(content: bytes) -> None:
    """Write the content unchanged; on a terminal, with control characters escaped."""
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
