"""A Sphinx extension that marks prompts and output in code blocks, for the copy button.

Pygments' own lexer takes the lines of a here-document for output, so the button would leave them
out. It also leaves a blank line for each line of output, which a waiting program would read.
"""

import re
from collections.abc import Iterator

from docutils import nodes
from sphinx.application import Sphinx

_PROMPT, _COMMAND, _OUTPUT = "gp", "command", "go"
"""CSS classes. The first and the last are Pygments' names for a prompt and for output."""
_PART = re.compile(
    r"""(?P<prompt>(?:\([\w ]+\)[ ])?[$\#][ ])
        (?P<command>
            (?:[^\n]*\\\n)*                                  # lines that are continued
            (?:[^\n]*<<-?[ ]?'?(?P<end>\w+)(?s:.*?)\n(?P=end)$  # a here-document
            |[^\n]*)\n?
        )
    |(?P<output>[^\n]*\n|[^\n]+)""",
    re.VERBOSE | re.MULTILINE,
)


def split_transcript(text: str) -> Iterator[tuple[str, str]]:
    """Yield the pieces of a terminal's transcript, each as (CSS class, text)."""
    for part in _PART.finditer(text):
        if part["prompt"]:
            yield _PROMPT, part["prompt"]
            yield _COMMAND, part["command"]
        else:
            yield _OUTPUT, part["output"]


def _is_sample(block: nodes.literal_block) -> bool:
    """Return whether a block shows output, syntax or sample data, which may have random values.

    A connection string is plain text too, but it is there to be copied.
    """
    is_connection_string = re.fullmatch(r"(?!http)[a-z:]+://.*", block.astext().strip())
    return block.get("language") in {"text", "json"} and not is_connection_string


def _mark_transcripts(_app: Sphinx, page: nodes.document, _name: str) -> None:
    for block in list(page.findall(nodes.literal_block)):
        if _is_sample(block):
            block["classes"].append("only-output")
        if block.get("language") != "console":
            continue
        pieces = list(split_transcript(block.astext()))
        classes = ["highlight-console"]
        if not any(kind == _COMMAND for kind, _ in pieces):
            classes.append("only-output")
        # Without a raw source that equals its text, Sphinx does not pass a block to Pygments.
        marked = nodes.literal_block()
        marked += [nodes.inline("", text, classes=[kind]) for kind, text in pieces]
        inner = nodes.container("", marked, classes=["highlight"])
        block.replace_self(nodes.container("", inner, classes=classes))


def setup(app: Sphinx) -> None:
    """Register the extension; Sphinx calls this."""
    app.connect("doctree-resolved", _mark_transcripts)
