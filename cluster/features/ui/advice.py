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

_ADVICE: Final = {
    r"there is already a secret named": (
        "choose another name, or open that secret in `strongroom secret ls` and rotate it"
    ),
    r"the service name \S+ is taken": "choose another name, or see `strongroom service ls`",
    r"secret \S+ is in use [^;]*only for a rollback": 'tick "Give up their rollback"',
    r"secret \S+ has no stored generator": "choose the kind of value",
    r"there is no secret \S+ you may use": (
        "check its name in `strongroom secret ls`; a member's team also needs the level `use`"
    ),
    r"config \S+ inserts secrets or configs": (
        "to detach such a secret, first remove that config with "
        "`strongroom service update SERVICE --config-rm CONFIG`"
    ),
    r"a caller of role": "ask an admin",
    r"it is unknown whether the change": "check the object's page before you send the form again",
}
"""The advice that replaces a message's own, by the start of its first clause, which is stable."""
_NOTES: Final = r"( \((?:request |an earlier attempt ).*\))?"
"""Matches what the client appends to an error, such as the request's id."""

_PHRASES: Final = {
    r"--label ([^\s`]+)(?!.*`)": r"the label `\1`",
    r"use --generate password, and a config with --template": "choose Password, and use a template",
    r"`--secret (source=\S+)`": r"`strongroom service update SERVICE --secret-add \1`",
    r"add --raw": 'tick "Store every byte"',
    r", as `printf %s` does|, as when `echo` prints an unset variable": "",
    r"repeat this command": "send the form again",
}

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
)
"""The commands that a page replaces, each with the page's path and the link's text."""
_COMMAND: Final = re.compile(r"(run )?`((?:sudo )?strongroom[ -][^`]+)`")


def advise(commands: Commands, message: str) -> Markup:
    """Return an error or a warning as HTML, with advice that fits a browser."""
    for start, advice in _ADVICE.items():
        message = re.sub(f"^({start}[^;]*); .*?{_NOTES}$", rf"\1; {advice}\2", message)
    for phrase, replacement in _PHRASES.items():
        message = re.sub(phrase, replacement, message)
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
