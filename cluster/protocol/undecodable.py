"""The exceptions that msgspec raises for invalid data.

Invalid UTF-8 and excessive nesting raise built-in exceptions instead of `MsgspecError`. So code
that decodes untrusted data must catch the whole tuple `UNDECODABLE`. Such code must never include
the data in an error message.
"""

from typing import Final

import msgspec

UNDECODABLE: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
