"""Names the files of the secrets that `secret import --templates` splits a value into.

That command turns a value that contains variables, such as a database URL, into a template. Each
piece of literal text between the variables is stored as a secret, with the file name
`TARGET.partN`. Managers recognise such secrets by their file names, to give suitable advice.
"""


def part_target(target: str, number: int) -> str:
    """Return `TARGET.partN`, the file name of one piece of an imported template's text."""
    return f"{target}.part{number}"


def is_part_of(target: str, file: str) -> bool:
    """Return whether `file` is named `TARGET.partN`, as a piece of the template `target` is."""
    stem, _, number = file.rpartition(".part")
    return stem == target and number.isdigit()
