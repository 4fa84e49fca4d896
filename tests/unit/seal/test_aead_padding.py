"""Padding at the size limits; general properties are in tests/property/test_padding.py."""

import pytest

from strongroom.cluster.protocol.errors import OpenFailed
from strongroom.cluster.seal import aead


@pytest.mark.parametrize(
    ("size", "padded"),
    [(0, 256), (255, 256), (256, 272), (511, 512), (512, 544), (999, 1024), (511_999, 516_096)],
)
def test_padded_size_is_at_least_256_and_follows_the_padme_scheme(size: int, padded: int) -> None:
    assert aead.padded_size(size) == padded
    assert len(aead.pad(bytes(size))) == padded


@pytest.mark.parametrize("content", [b"", b"\0", b"\x80", b"\x80\0\0", b"a\x80", b"\0" * 255])
def test_unpadding_preserves_content_that_looks_like_padding(content: bytes) -> None:
    assert aead.unpad(aead.pad(content)) == content


@pytest.mark.parametrize(
    "padded",
    [
        b"",
        bytes(256),
        b"a" * 256,
        b"\x80",
        b"\x80" + bytes(254),
        b"\x80" + bytes(256),
        b"a" * 10 + b"\x80" + bytes(262),
    ],
    ids=["empty", "no mark", "no padding", "bare mark", "short", "long", "next class"],
)
def test_unpad_rejects_invalid_padding(padded: bytes) -> None:
    with pytest.raises(OpenFailed):
        aead.unpad(padded)
