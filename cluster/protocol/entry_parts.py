"""The file names of the secrets that an imported entry is split into.

`secret import --templates` turns an entry such as a URL into a template, and stores the text around
its variables as secrets. Managers recognise such secrets by these names, to give suitable advice.
"""


def part_target(target: str, number: int) -> str:
    """Return the file name of a part of the template `target`."""
    return f"{target}.part{number}"


def is_part_of(target: str, file: str) -> bool:
    """Return whether a service's file is a part of its template `target`."""
    stem, _, number = file.rpartition(".part")
    return stem == target and number.isdigit()
