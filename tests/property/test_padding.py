"""Property tests of the padding that hides a plaintext's exact length."""

from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.protocol.errors import OpenFailed
from strongroom.cluster.seal import aead

SIZES = st.integers(min_value=0, max_value=2_000_000)


@given(st.binary(max_size=4_096))
def test_unpad_reverses_pad(content: bytes) -> None:
    assert aead.unpad(aead.pad(content)) == content


@given(st.binary(max_size=600), st.binary(max_size=600))
def test_different_contents_stay_different_after_padding(first: bytes, second: bytes) -> None:
    assert (aead.pad(first) == aead.pad(second)) == (first == second)


@given(st.binary(max_size=600))
def test_unpad_accepts_only_output_of_pad(candidate: bytes) -> None:
    try:
        content = aead.unpad(candidate)
    except OpenFailed:
        return
    assert aead.pad(content) == candidate


@given(SIZES)
def test_padding_adds_at_most_12_percent_except_to_very_short_plaintexts(size: int) -> None:
    padded = aead.padded_size(size)
    assert padded > size
    assert padded <= max(aead.MINIMUM_SIZE, (size + 1) * 1.12)


@given(SIZES, SIZES)
def test_padded_size_never_decreases_as_content_grows(first: int, second: int) -> None:
    shorter, longer = sorted((first, second))
    assert aead.padded_size(shorter) <= aead.padded_size(longer)


@given(SIZES)
def test_padded_size_reveals_only_the_leading_bits_of_the_plaintext_length(size: int) -> None:
    """The size of a ciphertext must not give away the exact length of a secret. The Padmé padding
    scheme rounds a length n up, so that only its first O(log log n) bits can be nonzero.
    """
    padded = aead.padded_size(size)
    significant = padded >> ((padded & -padded).bit_length() - 1)
    assert significant.bit_length() <= (padded.bit_length() - 1).bit_length() + 1
