"""`strongroom hook add` and `hook rm`. The command reads the files, so that no manager has to."""

import os
from argparse import Namespace
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from strongroom.cluster.client import output
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.credentials import VALUE_LIMIT, read_password
from strongroom.cluster.client.this_release import require_upgraded_managers
from strongroom.cluster.features.hook_checks.reports import LONGEST_S, print_template, report_tests
from strongroom.cluster.hook.description import (
    CREDENTIALS,
    STORED,
    SUFFIX,
    list_files,
    parse_fields,
)
from strongroom.cluster.host.durable import advise_erasing
from strongroom.cluster.protocol.api import stored_hooks as api
from strongroom.cluster.protocol.errors import HookFailed, InvalidName, InvalidRequest
from strongroom.cluster.protocol.ids import check_name

_PASSWORD: Final = "password_file"  # noqa: S105  # a field's name
_HOW: Final = (
    f'; give a path from the description\'s directory, or "{STORED}" to keep the stored file'
)


def add_hook(args: Namespace) -> int:
    """Store the hook that the file `args.file` describes."""
    path = Path(args.file)
    if path.suffix != SUFFIX:
        raise InvalidRequest("name a description that ends in .toml, such as db.toml")
    try:
        name = check_name(path.stem)
        fields = parse_fields(_read(path, path.name), path.name)
    except HookFailed as error:
        raise InvalidRequest(error.message) from None
    except InvalidName as error:
        raise InvalidRequest(f"the hook is named after its file, but {error.message}") from None
    connection = connect(args)
    require_upgraded_managers(connection)  # before somebody types a password
    paths = {
        field: path.parent / os.path.expanduser(file)  # noqa: PTH111  # never raises
        for field, file in list_files(fields).items()
        if file != STORED and (field, file) != (_PASSWORD, "-")
    }
    files = {field: _read(file, f"the hook's {field}", _HOW) for field, file in paths.items()}
    if fields.get(_PASSWORD) == "-":
        files[_PASSWORD] = read_password("-", "password of the hook's user").encode()
    request = api.add_hook(
        name, body=api.HookDraft(fields=fields, files=files, untested=args.untested)
    )
    with output.waiting_for(f"the test of hook {name}"):
        added = connection.send(request, timeout_s=LONGEST_S)
    if args.format == "json":
        output.print_json(added)
    if not report_tests(args, name, added["managers"]):
        output.complain("nothing was stored; correct that, and run this command again")
        return output.ExitCode.FAILED
    if args.format != "json":
        output.say(_describe_success(args, added))
        print_template(args, added["managers"])
    _warn_of_leftovers(args, added, paths)
    return output.ExitCode.DONE


def _warn_of_leftovers(args: Namespace, added: api.HookAdded, paths: Mapping[str, Path]) -> None:
    if (down := added["managers_down"]) and not args.untested:
        output.warn(
            f"not tested on {', '.join(map(output.cell, down))}, which is down or locked; once it "
            f"serves, run `strongroom hook test {added['name']}`"
        )
    for file in (paths[field] for field in CREDENTIALS if field in paths):
        if file.is_file():
            output.warn(f"the cluster no longer needs {file}; {advise_erasing(file)}")


def remove_hook(args: Namespace) -> None:
    """Remove the stored hook `args.name`."""
    connection = connect(args)
    require_upgraded_managers(connection)
    removed = connection.send(api.remove_hook(args.name))
    if args.format == "json":
        output.print_json(removed)
    else:
        output.say(args.name)


def _describe_success(args: Namespace, added: api.HookAdded) -> str:
    tested = ", ".join(output.cell(trial["manager"]) for trial in added["managers"])
    result = "but not tested" if args.untested else f"and works on {tested}"
    return f"hook {added['name']} is stored, {result}"


def _read(path: Path, what: str, advice: str = "") -> bytes:
    """Return a file's content. Errors omit the path: a password may have been put in its place."""
    try:
        with path.open("rb") as file:
            content = file.read(VALUE_LIMIT + 1)
    except OSError as error:
        raise InvalidRequest(f"{what} cannot be read: {error.strerror}{advice}") from None
    if len(content) > VALUE_LIMIT:
        raise InvalidRequest(f"{what} is too large; the limit is {VALUE_LIMIT:,} bytes")
    return content
