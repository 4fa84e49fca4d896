"""The error for an invalid request body names the field and its limit, but never the value."""

from typing import Annotated

import pytest

from strongroom.cluster.api.bodies import decode_body
from strongroom.cluster.protocol.api.declaration import Body, Bounds
from strongroom.cluster.protocol.errors import InvalidRequest


class Part(Body):
    source: str


class Draft(Body):
    ttl_s: Annotated[float, Bounds(gt=0)] = 1.0
    name: Annotated[str, Bounds(pattern="^a+$")] = "a"
    parts: tuple[Part, ...] = ()


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (b'{"ttl_s": 0}', r"at \.ttl_s, which takes `float` > 0\.0"),
        (b'{"ttl_s": "s3cret"}', r"at \.ttl_s, which takes `float`"),
        (b'{"name": "s3cret"}', r"at \.name"),
        (b'{"parts": [{}]}', r"lacks the field `source` at \.parts\[0\]"),
        (b'{"parts": [{"source": "a", "s3cret": 1}]}', r"has an unknown field at \.parts"),
        (b'{"s3cret": 1}', "has an unknown field; see Draft under `Bodies` in docs/reference/api"),
    ],
)
def test_error_for_invalid_body_includes_the_field_and_its_limit_but_not_the_value(
    body: bytes, expected: str
):
    with pytest.raises(InvalidRequest, match=expected) as refused:
        decode_body(body, Draft)
    assert "s3cret" not in refused.value.message
