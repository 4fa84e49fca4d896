"""Adapts the advice in a form's errors and warnings to a browser.

The managers write their messages for a terminal, and name commands and flags. Here a flag becomes
the form's field, and a command becomes a link to the page that does the same. Any other command is
marked as one for a terminal.

A message may quote a node or a hook. So a link leads only to one of our pages, and fills in no more
than an object's name.
"""

import re
from typing import Final

from markupsafe import Markup

from strongroom.cluster.features.ui.commands import Commands

_FLAGS: Final = {
    r"--label ([^\s`]+)(?!.*`)": r"the label `\1`",
    r"`--secret (source=\S+)`": r"`strongroom service update SERVICE --secret-add \1`",
    r"add --raw\b": 'tick "Store every byte"',
    r"--keep-services\b": 'the box "Let the services keep it"',
}
"""What stands for a flag in a form."""

_NAME: Final = r"(\w[\w.-]*)"
_PAGES: Final = (
    ("status", "/", "the page Attention"),
    ("(secret|config|service|team|rollout) ls", r"/\1s", r"the list of \1s"),
    (f"secret (?:inspect|versions|where) {_NAME}", r"/secrets/\1", r"the page of \1"),
    (f"service (?:inspect|ps) {_NAME}", r"/services/\1", r"the page of \1"),
    (f"secret rotate {_NAME}( FILE)?", r"/edit/rotate?secret=\1", "the form Rotate"),
    (f"secret rotate {_NAME} --generate", r"/edit/rotate?secret=\1", "Generate in the form Rotate"),
    (
        f"secret rotate {_NAME} --generate --overlap 0s",
        r"/edit/rotate?secret=\1",
        'Generate and "The present value has leaked" in the form Rotate',
    ),
    (f"secret rollback {_NAME}", r"/edit/roll-back?secret=\1", "the form Roll back"),
    (
        rf"secret rollback {_NAME} --to (\d+)",
        r"/edit/roll-back?secret=\1",
        r"version \2 in the form Roll back",
    ),
    (f"service rollback {_NAME}", r"/edit/roll-back-service?service=\1", "the form Roll back"),
    (f"service update {_NAME} --secret-rm {_NAME}", r"/edit/detach?service=\1", r"Detach on \1"),
    (
        rf"service update SERVICE --secret-add source={_NAME},mode=(\d+)",
        r"/edit/attach?secret=\1",
        r"the mode \2 in the form Attach",
    ),
)
"""The commands that a page replaces, each with the page's path and the link's text."""
_COMMAND: Final = re.compile(r"(run )?`((?:sudo )?strongroom[ -][^`]+)`")


def advise(commands: Commands, message: str) -> Markup:
    """Return an error or a warning as HTML, with advice that fits a browser."""
    for flag, replacement in _FLAGS.items():
        message = re.sub(flag, replacement, message)
    html, end = Markup(), 0
    for found in _COMMAND.finditer(message):
        html += commands.explained(message[end : found.start()])
        verb, line, end = found[1] or "", found[2], found.end()
        if link := _link_to_page(line):
            html += ("use " if verb else "") + link
        else:
            html += commands.explained(f"{verb}`{line}` in a terminal")
    return html + commands.explained(message[end:])


def _link_to_page(line: str) -> Markup | None:
    for command, path, text in _PAGES:
        if found := re.fullmatch(f"strongroom {command}", line, re.ASCII):
            return Markup('<a href="{}">{}</a>').format(found.expand(path), found.expand(text))
    return None
