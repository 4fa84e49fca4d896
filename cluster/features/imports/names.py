"""Converts the name of an imported entry, such as `DB_PASSWORD`, to the name of its secret."""

from typing import Final

from strongroom.cluster.protocol.errors import InvalidName
from strongroom.cluster.protocol.ids import check_name

_NAME_LIMIT: Final = 64


def convert_key(key: str, *, keep: bool) -> str:
    """Convert `DB_PASSWORD` to `db-password`, unless `keep` is true. The result may be invalid.

    No name can have a colon, so `Section:Key` gets a hyphen in either case.
    """
    key = key.replace(":", "-")
    return key if keep else key.removesuffix(".txt").lower().replace("_", "-").strip("-.")


def secret_name(key: str, prefix: str = "", *, keep: bool = False) -> str:
    """Return `prefix` and the converted `key` as a secret's name.

    Raises InvalidName, which says what is wrong without quoting the key: it may be a line of a
    value that lacks its quotes.
    """
    name = prefix + convert_key(key, keep=keep)
    with_prefix = ", including the --prefix" if prefix else ""
    if len(name) > _NAME_LIMIT:
        raise InvalidName(
            f"its name is too long: a secret's name has at most {_NAME_LIMIT} characters, and this "
            f"one would have {len(name)}{with_prefix}; shorten it, or name the other KEYs"
        )
    try:
        return check_name(name)
    except InvalidName:
        raise InvalidName(
            "no secret can have its name; use ASCII letters, digits, '-', '_' and '.', with a "
            f"letter or digit at each end{with_prefix}"
        ) from None
