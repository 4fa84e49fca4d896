"""The numbers of the store's data formats. Source: docs/reference/formats.md."""

from typing import Final

FIRST_FORMAT: Final = 1
"""The format of release 0.1.0."""
NEWEST_FORMAT: Final = 9
"""The only format in which a manager serves; see `manager.storage.upgrading`."""
