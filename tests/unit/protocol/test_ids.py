"""Tests the validation of ids, names, target file names and revisions."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.protocol.errors import InvalidName, InvalidRequest
from strongroom.cluster.protocol.ids import (
    Incarnation,
    Revision,
    check_name,
    check_service_name,
    check_target,
    format_id,
    is_id,
)


@given(raw=st.binary(min_size=16, max_size=16))
def test_id_is_lowercase_base32_without_padding(raw: bytes) -> None:
    assert is_id(format_id(raw))
    assert format_id(raw) == base64.b32encode(raw).decode().rstrip("=").lower()


@pytest.mark.parametrize(
    "text", ["", "a" * 25, "a" * 27, "A" * 26, "a" * 25 + "1", "a" * 26 + "\n"]
)
def test_is_id_rejects_wrong_length_or_alphabet(text: str) -> None:
    assert not is_id(text)


def test_format_id_requires_sixteen_bytes() -> None:
    with pytest.raises(InvalidRequest):
        format_id(bytes(15))


@pytest.mark.parametrize("name", ["a", "A1", "db.password_v-2", "a" * 64])
def test_names_valid_in_docker_swarm_are_accepted(name: str) -> None:
    assert check_name(name) == name


@pytest.mark.parametrize("name", ["", "-a", "a-", ".a", "a/b", "a b", "a\n", "é", "a" * 65])
def test_malformed_name_is_refused(name: str) -> None:
    with pytest.raises(InvalidName):
        check_name(name)


@pytest.mark.parametrize("name", ["", "A", "a.b", "a_b", "-a", "a-", "a" * 64, "a\n"])
def test_service_names_are_dns_labels(name: str) -> None:
    assert check_service_name("red-1") == "red-1"
    with pytest.raises(InvalidName):
        check_service_name(name)


@pytest.mark.parametrize(
    "target", ["", ".", "..", "..data", ".hidden", "a/b", "/a", "-a", "a.", "a\0", "a\n", "a" * 129]
)
def test_target_file_name_cannot_escape_its_directory(target: str) -> None:
    assert check_target("tls.key") == "tls.key"
    with pytest.raises(InvalidName):
        check_target(target)


revisions = st.builds(
    Revision,
    st.builds(
        Incarnation,
        st.integers(min_value=0, max_value=10**20 - 1),
        st.from_regex(r"[a-z2-7]{1,64}", fullmatch=True),
    ),
    st.integers(min_value=0, max_value=10**20 - 1),
)


@given(revision=revisions)
def test_revision_round_trips_through_string(revision: Revision) -> None:
    assert Revision.parse(str(revision)) == revision


@pytest.mark.parametrize("text", ["", "1", "1.a", "1..2", "x.a.2", "1.a.-2", "1.a.2.3", "1.a.٣"])
def test_malformed_revision_is_refused(text: str) -> None:
    with pytest.raises(InvalidRequest):
        Revision.parse(text)


def test_store_from_a_later_restore_supersedes_a_store_from_an_earlier_restore() -> None:
    """Each restore gives the store a higher counter and a new id. Equal counters with different ids
    mean diverged histories, so neither supersedes the other.
    """
    seen = Incarnation(5, "a")
    assert Incarnation(5, "a").supersedes(seen)
    assert Incarnation(6, "b").supersedes(seen)
    assert not Incarnation(5, "b").supersedes(seen)
    assert not Incarnation(4, "a").supersedes(seen)
