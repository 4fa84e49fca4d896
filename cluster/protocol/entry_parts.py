"""Builds and recognises file names of the form `TARGET.partN`.

An imported value can contain variables, as in `postgres://app:${PASSWORD}@db`. `secret import
--templates` turns such a value into a template, whose file name is TARGET. The literal text around
the variables may be confidential too. So each piece of that text becomes a secret, with the file
name `TARGET.partN`. Managers recognise these secrets by their file names, to give suitable advice.
"""


def part_target(target: str, number: int) -> str:
    """Return the file name for one piece of a template's text, such as `db-url.part1`.

    `target` is the template's own file name, and `number` identifies the piece.
    """
    return f"{target}.part{number}"


def is_part_of(target: str, file: str) -> bool:
    """Return whether `file` names a part of `target`, as `db-url.part1` does for `db-url`."""
    stem, _, number = file.rpartition(".part")
    return stem == target and number.isdigit()
