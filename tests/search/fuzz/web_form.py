"""The fuzz target for the form data that `strongroom ui --edit` receives."""

from typing import Final

from strongroom.cluster.features.ui.forms.multipart import parse_parts
from tests.search.fuzz.target import CANARY, Target


def _part(name: bytes, content: bytes) -> bytes:
    return (
        b'--b\r\nContent-Disposition: form-data; name="' + name + b'"\r\n\r\n' + content + b"\r\n"
    )


TARGETS: Final = (
    Target(
        "web-form",
        lambda data: parse_parts("multipart/form-data; boundary=b", data),
        (_part(b"name", b"db") + _part(b"value", CANARY) + b"--b--\r\n",),
        words=(b"\r\n--b", b"\r\n\r\n", b"--", b'; filename="a"', _part(b"file", b"")),
    ),
)
