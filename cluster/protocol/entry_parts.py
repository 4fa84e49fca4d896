"""Builds and recognises file names such as `db-url.part1`.

Suppose a user imports `db-url`, with the value `postgres://app:${PASSWORD}@db`. `secret import
--service` turns that value into a template. The text around the variable might be confidential
too, so each piece of it becomes a secret. These secrets get the file names `db-url.part1` and
`db-url.part2`. Managers look for such names when they choose what advice to give about a secret.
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
