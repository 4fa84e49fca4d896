"""Makes untrusted text safe to print on a terminal."""


def printable(text: str) -> str:
    """Return `text` with everything that could move a cursor or hide text made visible."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )
