"""A body that is refused: the answer names the field and its limit, and never the value."""

from typing import Annotated

import msgspec
import pytest
from starlette.requests import Request
from starlette.types import Message

from strongroom.cluster.api.edge import decoded
from strongroom.cluster.protocol.errors import InvalidRequest


class Part(msgspec.Struct, forbid_unknown_fields=True):
    source: str


class Draft(msgspec.Struct, forbid_unknown_fields=True):
    ttl_s: Annotated[float, msgspec.Meta(gt=0)] = 1.0
    name: Annotated[str, msgspec.Meta(pattern="^a+$")] = "a"
    parts: tuple[Part, ...] = ()


def request(body: bytes) -> Request:
    async def receive() -> Message:
        return {"type": "http.request", "body": body}

    return Request({"type": "http", "headers": []}, receive)


@pytest.mark.parametrize(
    ("body", "said"),
    [
        (b'{"ttl_s": 0}', r"at \.ttl_s, which takes `float` > 0\.0"),
        (b'{"ttl_s": "s3cret"}', r"at \.ttl_s, which takes `float`"),
        (b'{"name": "s3cret"}', r"at \.name"),
        (b'{"parts": [{}]}', r"lacks the field `source` at \.parts\[0\]"),
        (b'{"parts": [{"source": "a", "s3cret": 1}]}', r"has an unknown field at \.parts"),
        (b'{"s3cret": 1}', "has an unknown field; see Draft under `Bodies` in docs/reference/api"),
    ],
)
async def test_refusal_names_field_and_limit(body: bytes, said: str) -> None:
    with pytest.raises(InvalidRequest, match=said) as refused:
        await decoded(request(body), Draft)
    assert "s3cret" not in refused.value.message
