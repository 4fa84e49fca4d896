"""Defines the flags and subcommands of `strongroom lab`, without imports that slow `--help`."""

from argparse import SUPPRESS, BooleanOptionalAction
from pathlib import Path

from strongroom.cluster.cli.shared.arguments import Parser, Verbs
from strongroom.lab.machine.layout import DEFAULT_PORT, HOST

BOARD_PORT = 8000
TASK_WORDS = {
    "check": "say what is still missing; exit code 0 if nothing is",
    "hint": "show the next hint",
    "solution": "show the commands that solve the exercise",
    "text": "show the exercise's text again",
}
"""The one-word commands that a learner can type during an exercise, with their help texts.

Each command is also a flag of `strongroom lab task`, such as `--hint`.
"""

_EPILOG = """\
examples:
  strongroom lab                             the tour: predict each step, then see it
  strongroom lab --only third-party          only the tour's steps for one claim or idea
  strongroom lab --list                      list the scenarios
  strongroom lab --scenario locked           run one of them
  strongroom lab --scenario locked --auto    without waiting; fails if anything differs
  strongroom lab shell red                   in a second terminal: be the attacker
  strongroom lab task --list                 list the exercises that you can solve

In a checkout, `make lab ARGS="..."` takes the same arguments.

exit codes: 0 everything was shown as described, 1 something differs or the exercise is not solved,
2 wrong usage or the lab cannot start, 3 something cannot be shown on this machine,
130 interrupted; make shows them, as in `Error 1`, and itself exits with 2; but a scenario whose
steps are only not shown ends `make lab` with 0, unless the variable CI is set
"""


def add_arguments(parser: Parser) -> None:
    """Add the flags and subcommands of `strongroom lab` to `parser`.

    Without a subcommand, the lab runs a scenario.
    """
    parser.epilog = _EPILOG
    parser.add_argument("--list", action="store_true", help="list the scenarios")
    parser.add_argument(
        "--scenario", default="tour", metavar="NAME", help="the scenario to run (default: tour)"
    )
    parser.add_argument(
        "--only",
        metavar="TOPIC",
        help="show only the tour's steps for one claim (distribution, applications, third-party) "
        "or one idea (raft, encryption, identity, least-privilege, memory)",
    )
    parser.add_argument("--auto", "--once", action="store_true", help="do not wait for Enter")
    parser.add_argument(
        "--verbose", action="store_true", help="in the tour: print every command, output and check"
    )
    parser.add_argument(
        "--stay-up", action="store_true", help="with --auto: keep the lab running until Ctrl-C"
    )
    parser.add_argument(
        "--keep", action="store_true", help="do not remove the managers' and nodes' data at the end"
    )
    _add_cluster_flags(parser)
    _add_place_flags(parser)
    parser.set_defaults(engine=None, page=None, directory=None, runtime=None, port=DEFAULT_PORT)

    verbs = Verbs(parser, required=False)
    shell = verbs.add_parser("shell", help="open a shell as a service of the running lab")
    shell.add_argument(
        "service", metavar="SERVICE", help="the service to act as: red, blue or twitter"
    )
    _add_place_flags(shell)
    task = verbs.add_parser("task", help="set up an exercise for you, and check your solution")
    _add_task_flags(task)
    _add_class_verbs(
        verbs.add_parser("class", help="join a class; for trainers: its board, results, CTFd")
    )
    reset = verbs.add_parser(
        "reset", help="stop the processes that a killed lab left behind, and remove its files"
    )
    _add_place_flags(reset)
    bundle = verbs.add_parser("bundle", help="pack a checkout for a classroom without a network")
    bundle.add_argument(
        "--output",
        type=Path,
        metavar="FILE",
        help="the archive to write (default: a file in build/)",
    )


# The default SUPPRESS keeps a value that stands before the verb.
def _add_cluster_flags(parser: Parser) -> None:
    parser.add_argument(
        "--engine",
        choices=("etcd", "sqlite"),
        default=SUPPRESS,
        help="the managers' storage engine; sqlite allows one manager only (default: etcd if a "
        "usable one is installed, else sqlite)",
    )
    parser.add_argument(
        "--page",
        action=BooleanOptionalAction,
        default=SUPPRESS,
        help="serve a live picture of the cluster for a browser, in an exercise with its text "
        "and hints (default: only if the output is a terminal)",
    )


