"""Commands print no word of the code's own vocabulary, unless the glossary explains it."""

import ast
import re

ALSO_PLAIN_ENGLISH = {
    *("anchor", "caller", "claim", "earlier version", "held", "insert", "issue", "placeholder"),
    "view",
}
"""Output uses these only in their everyday sense."""
OF_FIELDS = {
    *("key epoch", "learner", "orphaned", "owed", "provider file", "released", "settled"),
    *("strength", "superseded", "taken back"),
}
"""Terms that docs/design/terms.md does not list, because the code has them only as values."""


def list_terms(text):
    entries = re.findall(r"(?m)^- \*\*(.+?)\*\*|^\| ([a-z, ]+) \|", text)
    return {term for entry in entries for term in "".join(entry).split(", ")}


def test_every_term_in_the_transcripts_output_is_in_the_glossary(root):
    lines = [
        line.lower()
        for file in (root / "tests/simulated/transcripts").glob("*.txt")
        for line in file.read_text().splitlines()
        if not line.startswith(("$", "#"))
    ]
    output = "\n".join(lines)
    terms = list_terms((root / "docs/design/terms.md").read_text()) | OF_FIELDS
    printed = {term for term in terms if re.search(rf"\b{term}s?\b", output)}
    assert {"incarnation", "settled"} <= printed
    explained = list_terms((root / "docs/reference/glossary.md").read_text())
    assert printed - explained - ALSO_PLAIN_ENGLISH == set()


def list_sentences(path):
    """Return a module's strings of three or more words, without its docstrings."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    texts = (
        node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings
    )
    return [text for text in texts if isinstance(text, str) and text.count(" ") >= 2]


def test_every_term_in_a_rare_message_is_in_the_glossary_too(root):
    paths = (path for package in ("cluster", "agent") for path in (root / package).rglob("*.py"))
    messages = "\n".join(text for path in paths for text in list_sentences(path)).lower()
    terms = list_terms((root / "docs/design/terms.md").read_text())
    terms -= list_terms((root / "docs/reference/glossary.md").read_text()) | ALSO_PLAIN_ENGLISH
    assert {term for term in terms if re.search(rf"\b{term}s?\b", messages)} == set()
