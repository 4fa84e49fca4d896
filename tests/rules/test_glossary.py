"""Commands print no word of the code's own vocabulary, unless the glossary explains it."""

import re

ALSO_PLAIN_ENGLISH = {"caller", "earlier version", "held", "insert", "issue", "placeholder", "view"}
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
