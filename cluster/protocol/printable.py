"""Prepares text for a terminal: escapes control codes, and has errors wrapped there.

An error is written as one line, with its commands in backticks. A pipe gets that line, because
scripts parse it. A terminal would cut it in the middle of a word or command, so `fit_error` wraps
it there.
"""

import sys

TYPE_CHECKING = False  # importing `typing` would slow down `strongroom-agent get`
if TYPE_CHECKING:
    from typing import TextIO


def printable(text: str) -> str:
    """Return `text` with unprintable characters, such as terminal control codes, escaped."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )


def quote_as_text(text: str) -> str:
    """Return the text of a template, node or server without the quotes that mark a command.

    Its author could otherwise plant a command that a message shows like our own advice.
    """
    return text.replace("`", "'").replace('"strongroom ', "'strongroom ")


def fit_error(message: str, stream: "TextIO | None") -> str:
    """Return `message` with a final newline, wrapped if `stream` is a terminal."""
    if stream is None or not stream.isatty():
        return f"{message}\n"
    from strongroom.cluster.protocol.wrapping import lay_out_error  # noqa: PLC0415  # slow to load

    return "".join(
        f"{row}\n" for line in message.split("\n") for row in lay_out_error(printable(line))
    )


def preload_error_layout() -> None:
    """Load the modules that `fit_error` needs for standard error.

    Call this in a process that cannot import later: it may then run as a user who cannot read the
    package, or an upgrade may have replaced the files.
    """
    if sys.stderr is not None and sys.stderr.isatty():
        import strongroom.cluster.protocol.wrapping  # noqa: F401, PLC0415  # see above
