"""The fuzz target for the form data that `strongroom ui --edit` receives."""

from typing import Final

from strongroom.cluster.features.ui.forms.multipart import parse_parts
from tests.search.fuzz.target import CANARY, Target


def _build_part(name: bytes, content: bytes) -> bytes:
    return (
        b'--b\r\nContent-Disposition: form-data; name="' + name + b'"\r\n\r\n' + content + b"\r\n"
    )


TARGETS: Final = (
    Target(
        "web-form",
        lambda data: parse_parts("multipart/form-data; boundary=b", data),
        (_build_part(b"name", b"db") + _build_part(b"value", CANARY) + b"--b--\r\n",),
        words=(b"\r\n--b", b"\r\n\r\n", b"--", b'; filename="a"', _build_part(b"file", b"")),
    ),
)
