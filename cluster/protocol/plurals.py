"""Puts a number before its noun, for messages."""


def counted(number: int, noun: str, *, separator: str = ",") -> str:
    """Return a number with its noun, such as `1 node`, `2,000 nodes` or `3 entries`.

    A line that scripts read needs `separator=""`.
    """
    plural = f"{noun[:-1]}ies" if noun.endswith("ry") else f"{noun}s"
    return f"{number:{separator}} {noun if number == 1 else plural}"
