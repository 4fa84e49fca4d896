"""The `strongroom lab class` commands with which a trainer manages students and their results.

They run on the trainer's machine, and need no cluster.
"""

import argparse
import os
import stat
import sys
from pathlib import Path

from strongroom.cluster.host import durable
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.printable import printable
from strongroom.cluster.protocol.text import decode_text
from strongroom.lab.tasks import board, ctfd
from strongroom.lab.tasks.results import Class
from strongroom.lab.terminal.shell import LabError


def run(arguments: argparse.Namespace, default: Path) -> int:
    """Run a `strongroom lab class` subcommand, and return its exit code.

    The code is 1 if a student's submitted result was invalid. `default` is the class's data file to
    use if `--file` is not given. Raises LabError if the command cannot run.
    """
    file = (arguments.file or default).resolve()
    match arguments.class_verb:
        case "add":
            return _add(file, arguments.names)
        case "board":
            return _show(file, arguments.results)
        case "page":
            with Class.changing(file, creates=True) as group:
                if arguments.solutions is not None:
                    group.solutions = arguments.solutions
            where = (arguments.listen, arguments.listen_port, arguments.advertise)
            board.serve(file, *where, sys.stdout)
        case _:
            _export(Class.load(file), arguments.output)
    return 0


def _export(group: Class, output: Path) -> None:
    descriptor = os.open(output, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with durable.removing_on_failure(output), os.fdopen(descriptor, "w", newline="") as out:
        if stat.S_ISREG(os.fstat(descriptor).st_mode):  # not /dev/stdout
            os.fchmod(descriptor, 0o600)  # an earlier export may have had a wider mode
        ctfd.write(group, out)
    sys.stderr.write(f"{output} has every student's flags: keep it from students and out of Git\n")


def _add(file: Path, names: list[str]) -> int:
    with Class.changing(file, creates=True) as group:
        students = [group.add(name) for name in names]
    sys.stdout.writelines(f"{student}\n" for student in students)
    return 0


def _show(file: Path, results: list[str]) -> int:
    refused = 0
    for name in results:
        content = sys.stdin.buffer.read() if name == "-" else Path(name).read_bytes()
        try:
            text = decode_text(content, "standard input" if name == "-" else name)
        except InvalidRequest as error:  # the other students' files still count
            refused = 1
            sys.stderr.write(f"lab: not recorded: {printable(error.message)}\n")
            continue
        with Class.changing(file) as group:
            for line in filter(str.strip, text.splitlines()):
                try:
                    group.accept(line)
                except LabError as error:
                    refused = 1
                    sys.stderr.write(f"lab: not recorded: {error}: {printable(line)}\n")
    board.write(Class.load(file), sys.stdout)
    return refused
