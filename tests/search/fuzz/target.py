"""Defines a fuzz target: a decoder, and the rules that it must obey for any input.

The decoder may raise only the exception types that the target declares. Exceptions may be logged,
so their message, cause and context must not quote the input. The inputs contain the marker
`CANARY`, so that a quotation can be detected.
"""

import contextlib
import io
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from strongroom.cluster.protocol.errors import ClusterError

CANARY: Final = b"c4n4ry77"
"""A fake secret that is placed in the inputs, and must never appear in an error.

It is deliberately short, like a weak password. Every text format accepts it as a name or a value.
"""


class EchoedError(AssertionError):
    """A decoder's error quotes its input."""


@dataclass(frozen=True)
class Target:
    """A decoder to be fuzzed.

    `run` calls the decoder with arbitrary bytes. `seeds` are valid or almost valid inputs from
    which the fuzzer starts.
    """

    name: str
    run: Callable[[bytes], object]
    seeds: tuple[bytes, ...]
    declared: tuple[type[BaseException], ...] = (ClusterError,)
    may_echo: bool = False
    """Whether error messages may quote the input, which is safe for a user's own arguments."""
    words: tuple[bytes, ...] = field(default=())
    """Keywords of the input format, which the fuzzer inserts when it mutates an input."""

    def check(self, data: bytes) -> bool:
        """Return whether the decoder accepts the data.

        Raises any undeclared error, and EchoedError if a declared error quotes the input.
        """
        try:
            with (
                contextlib.redirect_stdout(io.StringIO()),
                contextlib.redirect_stderr(io.StringIO()),
            ):
                self.run(data)
        except self.declared as error:
            if not self.may_echo and CANARY.decode() in format_error(error):
                raise EchoedError(f"{self.name} repeats its input") from error
            return False
        return True


def format_error(error: BaseException) -> str:
    """Return all text that a log could show for `error`, in lowercase.

    This includes the traceback, the repr and the exception's arguments.
    """
    lines = traceback.TracebackException.from_exception(error, capture_locals=False)
    return f"{''.join(lines.format())} {error!r} {error.args!r}".lower()
