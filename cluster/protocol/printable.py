"""Makes untrusted text safe to print on a terminal."""


def printable(text: str) -> str:
    """Return `text` with unprintable characters, such as terminal control codes, escaped."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )
