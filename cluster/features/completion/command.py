"""`strongroom completion`: prints shell completion for `strongroom` and `strongroom-agent`.

The scripts are package data files, which `make docs` generates from the argument parsers.
"""

import sys
from argparse import SUPPRESS, Namespace
from importlib.resources import files
from typing import Final

from strongroom.cluster.cli.shared.arguments import Parser

_SCRIPTS: Final = {"bash": "strongroom.bash", "zsh": "_strongroom", "fish": "strongroom.fish"}
_EPILOG: Final = """\
examples:
  bash, in ~/.bashrc:                  source <(strongroom completion bash)
  zsh, in a directory of $fpath:       strongroom completion zsh > ~/.zfunc/_strongroom
  fish:  strongroom completion fish > ~/.config/fish/completions/strongroom.fish

Names of secrets, configs, services, nodes and teams are completed if a manager
answers within a second.
"""


def add_commands(parser: Parser) -> None:
    """Add the arguments of `strongroom completion`."""
    parser.epilog = _EPILOG
    parser.add_argument(
        "shell", choices=tuple(_SCRIPTS), help="the shell to print the completion script for"
    )
    parser.add_switch("--names", help=SUPPRESS)  # for the scripts
    parser.set_defaults(run=_print)


def _print(args: Namespace) -> None:
    if args.names:
        from strongroom.cluster.features.completion.names import print_names

        print_names(sys.stdin.read().split("\0")[:-1] or [""])
        return
    script = files("strongroom") / "completion" / _SCRIPTS[args.shell]
    sys.stdout.write(script.read_text(encoding="utf-8"))
