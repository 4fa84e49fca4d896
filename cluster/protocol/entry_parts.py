"""Builds and recognises file names of the form `TARGET.partN`.

A value such as a database URL can contain variables. `secret import --templates` turns such a value
into a template with the file name TARGET. Each piece of literal text between the variables becomes
a secret, with the file name `TARGET.partN`. Managers recognise these secrets by their file names,
to give suitable advice.
"""


def part_target(target: str, number: int) -> str:
    """Return `TARGET.partN`, the file name of one piece of an imported template's text."""
    return f"{target}.part{number}"


def is_part_of(target: str, file: str) -> bool:
    """Return whether `file` consists of `target`, the text `.part` and a number."""
    stem, _, number = file.rpartition(".part")
    return stem == target and number.isdigit()
