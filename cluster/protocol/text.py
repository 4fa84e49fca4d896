"""Turns the bytes of a user's file or input into text.

Guessing an encoding, or replacing the bytes that do not fit, gives a wrong password or setting
without any error. So text is UTF-8, with or without a byte-order mark, and anything else is
refused. The value of a secret is not text: it stays bytes.
"""

from strongroom.cluster.protocol.errors import InvalidRequest


def decode_text(content: bytes, source: object) -> str:
    """Return `content` as text, without its byte-order mark. Line breaks stay as they are.

    Raises InvalidRequest unless `content` is UTF-8 text. The error names `source`, which is a path
    or words such as "standard input", and holds nothing of `content`.
    """
    try:
        text = content.decode("utf-8-sig")
    except UnicodeDecodeError:
        # That exception holds the content. Raising here would chain it, even with `from None`.
        text = None
    if text is None:
        raise _not_text(source)
    refuse_nul_bytes(content, source)
    return text


def refuse_nul_bytes(content: bytes, source: object) -> None:
    """Raise the error of `decode_text` if `content` has a NUL byte.

    UTF-16 puts a NUL beside each ASCII letter, and is often valid UTF-8. Nothing that looks for
    ASCII finds it there: no setting, no template's placeholder and no PEM block.
    """
    if b"\0" in content:
        raise _not_text(source)


def _not_text(source: object) -> InvalidRequest:
    return InvalidRequest(f"{source} is not UTF-8 text; save it as UTF-8")