def _add_place_flags(parser: Parser) -> None:
    parser.add_argument(
        "--directory",
        type=Path,
        default=SUPPRESS,
        metavar="DIR",
        help="directory for data and logs (default: ~/.local/state/strongroom-lab; in a checkout, "
        ".lab)",
    )
    parser.add_argument(
        "--runtime",
        type=Path,
        default=SUPPRESS,
        metavar="DIR",
        help="directory for sockets, mounts and example values (default: strongroom-lab in /run "
        "for root, else in $XDG_RUNTIME_DIR)",
    )
    parser.add_argument(
        "--port",
        type=int,
        default=SUPPRESS,
        help=f"the first of the lab's 40 ports (default: {DEFAULT_PORT})",
    )


def _add_task_flags(task: Parser) -> None:
    task.add_argument("task", nargs="?", metavar="NAME", help="the exercise to set up")
    words = task.add_mutually_exclusive_group()
    words.add_argument("--list", action="store_true", dest="list_tasks", help="list the exercises")
    for word, summary in TASK_WORDS.items():
        words.add_argument(f"--{word}", action="store_const", const=word, dest="word", help=summary)
    task.add_argument(
        "--student",
        type=Path,
        metavar="FILE",
        help="the file with your key, from `class join` or from the trainer (default: student.key)",
    )
    _add_cluster_flags(task)
    _add_place_flags(task)


def _add_class_verbs(parser: Parser) -> None:
    file_help = "the file with the students' keys and results (default: class.key)"
    parser.add_argument("--file", type=Path, metavar="FILE", help=file_help)
    verbs = Verbs(parser, "class_verb")
    join = verbs.add_parser("join", help="as a student: join the class at the trainer's board")
    join.add_argument("address", metavar="ADDRESS", help="the board's address, as HOST:PORT")
    join.add_argument(
        "code", metavar="CODE", help="the code of the class, which the trainer's board prints"
    )
    join.add_argument("name", nargs="+", metavar="NAME", help="your name on the board")
    join.add_argument(
        "--student",
        type=Path,
        metavar="FILE",
        help="the file to save your key in (default: student.key)",
    )
    add = verbs.add_parser(
        "add", help="add students, and print the line to put on each student's machine"
    )
    add.add_argument("names", nargs="+", metavar="NAME", help="a student's name")
    board = verbs.add_parser("board", help="show who solved which exercise, and who is stuck")
    board.add_argument(
        "results",
        nargs="*",
        metavar="FILE",
        help="record the results in these files first; - is standard input",
    )
    page = verbs.add_parser("page", help="serve the board, which students join and report to")
    page.add_argument(
        "--listen",
        default=HOST,
        metavar="ADDRESS",
        help=f"the address to listen on (default: {HOST}); use 0.0.0.0 to serve the classroom",
    )
    page.add_argument(
        "--listen-port",
        type=int,
        default=BOARD_PORT,
        metavar="PORT",
        help=f"the port to listen on (default: {BOARD_PORT})",
    )
    page.add_argument(
        "--advertise",
        default="",
        metavar="HOST",
        help="this machine's name or address on the room's network, for the students' command "
        "(default: the --listen address)",
    )
    page.add_argument(
        "--solutions",
        action=BooleanOptionalAction,
        help="whether students who joined may read solutions (default: the last choice, or yes "
        "for a new class)",
    )
    ctfd = verbs.add_parser("ctfd", help="write the exercises as CSV for CTFd 3.7.1 or later")
    ctfd.add_argument(
        "output",
        type=Path,
        metavar="FILE",
        help="the CSV file to write (0600); it contains every student's flags",
    )
    for verb in (add, board, page, ctfd):
        verb.add_argument("--file", type=Path, default=SUPPRESS, metavar="FILE", help=file_help)
