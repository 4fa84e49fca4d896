"""The commands that a page shows: complete, quoted for a shell, and for the right cluster."""

import re
import shlex
from dataclasses import dataclass
from typing import Final

from markupsafe import Markup, escape

from strongroom.cluster.client.finding_report import PROGRAM, add_context
from strongroom.cluster.protocol.printable import printable

_QUOTED: Final = re.compile(r"`([^`]+)`")
_PLAIN: Final = re.compile(
    r"(strongroom(-agent)?|systemctl start|journalctl -u)( [\w.,:=/@+-]+)+", re.ASCII
)
"""One command with plain words: a shell does nothing with it but run that program."""
_HARMFUL: Final = re.compile(
    r" (secret|config|service|node|manager|team|project) (rm|remove)\b"
    r"| (evict|prune|drain|restore|recover-quorum|accept|discard|--discard|--resume|--force|--yes"
    r"|--abandon-revocation|--signed-by-rm|--give-up|--overlap|--uid|--rotate-every)\b"
)
"""Matches commands that delete data, disconnect something or remove a protection.

A message may mention such a command with its condition, but the page never offers it for copying.
"""
_INCOMPLETE: Final = re.compile(
    r"strongroom (init|join|operator (add|enrol)|token create|store migrate"
    r"|(secret|config|service|rollout) (inspect|logs|ps|rotate|update|versions))"
)
"""Commands that messages name without the arguments that they require."""


@dataclass(frozen=True, slots=True)
class Commands:
    """Writes commands for the context that `strongroom ui` was started with."""

    context: str | None
    """The name given with `--context`, or None for the default context."""

    def command(self, *words: object) -> str:
        """Return a command line. A word `NAME` in capitals stays for the reader to replace."""
        return self.for_context(PROGRAM + shlex.join(str(word) for word in words))

    def for_context(self, line: str) -> str:
        """Return a command line with --context, if it needs it."""
        return add_context(line, self.context)

    def named_in(self, message: str) -> list[str]:
        """Return the commands that a message names in backquotes, and that can be offered."""
        found = (text for text in _QUOTED.findall(message) if text.startswith("strongroom"))
        return [line for text in dict.fromkeys(found) if (line := self.offered(text))]

    def offered(self, line: str) -> str | None:
        """Return a command from a manager's text, or None if it must not be offered for copying.

        Such a text can quote a node, a hook or the page's own address.
        """
        is_safe = _PLAIN.fullmatch(line) and not _HARMFUL.search(line)
        return self.for_context(line) if is_safe and not _INCOMPLETE.fullmatch(line) else None


def explained(message: str) -> Markup:
    """Return a message as HTML, with text in backquotes formatted as code."""
    parts = _QUOTED.split(printable(message))
    return Markup("").join(
        Markup("<code>{}</code>").format(part) if number % 2 else escape(part)
        for number, part in enumerate(parts)
    )
