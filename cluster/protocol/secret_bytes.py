"""`SecretBytes`: bytes that cannot leak by accident.

A secret in plain `bytes` leaks through whatever prints an object: a log line, an exception, a
debugger. `SecretBytes` prevents such leaks. `repr()`, formatting and logging hide the value.
Pickling, copying, JSON encoding and hashing raise an error.

    >>> f"{SecretBytes(b'hunter2')}"
    'SecretBytes(<redacted>)'

Only `reveal()` returns the value, and tests/rules/test_reveal.py lists every module that calls it.
"""

from typing import NoReturn, SupportsIndex


class SecretBytes:
    """A secret value that is hidden when printed, stored in a private buffer that can be wiped.

    CPython may keep other copies of the value, so wiping the buffer does not guarantee that the
    value is gone from memory.
    """

    __slots__ = ("_buffer",)

    def __init__(self, value: bytes | bytearray | memoryview) -> None:
        self._buffer = bytearray(value)

    def reveal(self) -> bytes:
        """Return a copy of the secret value as plain bytes."""
        return bytes(self._buffer)

    def wipe(self) -> None:
        """Overwrite the secret value with zeros in place, keeping its length."""
        self._buffer[:] = bytes(len(self._buffer))

    def __len__(self) -> int:
        return len(self._buffer)

    def __bool__(self) -> bool:
        return bool(self._buffer)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, SecretBytes):
            return NotImplemented
        # Imported here, because every command loads this module and none compares secrets.
        import hmac  # noqa: PLC0415

        # In constant time, so that the duration does not tell how much of a guess was right.
        return hmac.compare_digest(self._buffer, other._buffer)

    __hash__ = None  # type: ignore[assignment]  # a hash would let others test guesses of the value

    def __repr__(self) -> str:
        return "SecretBytes(<redacted>)"

    __str__ = __repr__

    def __format__(self, format_spec: str) -> str:
        return repr(self)

    def __reduce_ex__(self, protocol: SupportsIndex) -> NoReturn:
        raise TypeError("a secret cannot be pickled or copied")

    def __copy__(self) -> NoReturn:
        raise TypeError("a secret cannot be copied")

    def __deepcopy__(self, memo: object) -> NoReturn:
        raise TypeError("a secret cannot be copied")


class SecretText(SecretBytes):
    """A `SecretBytes` that contains UTF-8 text.

    The only difference is that the store serializes this type as a string instead of as bytes.
    """

    __slots__ = ()
